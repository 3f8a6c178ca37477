#!/usr/bin/env python3
"""Measures three replicas of mini-MQ, RocketMQ, NATS JetStream, Kafka and RabbitMQ with messages of 1 KiB.

Needs `cargo build --release --workspace --bins`, `unshare`, `ip`, `ss` and 50 GB of disk. NATS needs Go, the other
systems need a JDK and Maven, and RabbitMQ also needs micromamba.
"""

import argparse
import json
import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path
from typing import Any

import chart
import rabbitmq
import stock_clusters
import systems
from chart import Bars
from stock_clusters import Client
from systems import OURS, Cluster, Figure, free_ports, run

REPLICAS = 3
PERCENTILES = ["p50", "p99", "p99.9"]
# Before the measured time of every round.
WARM_UP_SECONDS = 2
# A JVM needs this much of each load to compile its code. With RabbitMQ, only the client runs on one.
JIT_SECONDS, RABBITMQ_JIT_SECONDS = 28, 7
NATS = "NATS JetStream 2.15"
# The rows of the table, by their names for --only.
SYSTEMS = {
    "minimq-async": f"{OURS}, ASYNC_FLUSH",
    "nats": NATS,
    "kafka": "Kafka 4.2, acks=all",
    "minimq-sync": f"{OURS}, SYNC_FLUSH",
    "nats-sync": f"{NATS}, sync_interval: always",
    "rabbitmq": "RabbitMQ 4.2, quorum queue",
    "nodes": f"{OURS}, default nodes",
    "nodes-rust": f"{OURS}, default nodes, Rust client",
    "nodes-classic": f"{OURS}, default nodes, classic client",
    "rocketmq-classic": "RocketMQ 5.5, classic client",
    "nodes-grpc": f"{OURS}, default nodes, gRPC SDK",
    "rocketmq-grpc": "RocketMQ 5.5, gRPC SDK",
}
# Those that `minimq-bench replicas` starts and measures.
NATIVE_SYSTEMS = ["minimq-async", "nats", "minimq-sync", "nats-sync", "nodes", "nodes-rust"]
# As `minimq-bench replicas --help` asks for them: the number of free ports, and the systems that need --nats.
NATIVE_PORTS = 60
NATS_SYSTEMS = {"nats", "nats-sync"}
# The chart compares each system with the first of its group.
CHART_GROUPS = {
    "RocketMQ's classic Java client, with syncs": ["nodes-classic", "rocketmq-classic"],
    "RocketMQ's gRPC SDK for Java, with syncs": ["nodes-grpc", "rocketmq-grpc"],
    "load generators, with syncs": ["nodes", "minimq-sync", "nats-sync", "rabbitmq"],
    "load generators, without syncs": ["minimq-async", "nats", "kafka"],
}


class Load(StrEnum):
    # Single sends, as fast as possible.
    SENDS = "sends"
    # The same in batches of 200 KB.
    BATCHES = "batches"
    # A consumer that acknowledges the messages of a backlog.
    JOBS = "jobs"
    # Sends at a fixed rate, which a consumer waits for.
    LATENCY = "latency"


SYSTEMS_BY_LOAD = {
    Load.SENDS: [system for system in SYSTEMS if system != "kafka"],
    Load.BATCHES: ["nodes-rust", "kafka"],
    Load.JOBS: ["nodes-rust", "nats-sync", "rabbitmq"],
    Load.LATENCY: [system for system in SYSTEMS if system != "nodes-rust"],
}


@dataclass(frozen=True)
class Round:
    figure: Figure
    # From the producer to the consumer, by percentile. Empty without a consumer.
    latencies_ms: dict[str, float]

    @staticmethod
    def of(report: Any, load: Load) -> "Round":
        percentiles = PERCENTILES if load is Load.LATENCY else []
        return Round(Figure.of(report), {name: report["latency"][f"{name}_us"] / 1e3 for name in percentiles})


@dataclass(frozen=True)
class Row:
    system: str
    load: Load

    def names(self) -> list[str]:
        """The words of --only that choose this row."""
        return [self.load, self.system, f"{self.load}:{self.system}"]


ROWS = [Row(system, load) for load, group in SYSTEMS_BY_LOAD.items() for system in group]


@dataclass(frozen=True)
class Bench:
    rows: list[Row]
    programs: Path
    installed: Path
    folder: Path
    rounds: int
    seconds: int
    latency_seconds: int
    rate: int

    def rows_of(self, *names: str) -> list[Row]:
        return [row for row in self.rows if row.system in names]

    def seconds_of(self, load: Load) -> int:
        return self.latency_seconds if load is Load.LATENCY else self.seconds

    def rate_of(self, load: Load) -> int:
        """As Load.java takes it."""
        return self.rate if load is Load.LATENCY else 0

    def launch_options(self) -> list[object]:
        return ["--programs", self.programs, "--folder", self.folder, "--port", free_ports(NATIVE_PORTS)[0]]

    def native_rounds(self) -> Iterator[tuple[Row, Round]]:
        """The systems take turns, with new servers each time. Only the rounds of jobs share them, and one backlog."""
        rows = self.rows_of(*NATIVE_SYSTEMS)
        turns = [(row, self.rounds) for row in rows if row.load is Load.JOBS]
        turns += [(row, 1) for row in rows if row.load is not Load.JOBS] * self.rounds
        for row, rounds in turns:
            options = [*self.launch_options(), "--rounds", rounds, "--rate", self.rate]
            options += ["--warmup", WARM_UP_SECONDS, "--seconds", self.seconds_of(row.load)]
            if row.system in NATS_SYSTEMS:
                options += ["--nats", systems.nats_server(self.installed)]
            os.sync()
            yield from rounds_in(run(self.programs / "minimq-bench", "replicas", row.system, row.load, *options), row)

    def java_rounds(self, row: Row, cluster: Cluster, main_class: str, jars: Path) -> Iterator[tuple[Row, Round]]:
        """One generator runs all rounds of a load on the same servers, so that the code of both stays compiled."""
        source, seconds = Path(__file__).with_name(f"{main_class}.java"), self.seconds_of(row.load)
        # Short rounds are only a trial, which need not wait for the compiler.
        jit_seconds = min(RABBITMQ_JIT_SECONDS if row.system == "rabbitmq" else JIT_SECONDS, 3 * seconds)
        with tempfile.TemporaryDirectory(dir=self.folder) as classes:
            run("javac", "-proc:none", "-cp", f"{jars}/*", "-sourcepath", source.parent, "-d", classes, source)
            # RocketMQ's clients write logs to the home folder.
            properties = [f"-D{name}={value}" for name, value in {**cluster.properties, "user.home": classes}.items()]
            generator = ["java", "-Xmx1g", *properties, "-cp", f"{classes}:{jars}/*", main_class, cluster.address]
            load = [self.rate_of(row.load), self.rounds, jit_seconds, WARM_UP_SECONDS, seconds]
            yield from rounds_in(run(*generator, *load, *cluster.pids), row)

    def stock_client_rounds(self, client: Client) -> Iterator[tuple[Row, Round]]:
        # The names that Load.java gives its rounds.
        topics = [f"Bench-{rate}-{number}" for rate in (0, self.rate) for number in range(self.rounds + 1)]
        nodes = stock_clusters.nodes(self.programs, self.launch_options(), client, topics)
        rocketmq = stock_clusters.replicas(self.programs, self.installed, self.folder, client, topics)
        for system, start in zip(systems_with(client), (nodes, rocketmq), strict=True):
            if rows := self.rows_of(system):
                with start as cluster:
                    for row in rows:
                        yield from self.java_rounds(row, cluster, client.value, client.jars(self.installed))

    def rabbitmq_jars(self) -> Path:
        return systems.download_jars("rabbitmq.xml", self.installed / "rabbitmq")

    def install(self) -> None:
        if any(self.rows_of(*systems_with(client)) for client in Client):
            for client in Client:
                client.jars(self.installed)
        if self.rows_of(*NATS_SYSTEMS):
            systems.nats_server(self.installed)
        if self.rows_of("kafka"):
            systems.kafka_jars(self.installed)
        if self.rows_of("rabbitmq"):
            rabbitmq.install(self.installed)
            self.rabbitmq_jars()

    def measure(self) -> Iterator[tuple[Row, Round]]:
        """Only one system runs at a time, because even idle servers would take CPU from the measured ones."""
        for client in Client:
            yield from self.stock_client_rounds(client)
        if rows := self.rows_of("rabbitmq"):
            with rabbitmq.cluster(self.installed, self.folder, REPLICAS) as cluster:
                for row in rows:
                    main_class = "RabbitJobs" if row.load is Load.JOBS else "RabbitLoad"
                    yield from self.java_rounds(row, cluster, main_class, self.rabbitmq_jars())
        yield from self.native_rounds()
        if rows := self.rows_of("kafka"):
            with systems.kafka(self.installed, self.folder, REPLICAS) as cluster:
                for row in rows:
                    yield from self.java_rounds(row, cluster, "KafkaLoad", systems.kafka_jars(self.installed))


def systems_with(client: Client) -> list[str]:
    return [f"{servers}-{client.name.lower()}" for servers in ("nodes", "rocketmq")]


def rounds_in(output: str, row: Row) -> list[tuple[Row, Round]]:
    """Other lines come from the logger of a Java client."""
    return [(row, Round.of(json.loads(line), row.load)) for line in output.splitlines() if line.startswith("{")]


def run_again_in_namespaces() -> None:
    """Keeps servers that listen on all addresses off the network. Java must be able to resolve the host's name."""
    unshare = "unshare --user --map-root-user --net --uts --pid --fork --mount-proc --kill-child".split()
    set_up = 'ip link set lo up && hostname localhost && exec "$@"'
    os.execvp(unshare[0], [*unshare, "sh", "-c", set_up, "sh", sys.executable, *sys.argv, "--isolated"])


def spread(numbers: list[float], digits: int) -> str:
    return f"{statistics.median(numbers):,.{digits}f} ({min(numbers):,.{digits}f} to {max(numbers):,.{digits}f})"


def table(results: dict[Row, list[Round]]) -> str:
    lines = [f"| load | system | k/s | CPU | {' | '.join(f'{name}, ms' for name in PERCENTILES)} |", "|---" * 7 + "|"]
    for row in sorted(results, key=ROWS.index):
        rounds = results[row]
        cells = [spread([result.figure.rate for result in rounds], 1), spread([result.figure.cpu for result in rounds], 1)]
        if row.load is Load.LATENCY:
            cells += [spread([result.latencies_ms[name] for result in rounds], 1) for name in PERCENTILES]
        else:
            cells += [""] * len(PERCENTILES)
        lines.append(f"| {row.load} | {SYSTEMS[row.system]} | {' | '.join(cells)} |")
    return "\n".join(lines)


def draw_chart(results: dict[Row, list[Round]]) -> str:
    # Kafka's producer always sends batches.
    rows = [row for row in results if row.load is Load.SENDS or row == Row("kafka", Load.BATCHES)]
    figures = {row.system: [result.figure for result in results[row]] for row in rows}
    groups = {}
    for title, group in CHART_GROUPS.items():
        if measured := [system for system in group if system in figures]:
            groups[title] = [Bars.of(SYSTEMS[system], figures[system], figures[measured[0]]) for system in measured]
    return chart.draw(f"Sends of 1 KiB to three replicas, which share {os.cpu_count()} cores with the load generator", groups)


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target")).resolve()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="how often each load is measured (default: 3)")
    parser.add_argument("--seconds", type=int, default=30, help="the measured time of a round at full speed (default: 30)")
    parser.add_argument("--latency-seconds", type=int, default=10, help="the same for the load latency (default: 10)")
    parser.add_argument("--rate", type=int, default=2000, help="messages a second in the load latency (default: 2000)")
    rows = f"a load ({', '.join(Load)}), a system ({', '.join(SYSTEMS)}), or LOAD:SYSTEM"
    parser.add_argument("--only", nargs="+", default=list(Load), metavar="ROWS", help=f"measures only these: {rows}")
    parser.add_argument("--programs", type=Path, default=target / "release", help="the folder with our programs")
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where stores are made and removed again")
    parser.add_argument("--chart", type=Path, help="also writes a chart to this SVG file")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.latency_seconds, options.rate) < 1:
        parser.error("--rounds, --seconds, --latency-seconds and --rate must be 1 or more")
    if unknown := set(options.only).difference(*(row.names() for row in ROWS)):
        parser.error(f"there is no row {min(unknown)}: name {rows}")
    if not (options.programs / "minimq-bench").exists():
        raise SystemExit("first run: cargo build --release --workspace --bins")
    if options.folder.is_file():
        parser.error("--folder names a file, and must name a folder")
    options.folder.mkdir(parents=True, exist_ok=True)
    bench = Bench(
        rows=[row for row in ROWS if set(row.names()).intersection(options.only)],
        programs=options.programs.resolve(),
        installed=target / "compare",
        folder=options.folder.resolve(),
        rounds=options.rounds,
        seconds=options.seconds,
        latency_seconds=options.latency_seconds,
        rate=options.rate,
    )
    if not options.isolated:
        bench.install()
        run_again_in_namespaces()
    results = defaultdict(list)
    for row, result in bench.measure():
        print(f"{SYSTEMS[row.system]}, {row.load}: {result}", file=sys.stderr)
        results[row].append(result)
    print(table(results))
    if options.chart:
        options.chart.write_text(draw_chart(results))


if __name__ == "__main__":
    main()
