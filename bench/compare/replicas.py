#!/usr/bin/env python3
"""Measures three replicas of mini-MQ, NATS JetStream, Kafka and RabbitMQ with messages of 1 KiB, and prints a table.

Needs `cargo build --release --workspace --bins` and 10 GB of disk. NATS needs Go, Kafka and RabbitMQ need a JDK and Maven, and
RabbitMQ also needs micromamba.
"""

import argparse
import json
import math
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import rabbitmq
import systems
from compare import KAFKA, NATS, OURS, spread
from systems import Cluster, Figure, cpu_seconds, free_ports, run

REPLICAS = 3
PERCENTILES = ["p50", "p99", "p99.9"]
# Before the measured time of every round.
WARM_UP_SECONDS = 2
# A JVM needs this much of each load to compile its code. With RabbitMQ, only the client runs on one.
KAFKA_JIT_SECONDS, RABBITMQ_JIT_SECONDS = 28, 7
# The rows of the table, by their names for --only.
SYSTEMS = {
    "minimq-async": f"{OURS}, ASYNC_FLUSH",
    "nats": NATS,
    "kafka": f"{KAFKA}, acks=all",
    "minimq-sync": f"{OURS}, SYNC_FLUSH",
    "nats-sync": f"{NATS}, sync_interval: always",
    "rabbitmq": "RabbitMQ 4.2, quorum queue",
    "nodes": f"{OURS}, default nodes",
}


@dataclass(frozen=True)
class Load:
    # Messages a second, which a consumer waits for. None means as fast as possible, without a consumer.
    rate: int | None

    def __str__(self) -> str:
        return f"{self.rate:,} a second, with a consumer" if self.rate else "as fast as possible"

    def our_command(self) -> list[object]:
        return ["e2e", "--rate", self.rate, "--queues", 4, "--connections", 4] if self.rate else ["send"]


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


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"no {what} after a minute")
        time.sleep(0.1)


def nats_is_healthy(monitor_port: int) -> bool:
    with closing(HTTPConnection("127.0.0.1", monitor_port, timeout=10)) as monitor:
        monitor.request("GET", "/healthz")
        return monitor.getresponse().status == HTTPStatus.OK


@dataclass(frozen=True)
class Bench:
    programs: Path
    installed: Path
    folder: Path
    loads: list[Load]
    rounds: int
    seconds: int

    def generate(self, load: Load, pids: list[int], *command: object) -> Round:
        """Runs minimq-bench twice, the first time to warm up."""
        generator = [self.programs / "minimq-bench", *command, "--warmup", 0, "--seconds"]
        run(*generator, WARM_UP_SECONDS)
        begun = cpu_seconds(*pids)
        report = json.loads(run(*generator, self.seconds))
        report["server"] = {"cpu_s_per_million": (cpu_seconds(*pids) - begun) * 1e6 / report["messages"]}
        return Round.of(report, load)

    def ours(self, load: Load, flush: str) -> Round:
        # A broker also needs the port above its own, and the second one below.
        master, *slaves = free_ports(4 * REPLICAS)[2::4]
        with tempfile.TemporaryDirectory(dir=self.folder) as store, ExitStack() as running:

            def start(port: int, *keys: str) -> int:
                return running.enter_context(systems.our_broker(self.programs, Path(store, str(port)), port, f"flushDiskType={flush}", *keys))

            pids = [start(master, "brokerRole=SYNC_MASTER")]
            pids += [start(port, "brokerRole=SLAVE", f"brokerId={n + 1}", f"haMasterAddress=127.0.0.1:{master + 1}") for n, port in enumerate(slaves)]
            status = [self.programs / "mqadmin", "haStatus", "-b", f"127.0.0.1:{master}", "--json"]
            wait_until("slaves in sync", lambda: len(re.findall(r'"inSync":\s*true', run(*status))) == len(slaves))
            return self.generate(load, pids, *load.our_command(), "--addr", f"127.0.0.1:{master}", "--json")

    def nodes(self, load: Load) -> Round:
        """Three default nodes: they sync, and have elections, TLS and users."""
        ports = free_ports(20 * REPLICAS)[::20]
        with tempfile.TemporaryDirectory(dir=self.folder) as store:
            node, key = [self.programs / "minimq", "node"], Path(store, "cluster.key")
            run(*node, "key", key)
            peers = [f"127.0.0.1:{port}" for port in ports]
            node += ["--peers", ",".join(peers), "--key", key, *systems.settings(*systems.ANY_DISK_USE)]
            with systems.servers({port + 10: [*node, "--port", port, "--data", f"{store}/{port}"] for port in ports}) as pids:
                admin = key.with_suffix(".admin.yml")
                access = ["-n", ";".join(peers), "--credentials", admin, "--tls-ca", key.with_suffix(".ca.pem")]
                status = [self.programs / "mqadmin", "getSyncStateSet", "-b", "broker-a", *access]
                create_topic = [self.programs / "mqadmin", "topic", "create", "Bench", *access]
                wait_until("topic", lambda: subprocess.run([str(word) for word in create_topic], capture_output=True).returncode == 0)
                wait_until("whole set", lambda: len(re.findall(r"(?m)^InSyncReplica", run(*status))) == REPLICAS)
                master = re.findall(r"MasterAddr\s+(\S+)", run(*status))[0]
                account = re.findall(r'Key: "?(\w+)', admin.read_text())
                return self.generate(load, pids, *load.our_command(), "--addr", master, "--tls", "--account", *account, "--json")

    def nats(self, load: Load, sync_interval: str) -> Round:
        free = free_ports(3 * REPLICAS)
        ports, routes, monitors = free[0::3], free[1::3], free[2::3]
        with tempfile.TemporaryDirectory(dir=self.folder) as store:
            commands: dict[int, list[object]] = {}
            for port, route, monitor in zip(ports, routes, monitors, strict=True):
                configuration = {
                    "server_name": str(port),
                    "listen": f"127.0.0.1:{port}",
                    "http": f"127.0.0.1:{monitor}",
                    "jetstream": {"store_dir": f"{store}/{port}", "sync_interval": sync_interval},
                    "cluster": {"name": "bench", "listen": f"127.0.0.1:{route}", "routes": [f"nats://127.0.0.1:{other}" for other in routes]},
                }
                file = Path(store, f"{port}.conf")
                file.write_text(json.dumps(configuration))
                commands[port] = [systems.nats_server(self.installed), "-c", file]
            with systems.servers(commands) as pids:
                # Until the servers have a leader, they do not answer the request for a stream, and the generator would wait for its timeout.
                wait_until("leader of JetStream", lambda: all(map(nats_is_healthy, monitors)))
                rate = ["--rate", load.rate] if load.rate else []
                return self.generate(load, pids, "jetstream-set", *(f"127.0.0.1:{port}" for port in ports), *rate)

    def native_rounds(self, chosen: list[str]) -> Iterator[tuple[Row, Round]]:
        """The systems that start quickly take turns, with new servers each time."""
        measures: dict[str, Callable[[Load], Round]] = {
            "minimq-async": lambda load: self.ours(load, "ASYNC_FLUSH"),
            "nats": lambda load: self.nats(load, "2m"),
            "minimq-sync": lambda load: self.ours(load, "SYNC_FLUSH"),
            "nats-sync": lambda load: self.nats(load, "always"),
            "nodes": self.nodes,
        }
        rows = [Row(system, load) for load in self.loads for system in measures if system in chosen]
        for row in rows * self.rounds:
            os.sync()
            yield row, measures[row.system](row.load)

    def java_rounds(self, system: str, cluster: Cluster, main_class: str, jars: Path, jit_seconds: int) -> Iterator[tuple[Row, Round]]:
        """One generator runs all rounds of a load on the same servers, so that the code of both stays compiled."""
        discarded = math.ceil(jit_seconds / (WARM_UP_SECONDS + self.seconds))
        sources = [Path(__file__).with_name(f"{name}.java") for name in ("Load", main_class)]
        with tempfile.TemporaryDirectory(dir=self.folder) as classes:
            run("javac", "-proc:none", "-cp", f"{jars}/*", "-d", classes, *sources)
            generator = ["java", "-Xmx1g", "-cp", f"{classes}:{jars}/*", main_class, cluster.address]
            for load in self.loads:
                reports = run(*generator, load.rate or 0, discarded + self.rounds, WARM_UP_SECONDS, self.seconds, *cluster.pids)
                for report in reports.splitlines()[-self.rounds :]:
                    yield Row(system, load), Round.of(json.loads(report), load)

    def measure(self, chosen: list[str]) -> Iterator[tuple[Row, Round]]:
        """Only one system runs at a time, because even idle servers would take CPU from the measured ones."""
        if "rabbitmq" in chosen:
            jars = systems.download_jars("rabbitmq.xml", self.installed / "rabbitmq")
            with rabbitmq.cluster(self.installed, self.folder, REPLICAS) as cluster:
                yield from self.java_rounds("rabbitmq", cluster, "RabbitLoad", jars, RABBITMQ_JIT_SECONDS)
        yield from self.native_rounds(chosen)
        if "kafka" in chosen:
            with systems.kafka(self.installed, self.folder, REPLICAS) as cluster:
                yield from self.java_rounds("kafka", cluster, "KafkaLoad", systems.kafka_jars(self.installed), KAFKA_JIT_SECONDS)


def table(results: dict[Row, list[Round]]) -> str:
    lines = [f"| load | system | k/s | CPU | {' | '.join(f'{name}, ms' for name in PERCENTILES)} |", "|---" * 7 + "|"]
    for row in sorted(results, key=lambda row: (row.load.rate or 0, list(SYSTEMS).index(row.system))):
        rounds = results[row]
        cells = [spread([result.figure.rate for result in rounds], 1), spread([result.figure.cpu for result in rounds], 1)]
        cells += [spread([result.latencies_ms[name] for result in rounds], 1) if row.load.rate else "" for name in PERCENTILES]
        lines.append(f"| {row.load} | {SYSTEMS[row.system]} | {' | '.join(cells)} |")
    return "\n".join(lines)


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target")).resolve()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="how often each load is measured (default: 3)")
    parser.add_argument("--seconds", type=int, default=5, help="the measured time of each round (default: 5)")
    parser.add_argument("--rate", type=int, default=2000, help="messages a second in the load with a consumer (default: 2000)")
    parser.add_argument("--only", nargs="+", choices=SYSTEMS, default=list(SYSTEMS), metavar="SYSTEM", help="measures only some of: %(choices)s")
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where stores are made and removed again")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.rate) < 1:
        parser.error("--rounds, --seconds and --rate must be 1 or more")
    if not (target / "release/minimq-bench").exists():
        raise SystemExit("first run: cargo build --release --workspace --bins")
    if options.folder.is_file():
        parser.error("--folder names a file, and must name a folder")
    options.folder.mkdir(parents=True, exist_ok=True)
    loads = [Load(rate=None), Load(options.rate)]
    bench = Bench(target / "release", target / "compare", options.folder.resolve(), loads, options.rounds, options.seconds)
    results = defaultdict(list)
    for row, result in bench.measure(options.only):
        print(f"{SYSTEMS[row.system]}, {row.load}: {result}", file=sys.stderr)
        results[row].append(result)
    print(table(results))


if __name__ == "__main__":
    main()
