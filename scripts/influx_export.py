#!/usr/bin/env python3
"""Prints a database of InfluxDB 1 as line protocol, for servers without influx_inspect."""

import argparse
import base64
import json
import os
import sys
from collections.abc import Iterator
from typing import Any
from urllib.parse import urlencode
from urllib.request import Request, urlopen


def escape(text: str, special: str) -> str:
    return text.translate({ord(letter): "\\" + letter for letter in special})


def quote(text: str) -> str:
    return '"' + escape(text, '\\"') + '"'


def query(options: argparse.Namespace, text: str) -> Iterator[dict[str, Any]]:
    """Yields the series of a result as they arrive."""
    request = Request(
        f"{options.url}/query?" + urlencode({"db": options.database, "q": text, "epoch": "ns", "chunked": "true"})
    )
    if user := os.environ.get("INFLUX_USERNAME"):
        login = f"{user}:{os.environ.get('INFLUX_PASSWORD', '')}"
        request.add_header("Authorization", "Basic " + base64.b64encode(login.encode()).decode())
    is_complete = False
    with urlopen(request) as response:
        for line in response:
            answer = json.loads(line)
            for result in answer.get("results", [answer]):
                if "error" in result:
                    sys.exit(f"{text}: {result['error']}")
                is_complete = not result.get("partial")
                yield from result.get("series", [])
    if not is_complete:
        sys.exit(f"{text}: the answer was cut off")


def format_value(value: Any, kind: str) -> str:
    return quote(value) if kind == "string" else json.dumps(value) + {"integer": "i", "unsigned": "u"}.get(kind, "")


def export_measurement(options: argparse.Namespace, name: str, fields: list[list[str]]) -> None:
    if len({field for field, _ in fields}) < len(fields):
        sys.exit(f"a field of {name} has different types in different shards: export it with influx_inspect")
    columns = ", ".join(f"{quote(field)}::{kind}" for field, kind in fields)
    points = 0
    for series in query(options, f"SELECT {columns} FROM {quote(options.policy)}.{quote(name)} GROUP BY *"):
        tags = (f",{escape(key, ',= ')}={escape(text, ',= ')}" for key, text in series.get("tags", {}).items() if text)
        key = escape(name, ", ") + "".join(tags)
        for time, *values in series["values"]:
            given = ((field, kind, value) for (field, kind), value in zip(fields, values) if value is not None)
            print(key, ",".join(f"{escape(f, ',= ')}={format_value(value, kind)}" for f, kind, value in given), time)
            points += 1
    print(f"{name}: {points} points", file=sys.stderr)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="INFLUX_USERNAME and INFLUX_PASSWORD give the login.")
    parser.add_argument("url")
    parser.add_argument("database")
    parser.add_argument("policy", help="the retention policy, usually autogen")
    options = parser.parse_args()
    measurements: dict[str, list[list[str]]] = {}
    try:
        for series in query(options, f"SHOW FIELD KEYS FROM {quote(options.policy)}./.*/"):
            measurements.setdefault(series["name"], []).extend(series["values"])
        for name, fields in measurements.items():
            export_measurement(options, name, fields)
    except (OSError, ValueError) as error:
        sys.exit(f"cannot read {options.url}: {error}")
    if not measurements:
        sys.exit("the database has no measurements under this retention policy")


if __name__ == "__main__":
    main()
