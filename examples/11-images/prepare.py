"""Draws made-up scans, and lists each with its report: python prepare.py FOLDER [COUNT]"""

import csv
import sys
from pathlib import Path

import numpy as np
from PIL import Image, ImageDraw, ImageFilter

QUESTION = "Write the report."
REPORTS = ("Nothing unusual.", "A round nodule.", "A fracture line.")
SIDE, BRIGHTEST = 256, 4095
"""Like many X-rays, a scan has 12 bits in a file of 16."""


def draw_scan(report: str, random: np.random.Generator) -> Image.Image:
    scan = Image.new("L", (SIDE, SIDE), 20)
    pen = ImageDraw.Draw(scan)
    pen.rounded_rectangle((24, 16, SIDE - 24, SIDE - 16), radius=40, fill=90)
    x, y = random.integers(80, SIDE - 80, 2).tolist()
    if "nodule" in report:
        pen.circle((x, y), int(random.integers(16, 30)), fill=230)
    if "fracture" in report:
        slope = int(random.integers(-40, 40))
        pen.line((x - 50, y - slope, x + 50, y + slope), fill=230, width=5)
    values = np.asarray(scan.filter(ImageFilter.GaussianBlur(1))) / 255
    values = values + random.normal(0, 0.02, values.shape)
    return Image.fromarray((values.clip(0, 1) * BRIGHTEST).astype(np.uint16))


def write_table(path: Path, count: int, random: np.random.Generator) -> None:
    with path.open("w", newline="", encoding="utf-8") as file:
        table = csv.writer(file)
        table.writerow(["image", "prompt", "completion"])
        for number in range(count):
            name, report = f"scans/{path.stem}-{number}.png", REPORTS[number % len(REPORTS)]
            draw_scan(report, random).save(path.parent / name)
            table.writerow([name, QUESTION, report])


def main(folder: Path, count: int) -> None:
    (folder / "scans").mkdir(parents=True, exist_ok=True)
    random = np.random.default_rng(0)
    write_table(folder / "reports.csv", count, random)
    write_table(folder / "new.csv", 6, random)


if __name__ == "__main__":
    main(Path(sys.argv[1]), int(sys.argv[2]) if len(sys.argv) > 2 else 90)
