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

import systems
from systems import BATCH_DRAIN, BATCH_SENDS, SINGLE_DRAIN, SINGLE_SENDS, Figure

OURS, KAFKA, NATS = "mini-MQ", "Kafka 4.2", "NATS JetStream 2.15"
COLOURS = {OURS: "#0b6bcb", KAFKA: "#6b7280", NATS: "#b45309"}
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
        for system in COLOURS:
            if rounds := figures.get((load, system)):
                lines.append(f"| {load} | {system} | {spread([one.rate for one in rounds], 0)} | {spread([one.cpu for one in rounds], 2)} |")
    return "\n".join(lines)


def chart(figures: Figures) -> str:
    """An SVG with two columns of bars: the medians of the CPU time and of the rate, as multiples of the other system's.

    CPU time comes first, because each system has its own load generator, which may limit its rate.
    The speed of a machine varies from day to day, so absolute rates would disagree with those of other benchmarks.
    """
    medians = {key: (statistics.median(one.cpu for one in all), statistics.median(one.rate for one in all)) for key, all in figures.items()}
    others = {load: pair for (load, system), pair in medians.items() if system != OURS}
    ratios = {(load, system): (cpu / others[load][0], rate / others[load][1]) for (load, system), (cpu, rate) in medians.items()}
    columns = [(160, "server's CPU per message (less is better)", 2), (490, "rate with each system's own load generator", 1)]
    heading = f"One server, messages of 1 KiB, {os.cpu_count()} cores shared with the load generator"
    parts = [f'<text x="10" y="24" font-size="15" font-weight="bold">{heading}</text>']
    y = 52
    parts += [f'<text x="{x}" y="{y}">{title}</text>' for x, title, _ in columns]
    for load in LOADS:
        y += 28
        parts.append(f'<text x="10" y="{y}" font-weight="bold">{load}</text>')
        for system, colour in COLOURS.items():
            if (load, system) not in medians:
                continue
            y += 20
            parts.append(f'<text x="10" y="{y}">{system}</text>')
            for column, (x, _, digits) in enumerate(columns):
                value = ratios[load, system][column]
                width = round(250 * value / max(pair[column] for pair in ratios.values()))
                parts.append(f'<rect x="{x}" y="{y - 12}" width="{width}" height="15" fill="{colour}"/>')
                parts.append(f'<text x="{x + width + 6}" y="{y}">{value:,.{digits}f}&#215;</text>')
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="800" height="{y + 16}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *parts, "</svg>\n"])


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
        options.chart.write_text(chart(figures))


if __name__ == "__main__":
    main()
