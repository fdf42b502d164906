"""`python -m fedoperator.cli.installed HOST PORT`: the health check behind `helm test`.

HOST resolves to all operator pods, ready or not. Exits with 0 once every pod is ready and live and
exactly one is the leader, and otherwise prints the problems and exits with 1. It needs no token,
because the pods themselves report missing permissions and an unreachable API server.
"""

import http.client
import ipaddress
import socket
import sys
import time

STARTUP_TIMEOUT = 20.0
"""Seconds to wait for an operator that has just started or is being replaced."""

POLL_INTERVAL = 1.0
REQUEST_TIMEOUT = 5.0
"""Timeout of one request in seconds."""

_LEADER_METRIC = "\nfedtrain_operator_leader 1.0\n"


def main(arguments: list[str]) -> int:
    if len(arguments) != 2 or not arguments[1].isdigit():
        print(__doc__, file=sys.stderr)
        return 2
    host, port = arguments[0], int(arguments[1])
    until = time.monotonic() + STARTUP_TIMEOUT
    while (problems := find_problems(host, port)) and time.monotonic() < until:
        time.sleep(POLL_INTERVAL)
    for message in problems or [f"the operator at {host} works"]:
        print(message)
    return 1 if problems else 0


def find_problems(host: str, port: int) -> list[str]:
    """One message per problem with the operator's pods."""
    try:
        replicas = resolve(host, port)
    except OSError as error:
        return [f"no pod of the operator has an address ({host}: {error.strerror})"]
    problems, leaders = [], 0
    for address in replicas:
        for path in ("readyz", "healthz"):
            code, body = _get(address, port, path)
            if code != 200:
                problems += [f"{address}/{path}: {line}" for line in body.splitlines()]
        leaders += _LEADER_METRIC in _get(address, port, "metrics")[1]
    if not problems and leaders != 1:
        problems.append(f"{leaders} of {len(replicas)} replicas hold the lease; exactly one must")
    return problems


def resolve(host: str, port: int) -> list[str]:
    """The addresses of all pods behind a host name. Raises OSError if the name has no address."""
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return sorted({str(address[0]) for *_, address in found})


def _get(address: str, port: int, path: str) -> tuple[int, str]:
    """The status and body, or 0 and the reason if there is no response. Bypasses any proxy."""
    host = f"[{address}]" if ipaddress.ip_address(address).version == 6 else address
    connection = http.client.HTTPConnection(host, port, timeout=REQUEST_TIMEOUT)
    try:
        connection.request("GET", f"/{path}")
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace")
    except (OSError, http.client.HTTPException) as error:
        return 0, f"no answer ({error or type(error).__name__})"
    finally:
        connection.close()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
