"""`python -P crashing_agent.py N ...`: an agent that gets SIGKILL right after its N-th write.

Writes are requests to the API server or the gateway that change something.
"""

import itertools
import os
import signal
import sys
from typing import Any

import urllib3

from fedoperator.kube.api_session import ApiSession
from fedoperator.sites.agent import __main__ as agent

LAST = int(sys.argv.pop(1))
_writes = itertools.count(1)
_api, _gateway = ApiSession.request, urllib3.HTTPConnectionPool.urlopen


def _count(method: str) -> None:
    if method != "GET" and next(_writes) == LAST:
        os.kill(os.getpid(), signal.SIGKILL)


async def _request(self: ApiSession, method: str, *rest: Any, **options: Any) -> Any:
    answer = await _api(self, method, *rest, **options)
    _count(method)
    return answer


def _urlopen(self: urllib3.HTTPConnectionPool, method: str, *rest: Any, **options: Any) -> Any:
    answer = _gateway(self, method, *rest, **options)
    _count(method)
    return answer


if __name__ == "__main__":
    ApiSession.request = _request  # type: ignore[method-assign]
    urllib3.HTTPConnectionPool.urlopen = _urlopen  # type: ignore[assignment,method-assign]
    sys.exit(agent.main())
