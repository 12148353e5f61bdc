"""The benchmarks behind the page, and access to the figures in their output."""

import importlib.metadata
import re
import shlex
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RESULTS = ROOT / "benches/results"

COMMANDS = {
    "suite": "bench suite --embedded --debian --instances 7 --wal 'WAL_LEVEL 2 WAL_FSYNC_PERIOD 0'",
    "dashboards": "bench dashboards --embedded --instances 3",
    "dashboards-berlin": "bench dashboards --embedded --instances 3 --no-peer --zone Europe/Berlin",
    "selective": "bench selective --rows 5000000 --instances 3",
    "year": "bench year --days 35 --embedded --instances 5",
    "live": "bench live --hosts 20000 --rows 30000000",
    "small": "bench small --rows 1000000 --executions 1000",
    "tpch": "bench tpch --embedded --instances 3 --scale 0.2",
    "scan": "bench scan --form binary --embedded --no-peer --hours 1 --seconds 1",
    "cardinality": "bench cardinality --form binary --no-peer",
    "failover": "scripts/failover.py --rounds 9 --seconds 20",
    "partitions": "scripts/partitions.py",
    "healing": "scripts/drill healing",
    "standby": "scripts/drill standby",
    "remote": "scripts/drill remote",
    "regions": "scripts/drill regions",
}


class MissingFigure(Exception):
    """The output of a benchmark lacks a figure, for example because a peer did not run."""


def measure(name: str) -> None:
    """Runs one benchmark and stores its output. Exits if it fails, as it does for a lost row or a wrong answer."""
    program, *arguments = shlex.split(COMMANDS[name])
    start = [str(ROOT / "target/release/bench")] if program == "bench" else [sys.executable, program]
    print(f"== {COMMANDS[name]}", flush=True)
    done = subprocess.run(start + arguments, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=False)
    print(done.stdout, flush=True)
    if done.returncode != 0:
        sys.exit(f"{COMMANDS[name]} failed with exit code {done.returncode}")
    (RESULTS / f"{name}.txt").write_text(done.stdout, encoding="utf-8")


def record_versions() -> None:
    """Stores the versions of the peers."""
    versions = [f"{name} {importlib.metadata.version(package)}" for name, package in [("DuckDB", "duckdb"), ("chdb", "chdb")]]
    for name, package in [("VictoriaMetrics", "victoria-metrics"), ("InfluxDB", "influxdb")]:
        for archive in (ROOT / "target/peers/archive").glob(f"{package}_*.deb"):
            versions.append(f"{name} {re.split('[-+~]', archive.name.split('_')[1])[0]}")
    (RESULTS / "versions.txt").write_text(", ".join(versions) + "\n", encoding="utf-8")


class Table:
    """A Markdown table in the output of a benchmark. Its first column names the rows."""

    def __init__(self, lines: list[str]) -> None:
        self.head, _, *rows = [[cell.strip() for cell in line.strip("|").split("|")] for line in lines]
        self.rows = {row[0]: row for row in rows}

    def figure(self, row: str, column: str) -> float:
        """Returns the first number in a cell."""
        if row in self.rows and column in self.head and (number := re.match(r"[\d,.]+", self.rows[row][self.head.index(column)])):
            return float(number[0].replace(",", ""))
        raise MissingFigure(f"the table {self.head[0]!r} has no figure in row {row!r} and column {column!r}")

    def column(self, column: str) -> dict[str, float]:
        """Returns the figure of each row, except for the mean."""
        return {row: self.figure(row, column) for row in self.rows if row != "geometric mean"}


class Output:
    """The stored output of one benchmark."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.text = (RESULTS / f"{name}.txt").read_text(encoding="utf-8")

    def table(self, title: str) -> Table:
        """Returns the table whose first heading starts with `title`."""
        for lines in re.findall(r"(?:^\|.*\n)+", self.text, re.MULTILINE):
            table = Table(lines.splitlines())
            if table.head[0].startswith(title):
                return table
        raise MissingFigure(f"the output of {self.name} has no table {title!r}")

    def find(self, pattern: str) -> str:
        """Returns the first group of a regular expression."""
        if found := re.search(pattern, self.text):
            return found[1]
        raise MissingFigure(f"the output of {self.name} has nothing that matches {pattern!r}")

    def figure(self, sentence: str) -> float:
        """Returns the number that stands in place of `#` in a regular expression."""
        return float(self.find(sentence.replace("#", r"(\d[\d,]*(?:\.\d+)?)")).replace(",", ""))
