"""Runs the published benchmarks, and writes the tables of docs/benchmarks.md and the README's chart and figures.

The output of each benchmark is stored in benches/results. In the pages, only the text between a line
`<!-- generated: NAME -->` and the next `<!-- end -->` is replaced. `make bench-page` builds and installs what is needed.
"""

import argparse
import re
import sys
from pathlib import Path

from chart import draw_chart
from runs import COMMANDS, RESULTS, ROOT, MissingFigure, measure, record_versions
from tables import PARTS

GENERATED = re.compile(r"(<!-- generated: ([\w-]+) -->\n).*?(?=<!-- end -->)", re.DOTALL)


def render_files() -> dict[Path, str]:
    """Returns the new contents of each file that shows figures."""
    files = {ROOT / "docs/images/benchmarks.svg": draw_chart()}
    for page in (ROOT / "docs/benchmarks.md", ROOT / "README.md"):
        files[page] = GENERATED.sub(lambda part: f"{part[1]}\n{PARTS[part[2]]()}\n\n", page.read_text(encoding="utf-8"))
    return files


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--resume", action="store_true", help="run only the benchmarks whose output is missing")
    choice.add_argument("--check", action="store_true", help="only check that the pages agree with the stored output")
    options = parser.parse_args()
    if not options.check:
        RESULTS.mkdir(exist_ok=True)
        # Old results go first, so that an interrupted run cannot leave those of two builds side by side.
        for result in [] if options.resume else RESULTS.glob("*.txt"):
            result.unlink()
        if missing := [name for name in COMMANDS if not (RESULTS / f"{name}.txt").exists()]:
            record_versions()
        for name in missing:
            measure(name)
    try:
        files = render_files()
    except MissingFigure as error:
        sys.exit(f"cannot write the page: {error}")
    for path, text in files.items():
        if not options.check:
            path.write_text(text, encoding="utf-8")
        elif path.read_text(encoding="utf-8") != text:
            sys.exit(f"{path.relative_to(ROOT)} differs from benches/results: run `make bench-page ARGS=--resume`")


if __name__ == "__main__":
    main()
