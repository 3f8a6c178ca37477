"""Starts mini-MQ, Kafka and NATS JetStream on loopback, and runs each one's own load generator against it."""

import json
import os
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

NATS = "github.com/nats-io/nats-server/v2@v2.15.3"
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


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextmanager
def server(port: int, *command: object) -> Iterator[int]:
    """Runs a program until the block ends. Gives its process id when it listens."""
    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen([str(word) for word in command], stdout=log, stderr=log)
        try:
            deadline = time.monotonic() + 120
            while not listens(port):
                if process.poll() is not None or time.monotonic() > deadline:
                    log.seek(0)
                    raise SystemExit(f"{command[0]} does not listen on port {port}:\n{log.read()[-2000:]}")
                time.sleep(0.05)
            yield process.pid
        finally:
            process.kill()
            process.wait()


def listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def ours(programs: Path, folder: Path, seconds: float, batch: int) -> tuple[Figure, Figure]:
    """Sends to a new broker, and drains it with the client crate."""
    names, port = free_port(), free_port()
    with tempfile.TemporaryDirectory(dir=folder) as store:
        keys = ["bindAddress=127.0.0.1", "brokerIP1=127.0.0.1", f"listenPort={port}", f"namesrvAddr=127.0.0.1:{names}"]
        keys += [f"storePathRootDir={store}", "diskSpaceWarningLevelRatio=100", "diskSpaceCleanForciblyRatio=100"]
        with (
            server(names, programs / "mqnamesrv", "--listen", f"127.0.0.1:{names}", "--set", f"kvConfigPath={store}/names/kvConfig.json"),
            server(port, programs / "mqbroker", *(word for key in keys for word in ("--set", key))) as pid,
        ):
            bench, load = programs / "minimq-bench", ["--batch", batch, "--in-flight", 32 if batch == 1 else 4, "--seconds", seconds]
            sent = run(bench, "send", "--addr", f"127.0.0.1:{port}", *load, "--warmup", 0.1, "--pid", pid, "--json")
            os.sync()
            drained = run(bench, "consume", "--namesrv", f"127.0.0.1:{names}", "--pid", pid, "--json")
    return Figure.of(json.loads(sent)), Figure.of(json.loads(drained))


def nats(programs: Path, installed: Path, folder: Path, messages: int) -> tuple[Figure, Figure]:
    """Sends to a new server, and drains it."""
    program, port = installed / "nats-server", free_port()
    if not program.exists():
        run("env", f"GOBIN={installed}", "go", "install", NATS)
    with tempfile.TemporaryDirectory(dir=folder) as store, server(port, program, "-a", "127.0.0.1", "-p", port, "-js", "-sd", store) as pid:
        reports = json.loads(run(programs / "minimq-bench", "jetstream", "--addr", f"127.0.0.1:{port}", "--pid", pid, "--messages", messages))
    return Figure.of(reports[0]), Figure.of(reports[1])


@dataclass(frozen=True)
class Kafka:
    """A running broker. It serves all rounds, so that its code stays compiled."""

    java: list[str]
    address: str
    pid: int

    def tool(self, name: str, *arguments: object) -> str:
        return run(*self.java, f"org.apache.kafka.tools.{name}", "--bootstrap-server", self.address, *arguments)

    def round(self, topic: str, messages: int) -> tuple[Figure, Figure]:
        """Sends to a new topic of 8 partitions, and drains it. The rates include the warm-up of the generators."""
        self.tool("TopicCommand", "--create", "--topic", topic, "--partitions", 8)
        load = ["--topic", topic, "--num-records", messages]
        # 32 records of 1 KiB fill a batch of this size. As with mini-MQ's defaults, nothing waits for the disk or prevents duplicates.
        producer = ["--command-property", "batch.size=33500", "linger.ms=5", "acks=1", "enable.idempotence=false"]
        begun = cpu_seconds(self.pid)
        sent = self.tool("ProducerPerformance", *load, "--record-size", 1024, "--throughput", -1, *producer)
        sending = cpu_seconds(self.pid) - begun
        os.sync()
        begun = cpu_seconds(self.pid)
        names, values = (line.split(", ") for line in self.tool("ConsumerPerformance", *load).splitlines()[-2:])
        draining = cpu_seconds(self.pid) - begun
        self.tool("TopicCommand", "--delete", "--topic", topic)
        drained = dict(zip(names, values, strict=True))
        if int(drained["data.consumed.in.nMsg"]) != messages:
            raise SystemExit(f"Kafka's consumer has not got all messages: {drained}")
        send_rate = float(sent.splitlines()[-1].split(", ")[1].split()[0])
        return Figure(send_rate / 1e3, sending * 1e6 / messages), Figure(float(drained["fetch.nMsg.sec"]) / 1e3, draining * 1e6 / messages)


@contextmanager
def kafka(installed: Path, folder: Path) -> Iterator[Kafka]:
    jars, port, controller = installed / "kafka", free_port(), free_port()
    if not jars.exists():
        run("mvn", "-q", "-B", "-f", Path(__file__).with_name("pom.xml"), "dependency:copy-dependencies", f"-DoutputDirectory={jars}")
    java = ["java", "-Xmx1g", "-cp", f"{jars}/*"]
    with tempfile.TemporaryDirectory(dir=folder) as store:
        keys = {
            "process.roles": "broker,controller",
            "node.id": 1,
            "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
            "controller.listener.names": "CONTROLLER",
            "controller.quorum.voters": f"1@127.0.0.1:{controller}",
            "log.dirs": f"{store}/log",
            "log.segment.delete.delay.ms": 0,
            "offsets.topic.replication.factor": 1,
            "group.initial.rebalance.delay.ms": 0,
        }
        file = Path(store, "server.properties")
        file.write_text("".join(f"{key}={value}\n" for key, value in keys.items()))
        run(*java, "kafka.tools.StorageTool", "format", "--cluster-id", "bWluaW1xLWJlbmNobWFyaw", "--config", file)
        with server(port, *java, "kafka.Kafka", file) as pid:
            yield Kafka(java, f"127.0.0.1:{port}", pid)
