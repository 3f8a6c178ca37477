"""Starts mini-MQ, Kafka and NATS JetStream on loopback, and runs each one's own load generator against it."""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

OURS = "mini-MQ"
NATS = "github.com/nats-io/nats-server/v2@v2.15.3"
ANY_DISK_USE = ["diskSpaceWarningLevelRatio=100", "diskSpaceCleanForciblyRatio=100"]
# As in Kafka's start scripts.
KAFKA_JVM = "-Xms1g -Xmx1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent"
SINGLE_SENDS, BATCH_SENDS = "sends, one a request", "sends in batches of 32"
SINGLE_DRAIN, BATCH_DRAIN = "drain of messages sent singly", "drain of messages sent in batches"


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


def cpu_seconds(*pids: int) -> float:
    all_fields = [Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split() for pid in pids]
    return sum(int(fields[11]) + int(fields[12]) for fields in all_fields) / os.sysconf("SC_CLK_TCK")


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


@contextmanager
def our_broker(programs: Path, store: Path, port: int, *keys: str, has_proxy: bool = False) -> Iterator[int]:
    usual = ["bindAddress=127.0.0.1", "brokerIP1=127.0.0.1", f"listenPort={port}", f"storePathRootDir={store}", *ANY_DISK_USE]
    with server(port, programs / "mqbroker", *settings(*usual, *keys), *(["--enable-proxy"] if has_proxy else [])) as pid:
        yield pid


def settings(*keys: str) -> list[str]:
    return [word for key in keys for word in ("--set", key)]


def ours(programs: Path, folder: Path, seconds: float, batch: int) -> tuple[Figure, Figure]:
    """Sends to a new broker, and drains it with the client crate."""
    names, port = free_port(), free_port()
    with tempfile.TemporaryDirectory(dir=folder) as store:
        with (
            server(names, programs / "mqnamesrv", "--listen", f"127.0.0.1:{names}", "--set", f"kvConfigPath={store}/names/kvConfig.json"),
            our_broker(programs, Path(store), port, f"namesrvAddr=127.0.0.1:{names}") as pid,
        ):
            bench, load = programs / "minimq-bench", ["--batch", batch, "--in-flight", 32 if batch == 1 else 4, "--seconds", seconds]
            sent = run(bench, "send", "--addr", f"127.0.0.1:{port}", *load, "--warmup", 0.1, "--pid", pid, "--json")
            os.sync()
            drained = run(bench, "consume", "--namesrv", f"127.0.0.1:{names}", "--pid", pid, "--json")
    return Figure.of(json.loads(sent)), Figure.of(json.loads(drained))


def nats_server(installed: Path) -> Path:
    program = installed / "nats-server"
    if not program.exists():
        run("env", f"GOBIN={installed}", "go", "install", NATS)
    return program


def nats(programs: Path, installed: Path, folder: Path, messages: int) -> tuple[Figure, Figure]:
    """Sends to a new server, and drains it."""
    program, port = nats_server(installed), free_port()
    with tempfile.TemporaryDirectory(dir=folder) as store, server(port, program, "-a", "127.0.0.1", "-p", port, "-js", "-sd", store) as pid:
        reports = json.loads(run(programs / "minimq-bench", "jetstream", "--addr", f"127.0.0.1:{port}", "--pid", pid, "--messages", messages))
    return Figure.of(reports[0]), Figure.of(reports[1])


@dataclass(frozen=True)
class Cluster:
    """Running servers."""

    address: str
    pids: list[int]


@dataclass(frozen=True)
class Kafka(Cluster):
    java: list[str]

    def tool(self, name: str, *arguments: object) -> str:
        return run(*self.java, f"org.apache.kafka.tools.{name}", "--bootstrap-server", self.address, *arguments)

    def round(self, topic: str, messages: int) -> tuple[Figure, Figure]:
        """Sends to a new topic of 8 partitions, and drains it. The rates include the warm-up of the generators."""
        self.tool("TopicCommand", "--create", "--topic", topic, "--partitions", 8)
        load = ["--topic", topic, "--num-records", messages]
        # 32 records of 1 KiB fill a batch of this size. As with mini-MQ's defaults, nothing waits for the disk or prevents duplicates.
        producer = ["--command-property", "batch.size=33500", "linger.ms=5", "acks=1", "enable.idempotence=false"]
        begun = cpu_seconds(*self.pids)
        sent = self.tool("ProducerPerformance", *load, "--record-size", 1024, "--throughput", -1, *producer)
        sending = cpu_seconds(*self.pids) - begun
        os.sync()
        begun = cpu_seconds(*self.pids)
        names, values = (line.split(", ") for line in self.tool("ConsumerPerformance", *load).splitlines()[-2:])
        draining = cpu_seconds(*self.pids) - begun
        self.tool("TopicCommand", "--delete", "--topic", topic)
        drained = dict(zip(names, values, strict=True))
        if int(drained["data.consumed.in.nMsg"]) != messages:
            raise SystemExit(f"Kafka's consumer has not got all messages: {drained}")
        send_rate = float(sent.splitlines()[-1].split(", ")[1].split()[0])
        return Figure(send_rate / 1e3, sending * 1e6 / messages), Figure(float(drained["fetch.nMsg.sec"]) / 1e3, draining * 1e6 / messages)


def kafka_jars(installed: Path) -> Path:
    return download_jars("pom.xml", installed / "kafka")


@contextmanager
def kafka(installed: Path, folder: Path, brokers: int = 1) -> Iterator[Kafka]:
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
            yield Kafka(f"127.0.0.1:{ports[0]}", pids, java)
