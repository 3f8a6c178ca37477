#!/usr/bin/env python3
"""Measures three replicas of mini-MQ, Kafka and NATS JetStream in turn with messages of 1 KiB, and prints a table.

Needs `cargo build --release --workspace --bins`, Java, Maven, Go, and 30 GB of disk.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import systems
from compare import KAFKA, NATS, OURS, spread
from systems import Figure, cpu_seconds, free_port, run

REPLICAS = 3
FULL_SPEED, FIXED_RATE = "as fast as possible", "20,000 a second, with a consumer"
RATE = 20_000
PERCENTILES = ["p50", "p99", "p99.9"]
# Kafka's brokers and clients need this time to compile their code.
JVM_WARM_UP_SECONDS = 30


@dataclass(frozen=True)
class Round:
    figure: Figure
    # From the producer to the consumer, by percentile. Empty without a consumer.
    latencies_ms: dict[str, float]

    @staticmethod
    def of(report: Any, load: str) -> "Round":
        percentiles = PERCENTILES if load == FIXED_RATE else []
        return Round(Figure.of(report), {name: report["latency"][f"{name}_us"] / 1e3 for name in percentiles})


def free_ports(count: int) -> int:
    """The first of so many consecutive ports, below those that the system gives to connections."""
    return next(first for first in range(21_000, 30_000, count) if not any(systems.listens(first + n) for n in range(count)))


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not holds():
        if time.monotonic() > deadline:
            raise SystemExit(f"no {what} after a minute")
        time.sleep(0.1)


@dataclass(frozen=True)
class Bench:
    programs: Path
    installed: Path
    folder: Path
    seconds: int

    def generate(self, load: str, pids: list[int], *command: object) -> Round:
        """Runs minimq-bench twice, the first time to warm up."""
        generator = [self.programs / "minimq-bench", *command, "--warmup", 0, "--seconds"]
        run(*generator, 2)
        begun = cpu_seconds(*pids)
        report = json.loads(run(*generator, self.seconds))
        report["server"] = {"cpu_s_per_million": (cpu_seconds(*pids) - begun) * 1e6 / report["messages"]}
        return Round.of(report, load)

    def ours(self, load: str, flush: str) -> Round:
        first = free_ports(4 * REPLICAS)
        # A broker also needs the port above its own, and the second one below.
        master, *slaves = range(first + 2, first + 4 * REPLICAS, 4)
        with tempfile.TemporaryDirectory(dir=self.folder) as store, ExitStack() as running:

            def start(port: int, *keys: str) -> int:
                return running.enter_context(systems.our_broker(self.programs, Path(store, str(port)), port, f"flushDiskType={flush}", *keys))

            pids = [start(master, "brokerRole=SYNC_MASTER")]
            pids += [start(port, "brokerRole=SLAVE", f"brokerId={n + 1}", f"haMasterAddress=127.0.0.1:{master + 1}") for n, port in enumerate(slaves)]
            status = [self.programs / "mqadmin", "haStatus", "-b", f"127.0.0.1:{master}", "--json"]
            wait_until("slaves in sync", lambda: len(re.findall(r'"inSync":\s*true', run(*status))) == len(slaves))
            command = ["send"] if load == FULL_SPEED else ["e2e", "--rate", RATE, "--queues", 4, "--connections", 4]
            return self.generate(load, pids, *command, "--addr", f"127.0.0.1:{master}", "--json")

    def nodes(self, load: str) -> Round:
        """Three default nodes: they sync, and have elections, TLS and users."""
        first = free_ports(20 * REPLICAS)
        ports = range(first, first + 20 * REPLICAS, 20)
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
                return self.generate(load, pids, "send", "--addr", master, "--tls", "--account", *account, "--json")

    def nats(self, load: str, sync_interval: str) -> Round:
        ports, routes = [free_port() for _ in range(REPLICAS)], [free_port() for _ in range(REPLICAS)]
        with tempfile.TemporaryDirectory(dir=self.folder) as store:
            commands: dict[int, list[object]] = {}
            for port, route in zip(ports, routes, strict=True):
                configuration = {
                    "server_name": str(port),
                    "listen": f"127.0.0.1:{port}",
                    "jetstream": {"store_dir": f"{store}/{port}", "sync_interval": sync_interval},
                    "cluster": {"name": "bench", "listen": f"127.0.0.1:{route}", "routes": [f"nats://127.0.0.1:{other}" for other in routes]},
                }
                file = Path(store, f"{port}.conf")
                file.write_text(json.dumps(configuration))
                commands[port] = [systems.nats_server(self.installed), "-c", file]
            with systems.servers(commands) as pids:
                rate = ["--rate", RATE] if load == FIXED_RATE else []
                return self.generate(load, pids, "jetstream-set", *(f"127.0.0.1:{port}" for port in ports), *rate)

    def kafka(self, load: str) -> Round:
        rate, partitions = (RATE, 4) if load == FIXED_RATE else (0, 8)
        with systems.kafka(self.installed, self.folder, REPLICAS) as kafka:
            kafka.tool("TopicCommand", "--create", "--topic", "Bench", "--partitions", partitions)
            generator = [*kafka.java, Path(__file__).with_name("KafkaLoad.java")]
            return Round.of(json.loads(run(*generator, kafka.address, "Bench", rate, JVM_WARM_UP_SECONDS, self.seconds, *kafka.pids)), load)

    def measure(self, rounds: int) -> dict[tuple[str, str], list[Round]]:
        """Returns the rounds by load and system. Each round has new servers, and no others run beside them."""
        both = [FULL_SPEED, FIXED_RATE]
        contestants: list[tuple[str, list[str], Callable[[str], Round]]] = [
            (f"{OURS}, ASYNC_FLUSH", both, lambda load: self.ours(load, "ASYNC_FLUSH")),
            (NATS, both, lambda load: self.nats(load, "2m")),
            (f"{KAFKA}, acks=all", both, self.kafka),
            (f"{OURS}, SYNC_FLUSH", both, lambda load: self.ours(load, "SYNC_FLUSH")),
            (f"{NATS}, sync_interval: always", both, lambda load: self.nats(load, "always")),
            (f"{OURS}, default nodes", [FULL_SPEED], self.nodes),
        ]
        results = defaultdict(list)
        for _ in range(rounds):
            for system, loads, measure in contestants:
                for load in loads:
                    os.sync()
                    results[load, system].append(measure(load))
                    print(f"{system}, {load}: {results[load, system][-1]}", file=sys.stderr)
        return dict(results)


def table(results: dict[tuple[str, str], list[Round]]) -> str:
    lines = [f"| load | system | k/s | CPU | {' | '.join(f'{name}, ms' for name in PERCENTILES)} |", "|---" * 7 + "|"]
    for (load, system), rounds in sorted(results.items(), key=lambda result: result[0][0] == FIXED_RATE):
        cells = [spread([one.figure.rate for one in rounds], 1), spread([one.figure.cpu for one in rounds], 1)]
        cells += [spread([one.latencies_ms[name] for one in rounds], 1) if load == FIXED_RATE else "" for name in PERCENTILES]
        lines.append(f"| {load} | {system} | {' | '.join(cells)} |")
    return "\n".join(lines)


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target")).resolve()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="how often each load is measured (default: 3)")
    parser.add_argument("--seconds", type=int, default=20, help="the measured time of each load (default: 20)")
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where stores are made and removed again")
    options = parser.parse_args()
    if min(options.rounds, options.seconds) < 1:
        parser.error("--rounds and --seconds must be 1 or more")
    if not (target / "release/minimq-bench").exists():
        raise SystemExit("first run: cargo build --release --workspace --bins")
    options.folder.mkdir(parents=True, exist_ok=True)
    print(table(Bench(target / "release", target / "compare", options.folder.resolve(), options.seconds).measure(options.rounds)))


if __name__ == "__main__":
    main()
