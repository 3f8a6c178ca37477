#!/usr/bin/env python3
"""Measures three replicas of mini-MQ, RocketMQ, NATS JetStream, Kafka and RabbitMQ with messages of 1 KiB, and prints a table.

Needs `cargo build --release --workspace --bins`, `unshare`, `ip`, `ss` and 50 GB of disk. NATS needs Go, the other systems need a
JDK and Maven, and RabbitMQ also needs micromamba.
"""

import argparse
import json
import math
import os
import statistics
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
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
    "nodes-classic": f"{OURS}, default nodes, classic client",
    "rocketmq-classic": "RocketMQ 5.5, classic client",
    "nodes-grpc": f"{OURS}, default nodes, gRPC SDK",
    "rocketmq-grpc": "RocketMQ 5.5, gRPC SDK",
}
# Those that `minimq-bench replicas` starts and measures.
NATIVE_SYSTEMS = ["minimq-async", "nats", "minimq-sync", "nats-sync", "nodes"]
# As `minimq-bench replicas --help` asks for them: the number of free ports, and the systems that need --nats.
NATIVE_PORTS = 60
NATS_SYSTEMS = {"nats", "nats-sync"}
# The chart compares each system with the first of its group.
CHART_GROUPS = {
    "RocketMQ's classic Java client, with syncs": ["nodes-classic", "rocketmq-classic"],
    "RocketMQ's gRPC SDK for Java, with syncs": ["nodes-grpc", "rocketmq-grpc"],
    "each system's own client, with syncs": ["nodes", "minimq-sync", "nats-sync", "rabbitmq"],
    "each system's own client, without syncs": ["minimq-async", "nats", "kafka"],
}


@dataclass(frozen=True)
class Load:
    # Messages a second, which a consumer waits for. None means as fast as possible, without a consumer.
    rate: int | None
    seconds: int

    def __str__(self) -> str:
        return f"{self.rate:,} a second, with a consumer" if self.rate else "as fast as possible"


@dataclass(frozen=True)
class Round:
    figure: Figure
    # From the producer to the consumer, by percentile. Empty without a consumer.
    latencies_ms: dict[str, float]

    @staticmethod
    def of(report: Any, load: Load) -> "Round":
        percentiles = PERCENTILES if load.rate else []
        return Round(Figure.of(report), {name: report["latency"][f"{name}_us"] / 1e3 for name in percentiles})


@dataclass(frozen=True)
class Row:
    system: str
    load: Load


@dataclass(frozen=True)
class Bench:
    programs: Path
    installed: Path
    folder: Path
    rounds: int
    full_speed: Load
    fixed_rate: Load

    def launch_options(self) -> list[object]:
        return ["--programs", self.programs, "--folder", self.folder, "--port", free_ports(NATIVE_PORTS)[0]]

    def native_rounds(self, chosen: list[str]) -> Iterator[tuple[Row, Round]]:
        """The systems that minimq-bench can start take turns, with new servers each time."""
        loads = {"send": self.full_speed, "end to end": self.fixed_rate}
        timing = ["--warmup", WARM_UP_SECONDS, "--seconds", self.full_speed.seconds, "--latency-seconds", self.fixed_rate.seconds]
        for system in [system for system in NATIVE_SYSTEMS if system in chosen] * self.rounds:
            nats = ["--nats", systems.nats_server(self.installed)] if system in NATS_SYSTEMS else []
            os.sync()
            reports = run(self.programs / "minimq-bench", "replicas", system, *self.launch_options(), *nats, "--rate", self.fixed_rate.rate, *timing)
            for report in map(json.loads, reports.splitlines()):
                load = loads[report["what"]]
                yield Row(system, load), Round.of(report, load)

    def java_round_count(self, load: Load, jit_seconds: int) -> int:
        """Includes the first rounds, which are discarded."""
        return math.ceil(jit_seconds / (WARM_UP_SECONDS + load.seconds)) + self.rounds

    def java_rounds(self, system: str, cluster: Cluster, main_class: str, jars: Path, jit_seconds: int = JIT_SECONDS) -> Iterator[tuple[Row, Round]]:
        """One generator runs all rounds of a load on the same servers, so that the code of both stays compiled."""
        sources = [Path(__file__).with_name(f"{name}.java") for name in ("Load", main_class)]
        with tempfile.TemporaryDirectory(dir=self.folder) as classes:
            run("javac", "-proc:none", "-cp", f"{jars}/*", "-d", classes, *sources)
            # RocketMQ's clients write logs to the home folder.
            properties = [f"-D{name}={value}" for name, value in {**cluster.properties, "user.home": classes}.items()]
            generator = ["java", "-Xmx1g", *properties, "-cp", f"{classes}:{jars}/*", main_class, cluster.address]
            for load in self.full_speed, self.fixed_rate:
                output = run(*generator, load.rate or 0, self.java_round_count(load, jit_seconds), WARM_UP_SECONDS, load.seconds, *cluster.pids)
                reports = [line for line in output.splitlines() if line.startswith("{")]
                for report in reports[-self.rounds :]:
                    yield Row(system, load), Round.of(json.loads(report), load)

    def stock_client_rounds(self, chosen: list[str]) -> Iterator[tuple[Row, Round]]:
        # The names that Load.java gives its rounds.
        loads = self.full_speed, self.fixed_rate
        topics = [f"Bench-{load.rate or 0}-{number}" for load in loads for number in range(self.java_round_count(load, JIT_SECONDS))]
        for client in Client:
            starts = {
                f"nodes-{client.name.lower()}": stock_clusters.nodes(self.programs, self.launch_options(), client, topics),
                f"rocketmq-{client.name.lower()}": stock_clusters.replicas(self.programs, self.installed, self.folder, client, topics),
            }
            for system in filter(chosen.__contains__, starts):
                with starts[system] as cluster:
                    yield from self.java_rounds(system, cluster, client.value, client.jars(self.installed))

    def rabbitmq_jars(self) -> Path:
        return systems.download_jars("rabbitmq.xml", self.installed / "rabbitmq")

    def install(self, chosen: list[str]) -> None:
        if any(system.endswith(("-classic", "-grpc")) for system in chosen):
            for client in Client:
                client.jars(self.installed)
        if NATS_SYSTEMS.intersection(chosen):
            systems.nats_server(self.installed)
        if "kafka" in chosen:
            systems.kafka_jars(self.installed)
        if "rabbitmq" in chosen:
            rabbitmq.install(self.installed)
            self.rabbitmq_jars()

    def measure(self, chosen: list[str]) -> Iterator[tuple[Row, Round]]:
        """Only one system runs at a time, because even idle servers would take CPU from the measured ones."""
        yield from self.stock_client_rounds(chosen)
        if "rabbitmq" in chosen:
            with rabbitmq.cluster(self.installed, self.folder, REPLICAS) as cluster:
                yield from self.java_rounds("rabbitmq", cluster, "RabbitLoad", self.rabbitmq_jars(), RABBITMQ_JIT_SECONDS)
        yield from self.native_rounds(chosen)
        if "kafka" in chosen:
            with systems.kafka(self.installed, self.folder, REPLICAS) as cluster:
                yield from self.java_rounds("kafka", cluster, "KafkaLoad", systems.kafka_jars(self.installed))


def run_again_in_namespaces() -> None:
    """Keeps servers that listen on all addresses off the network. Java must be able to resolve the host's name."""
    unshare = "unshare --user --map-root-user --net --uts --pid --fork --mount-proc --kill-child".split()
    set_up = 'ip link set lo up && hostname localhost && exec "$@"'
    os.execvp(unshare[0], [*unshare, "sh", "-c", set_up, "sh", sys.executable, *sys.argv, "--isolated"])


def spread(numbers: list[float], digits: int) -> str:
    return f"{statistics.median(numbers):,.{digits}f} ({min(numbers):,.{digits}f} to {max(numbers):,.{digits}f})"


def table(results: dict[Row, list[Round]]) -> str:
    lines = [f"| load | system | k/s | CPU | {' | '.join(f'{name}, ms' for name in PERCENTILES)} |", "|---" * 7 + "|"]
    for row in sorted(results, key=lambda row: (row.load.rate or 0, list(SYSTEMS).index(row.system))):
        rounds = results[row]
        cells = [spread([result.figure.rate for result in rounds], 1), spread([result.figure.cpu for result in rounds], 1)]
        cells += [spread([result.latencies_ms[name] for result in rounds], 1) if row.load.rate else "" for name in PERCENTILES]
        lines.append(f"| {row.load} | {SYSTEMS[row.system]} | {' | '.join(cells)} |")
    return "\n".join(lines)


def draw_chart(results: dict[Row, list[Round]]) -> str:
    figures = {row.system: [result.figure for result in rounds] for row, rounds in results.items() if not row.load.rate}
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
    parser.add_argument("--latency-seconds", type=int, default=10, help="the measured time of a round with a consumer (default: 10)")
    parser.add_argument("--rate", type=int, default=2000, help="messages a second in the load with a consumer (default: 2000)")
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS), metavar="SYSTEM", help="measures only some of: %(choices)s")
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where stores are made and removed again")
    parser.add_argument("--chart", type=Path, help="also writes a chart to this SVG file")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.latency_seconds, options.rate) < 1:
        parser.error("--rounds, --seconds, --latency-seconds and --rate must be 1 or more")
    if not (target / "release/minimq-bench").exists():
        raise SystemExit("first run: cargo build --release --workspace --bins")
    if options.folder.is_file():
        parser.error("--folder names a file, and must name a folder")
    options.folder.mkdir(parents=True, exist_ok=True)
    loads = Load(None, options.seconds), Load(options.rate, options.latency_seconds)
    bench = Bench(target / "release", target / "compare", options.folder.resolve(), options.rounds, *loads)
    if not options.isolated:
        bench.install(options.only)
        run_again_in_namespaces()
    results = defaultdict(list)
    for row, result in bench.measure(options.only):
        print(f"{SYSTEMS[row.system]}, {row.load}: {result}", file=sys.stderr)
        results[row].append(result)
    print(table(results))
    if options.chart:
        options.chart.write_text(draw_chart(results))


if __name__ == "__main__":
    main()
