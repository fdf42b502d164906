"""Measures the gateway and the agents of sites: a large model, a small device, 500 sites at once.

    python -m benchmarks.sites                       # writes benchmarks/results/<date>-sites.md
    python -m benchmarks.sites --print --bytes 5e7 --sites 50 --only large --only many

The benchmark needs the Debian packages nginx-light and curl.
"""

import argparse
import contextlib
import datetime
import shlex
import signal
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from benchmarks import page, programs
from benchmarks.atsites import large, listing, many, patched, small

HOW = """\
The gateway, the agents and the scripts are real processes on one machine. A busy machine lengthens
the times, but hardly changes memory and processor time.

- **Large model**: the model travels from the gateway through nginx to an agent, and an update of
  the same size travels back. nginx has its default limits and ends TLS. On each way all connections
  break once, when 90 % have arrived. On the way down, the kernel's buffers then lose what nginx has
  sent and the agent has not received. curl moves the same files through the same nginx, with pieces
  of the same size.
- **Patched model**: without a proxy, a site downloads the whole model and uploads an fp32 update.
  The aggregator then writes an Int2 patch, which the site fetches and applies. The agent checks and
  patches models in processes of their own, whose peaks are sampled while they run.
- **Peak memory** is the peak resident memory of a process (VmHWM), without the page cache.
- **Small model**: parts of files that several of the processes have loaded count once, and in full
  although other programs of this machine have loaded them too.
- **Many sites**: `fedtrain run --listen` trains with one participant here and one at each site. One
  process simulates the agents, and each agent sends the global model back as its update. In round 2
  a tenth of the agents falls silent after the start of their work.
- **Site list**: the time of the whole command, five times, while a real gateway serves the
  simulated agents. For the cluster, etcd and kube-apiserver run on the same machine."""


def measure(nbytes: int, sites: int, only: Sequence[str] = ()) -> Iterator[page.Row]:
    """Measure the scenarios named in `only`, or all scenarios if `only` is empty. nbytes: size of
    the large model. sites: number of simulated sites."""
    scenarios: dict[str, tuple[str, Callable[[Path], list[page.Row]]]] = {
        "large": (
            f"a model of {nbytes / 1e9:g} GB through nginx",
            lambda home: large.measure(home, nbytes),
        ),
        "patched": (
            f"a model of {nbytes / 1e9:g} GB, downloaded whole and then patched",
            lambda home: patched.measure(home, nbytes),
        ),
        "small": ("a small model and a script with numpy", small.measure),
        "many": (f"{sites} sites with one gateway", lambda home: many.measure(home, sites)),
        "list": (
            f"`fedtrain site list` with {sites} sites",
            lambda home: listing.measure(home, sites),
        ),
    }
    if "large" in (only or scenarios):
        programs.require("nginx", "curl", "openssl")
    for name in only or scenarios:
        title, scenario = scenarios[name]
        print(f"{title} ...", file=sys.stderr, flush=True)
        with (
            tempfile.TemporaryDirectory(prefix="bench-sites-") as home,
            contextlib.redirect_stdout(sys.stderr),  # keep the gateway's log out of the results
        ):
            yield from ((f"**{title}**", "", ""), *scenario(Path(home)))


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--bytes", type=float, default=2e9, help="size of the large model")
    parser.add_argument("--sites", type=int, default=500, help="number of simulated sites")
    names = ("large", "patched", "small", "many", "list")
    parser.add_argument("--only", action="append", default=[], choices=names)
    parser.add_argument("--print", action="store_true", help="write no page to results/")
    given = parser.parse_args(arguments)
    # Exit normally at SIGTERM, so that context managers stop the processes that they started
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    began = page.machine()
    table = page.compared("Results", list(measure(int(given.bytes), given.sites, given.only)))
    if given.print:
        print(table)
    else:
        today = datetime.datetime.now(datetime.UTC).date()
        title = f"# Participants at sites, measured on {today}"
        command = f"`{shlex.join(['python', '-m', 'benchmarks.sites', *sys.argv[1:]])}`"
        versions = page.versions(("aiohttp", "urllib3", "numpy"))
        page.write(f"{today}-sites.md", [title, command, f"{began}\n\n{versions}", table, HOW])
    return 0


if __name__ == "__main__":
    sys.exit(main())
