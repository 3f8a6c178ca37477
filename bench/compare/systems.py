"""Installs Kafka and NATS, and starts servers on loopback."""

import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

OURS = "mini-MQ"
NATS = "github.com/nats-io/nats-server/v2@v2.15.3"
# As in Kafka's start scripts.
KAFKA_JVM = "-Xms1g -Xmx1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent"


@dataclass(frozen=True)
class Figure:
    """Thousands of messages a second, and CPU seconds of the server for a million messages."""

    rate: float
    cpu: float

    @staticmethod
    def of(report: Any) -> "Figure":
        """From the JSON of minimq-bench."""
        if report["failures"]:
            raise SystemExit(f"a load has failed: {report['first_failure']}")
        return Figure(report["rate"] / 1e3, report["server"]["cpu_s_per_million"])


def run(*command: object) -> str:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True)
    if done.returncode != 0:
        raise SystemExit(f"{' '.join(done.args)} has failed:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


def free_ports(count: int) -> range:
    """Consecutive ports, below those that the system gives to connections."""
    candidates = (range(first, first + count) for first in range(21_000, 30_000, count))
    return next(ports for ports in candidates if not any(map(listens, ports)))


def download_jars(pom: str, jars: Path) -> Path:
    if not jars.exists():
        run("mvn", "-q", "-B", "-f", Path(__file__).with_name(pom), "dependency:copy-dependencies", f"-DoutputDirectory={jars}")
    return jars


@contextmanager
def servers(commands: dict[int, list[object]]) -> Iterator[list[int]]:
    """Runs programs until the block ends. Gives their process ids when each listens on the port that is its key."""
    with tempfile.TemporaryFile("w+") as log, ExitStack() as running:
        processes = {}
        for port, command in commands.items():
            processes[port] = running.enter_context(subprocess.Popen([str(word) for word in command], stdout=log, stderr=log))
            running.callback(processes[port].kill)
        deadline = time.monotonic() + 120
        for port, process in processes.items():
            while not listens(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    raise SystemExit(f"{commands[port][0]} does not listen on port {port}:\n{log.read()[-2000:]}")
                time.sleep(0.05)
        yield [process.pid for process in processes.values()]


@contextmanager
def server(port: int, *command: object) -> Iterator[int]:
    with servers({port: list(command)}) as (pid,):
        yield pid


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def nats_server(installed: Path) -> Path:
    program = installed / "nats-server"
    if not program.exists():
        run("env", f"GOBIN={installed}", "go", "install", NATS)
    return program


@dataclass(frozen=True)
class Cluster:
    """Running servers."""

    address: str
    pids: list[int]
    # For the Java load generator.
    properties: dict[str, str] = field(default_factory=dict)


def kafka_jars(installed: Path) -> Path:
    return download_jars("pom.xml", installed / "kafka")


@contextmanager
def kafka(installed: Path, folder: Path, brokers: int) -> Iterator[Cluster]:
    java = ["java", "-Xmx1g", "-cp", f"{kafka_jars(installed)}/*"]
    ports, controllers = [free_port() for _ in range(brokers)], [free_port() for _ in range(brokers)]
    with tempfile.TemporaryDirectory(dir=folder) as store:
        commands: dict[int, list[object]] = {}
        for node, port in enumerate(ports):
            keys = {
                "process.roles": "broker,controller",
                "node.id": node,
                "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controllers[node]}",
                "controller.listener.names": "CONTROLLER",
                "controller.quorum.voters": ",".join(f"{voter}@127.0.0.1:{controller}" for voter, controller in enumerate(controllers)),
                "log.dirs": f"{store}/log-{node}",
                # Frees the disk soon. With 0, each broker would look for deleted logs every millisecond.
                "log.segment.delete.delay.ms": 100,
                "default.replication.factor": brokers,
                "min.insync.replicas": brokers // 2 + 1,
                "offsets.topic.replication.factor": brokers,
                "group.initial.rebalance.delay.ms": 0,
            }
            file = Path(store, f"server-{node}.properties")
            file.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
            run(*java, "kafka.tools.StorageTool", "format", "--cluster-id", "bWluaW1xLWJlbmNobWFyaw", "--config", file)
            commands[port] = [*java, *KAFKA_JVM.split(), "kafka.Kafka", file]
        with servers(commands) as pids:
            yield Cluster(f"127.0.0.1:{ports[0]}", pids)
