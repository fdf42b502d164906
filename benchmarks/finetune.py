"""Measures `make run` beside a release's `make finetune`.

python -m benchmarks.finetune example
"""

import argparse
import datetime
import tempfile
from pathlib import Path

from benchmarks import page, quick_start

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
PACKAGES = ("torch", "transformers", "peft", "trl")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("part", choices=["example"])
    parser.parse_args()
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    with tempfile.TemporaryDirectory() as work:
        paragraphs = quick_start.measure(Path(work))
    page.write(
        f"{today}-finetune-example.md",
        [
            f"# `make run` beside a release, {today}",
            f"`python -m benchmarks.finetune example`: {MODEL} with LoRA of rank 8.",
            f"{began}\n\n{page.versions(PACKAGES)}",
            *paragraphs,
        ],
    )


if __name__ == "__main__":
    main()
