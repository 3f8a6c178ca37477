#!/usr/bin/env python3
"""Measures mini-MQ, Kafka and NATS JetStream in turn with messages of 1 KiB, and prints a table.

Needs `cargo build --release --workspace --bins`, Java, Maven, Go, and 5 GB of disk.
"""

import argparse
import os
import statistics
import tempfile
from collections import defaultdict
from pathlib import Path

import chart
import systems
from chart import Bars
from systems import BATCH_DRAIN, BATCH_SENDS, OURS, SINGLE_DRAIN, SINGLE_SENDS, Figure

KAFKA, NATS = "Kafka 4.2", "NATS JetStream 2.15"
LOADS = [SINGLE_SENDS, BATCH_SENDS, SINGLE_DRAIN, BATCH_DRAIN]

# By load and system: a figure for each round.
Figures = dict[tuple[str, str], list[Figure]]


def measure(programs: Path, installed: Path, folder: Path, rounds: int) -> Figures:
    figures: Figures = defaultdict(list)

    def add(system: str, loads: tuple[str, str], pair: tuple[Figure, Figure]) -> None:
        for load, figure in zip(loads, pair, strict=True):
            figures[load, system].append(figure)

    # One broker serves all rounds, so that its code stays compiled.
    with systems.kafka(installed, folder) as kafka:
        for warm_up in range(2):
            kafka.round(f"warm-up-{warm_up}", 1_500_000)
        for number in range(rounds):
            add(OURS, (SINGLE_SENDS, SINGLE_DRAIN), systems.ours(programs, folder, seconds=4, batch=1))
            add(NATS, (SINGLE_SENDS, SINGLE_DRAIN), systems.nats(programs, installed, folder, 500_000))
            add(OURS, (BATCH_SENDS, BATCH_DRAIN), systems.ours(programs, folder, seconds=3, batch=32))
            add(KAFKA, (BATCH_SENDS, BATCH_DRAIN), kafka.round(f"round-{number}", 1_500_000))
    return dict(figures)


def spread(numbers: list[float], digits: int) -> str:
    return f"{statistics.median(numbers):,.{digits}f} ({min(numbers):,.{digits}f} to {max(numbers):,.{digits}f})"


def table(figures: Figures) -> str:
    lines = ["| load | system | k/s | CPU |", "|---|---|---|---|"]
    for load in LOADS:
        for system in (OURS, KAFKA, NATS):
            if rounds := figures.get((load, system)):
                lines.append(f"| {load} | {system} | {spread([one.rate for one in rounds], 0)} | {spread([one.cpu for one in rounds], 2)} |")
    return "\n".join(lines)


def draw_chart(figures: Figures) -> str:
    groups = {}
    for (load, system), rounds in sorted(figures.items(), key=lambda item: LOADS.index(item[0][0])):
        if system != OURS:
            groups[load] = [Bars.of(OURS, figures[load, OURS], rounds), Bars.of(system, rounds, rounds)]
    return chart.draw(f"One server, messages of 1 KiB, {os.cpu_count()} cores shared with the load generator", groups)


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target")).resolve()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="how often each load is measured (default: 5)")
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where stores are made and removed again")
    parser.add_argument("--chart", type=Path, help="also writes a chart to this SVG file")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be 1 or more")
    if not (target / "release/minimq-bench").exists():
        raise SystemExit("first run: cargo build --release --workspace --bins")
    if options.folder.is_file():
        parser.error("--folder names a file, and must name a folder")
    options.folder.mkdir(parents=True, exist_ok=True)
    figures = measure(target / "release", target / "compare", options.folder.resolve(), options.rounds)
    print(table(figures))
    if options.chart:
        options.chart.write_text(draw_chart(figures))


if __name__ == "__main__":
    main()
