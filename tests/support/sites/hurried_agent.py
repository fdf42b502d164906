"""`python -P hurried_agent.py MODULE ...`: an agent whose progress is due 30 times as often."""

import runpy
import sys

from fedoperator.sites.agent import actions, live_progress

if __name__ == "__main__":
    live_progress.SEND_INTERVAL /= 30
    live_progress.SHOW_INTERVAL /= 30
    actions.POLL_INTERVAL = 0.1
    runpy.run_module(sys.argv.pop(1), run_name="__main__")
