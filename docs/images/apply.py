#!/usr/bin/env python3
"""Replaces a node of a lab, and draws the terminal of the running `kwscale apply` into apply.svg.

Needs `kwscale` in PATH, and `pip install pexpect pyte`.
"""

import html
import itertools
import os
import re
import subprocess
import tempfile
from pathlib import Path

import pexpect
import pyte

COMMAND = "kwscale apply plan.json"
COLUMNS = 100
ROWS = 60
TIMEOUT_SECONDS = 300

CELL_WIDTH = 8.4
LINE_HEIGHT = 19
MARGIN = 16
COLORS = {"default": "#e6edf3", "red": "#ff7b72", "green": "#56d364", "brown": "#e3b341", "cyan": "#56d4dd"}


def main() -> None:
    picture = Path(__file__).resolve().with_suffix(".svg")
    os.environ.update(KWSCALE_CLUSTER="lab/cluster.toml", TERM="xterm")
    os.environ.pop("NO_COLOR", None)

    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        try:
            kwscale("lab up --dir lab --nodes 4 --ranges 200 --speed 5")
            kwscale("lab add --dir lab")
            kwscale("plan replace n4 --with n5 -o plan.json --wait-healthy 2m")
            frames = record_frames()
        finally:
            kwscale("lab down --dir lab")

    picture.write_text(frames[len(frames) // 2], encoding="utf-8")


def kwscale(arguments: str) -> None:
    subprocess.run(["kwscale", *arguments.split()], check=True, timeout=TIMEOUT_SECONDS)


def record_frames() -> list[str]:
    """Applies the plan, and returns a picture of each screen that counts the replicas of the leaving node."""
    screen = pyte.Screen(COLUMNS, ROWS)
    terminal = pyte.Stream(screen)
    terminal.feed(f"$ {COMMAND}\r\n")

    child = pexpect.spawn(COMMAND, dimensions=(ROWS, COLUMNS), encoding="utf-8", timeout=TIMEOUT_SECONDS)
    child.expect_exact("[y/N]")
    terminal.feed(child.before + child.after)
    child.sendline("y")

    frames = []
    while child.expect([".+", pexpect.EOF]) == 0:
        terminal.feed(child.after)
        if re.search(r"replicas left", "\n".join(screen.display)):
            frames.append(draw(screen))

    child.close()
    if child.exitstatus != 0 or not frames:
        raise SystemExit("apply failed, or showed no progress:\n" + "\n".join(screen.display).rstrip())
    return frames


def draw(screen: pyte.Screen) -> str:
    rows = len("\n".join(screen.display).rstrip().splitlines())
    width = round(COLUMNS * CELL_WIDTH) + 2 * MARGIN
    height = rows * LINE_HEIGHT + 2 * MARGIN

    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" viewBox="0 0 {width} {height}"',
        '  font-family="Menlo, Consolas, DejaVu Sans Mono, monospace" font-size="14">',
        '<rect width="100%" height="100%" rx="8" fill="#161b22"/>',
        *(draw_row(screen, row) for row in range(rows)),
        "</svg>\n",
    ]
    return "\n".join(lines)


def draw_row(screen: pyte.Screen, row: int) -> str:
    length = len(screen.display[row].rstrip())
    cells = [screen.buffer[row][column] for column in range(length)]

    spans = ""
    for (color, is_bold), run in itertools.groupby(cells, lambda cell: (cell.fg, cell.bold)):
        weight = ' font-weight="bold"' if is_bold else ""
        text = html.escape("".join(cell.data for cell in run))
        spans += f'<tspan fill="{COLORS[color]}"{weight}>{text}</tspan>'

    baseline = MARGIN + round((row + 0.75) * LINE_HEIGHT)
    return f'<text x="{MARGIN}" y="{baseline}" xml:space="preserve">{spans}</text>'


if __name__ == "__main__":
    main()
