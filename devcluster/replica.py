"""Runs the operator (`python -m fedoperator`) as a process, against any API server."""

import os
import pathlib
import re
import signal
import subprocess
import sys
import urllib.error
import urllib.request

from devcluster import ports

ROOT = pathlib.Path(__file__).parents[1]
ANSWERS = 5.0
"""Seconds to wait for an answer of the operator's HTTP server."""


class Replica:
    """An operator process, started by the constructor. root: the checkout with the operator's code.

    settings: environment variables of the operator without their prefix. log: a file to
    which the operator's output is appended.
    """

    def __init__(
        self,
        kubeconfig: pathlib.Path,
        log: pathlib.Path,
        root: pathlib.Path = ROOT,
        **settings: str,
    ) -> None:
        (self.port,) = ports.free_ports(1)
        environment = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": f"{root}/operator:{root}/trainer",
            "PYTHONDONTWRITEBYTECODE": "1",
            "KUBECONFIG": str(kubeconfig),
            "FEDTRAIN_CONTROLLER_IMAGE": "ctl:1",
            "FEDTRAIN_HOST": "127.0.0.1",
            "FEDTRAIN_PORT": str(self.port),
            **{f"FEDTRAIN_{name}": value for name, value in settings.items()},
        }
        self.log = log
        with log.open("a") as output:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "fedoperator"], env=environment, stdout=output, stderr=output
            )

    def get(self, path: str) -> tuple[int, str]:
        """Get a page of the operator's HTTP server: (status, body).

        The status is 0 if the operator does not answer.
        """
        url = f"http://127.0.0.1:{self.port}{path}"
        try:
            with urllib.request.urlopen(url, timeout=ANSWERS) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()
        except OSError as error:
            return 0, str(error)

    def metric(self, name: str, label: str = "") -> float:
        """The sum of a metric's series; 0 if the metric has no series.

        label: count only series with this label, like `phase="Training"`.
        """
        wanted = rf"{{.*{re.escape(label)}.*}}" if label else "(?:{.*})?"
        found = re.findall(
            rf"^{re.escape(name)}{wanted} (\S+)$", self.get("/metrics")[1], re.MULTILINE
        )
        return sum(map(float, found))

    def stop(self) -> int:
        """Send SIGTERM, so that the operator releases its lease, and return its exit code.

        Raises subprocess.TimeoutExpired if the operator runs for another 20 s.
        """
        self.process.send_signal(signal.SIGTERM)
        return self.process.wait(timeout=20)

    def kill(self) -> None:
        """Kill the operator at once, if the operator still runs."""
        self.process.kill()
        self.process.wait(timeout=20)
