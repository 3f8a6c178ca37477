"""Processes, clusters and drivers.

A driver is a small program on one SDK. It reads requests, one JSON object a line, and runs them side by side. Each has a number `request`,
a `call`, and the name of a `client`. The response is a line with that number and `result` or `error`.

    producer, simple, push   start a client: endpoint, topic; group, tags or sql; key and secret; namespace; tls, which Java always has
    send                     topic, body; tag, keys, properties, message_group, priority, due (ms), transaction. Returns `id` and `handle`
    commit, rollback, recall the handle of a send
    receive                  seconds of invisibility. Returns messages, each with a `handle` for `ack` and for `change` (seconds)
    next                     returns a message that the SDK has given to the listener or the transaction checker, or none after a second
    answer                   handle, success: lets that listener or checker return
    close
    classic-send, -read      namesrv, topic: the 4.9.8 client, in the Java driver only

The drivers `go` and `rust` have only these calls, which the Java driver has too:

    join                     start a consumer that accepts every message: kind, namesrv, endpoint, group, topics, commit_ms, and perhaps tags
    got                      returns the bodies that it has got so far
    leave                    stop it in an orderly way
"""

import itertools
import json
import os
import random
import re
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

Json = dict[str, Any]
T = TypeVar("T")
HERE = Path(__file__).parent
REPOSITORY = HERE.parents[2]
BIN = Path(os.environ["BIN"])
INSTALLED = Path(os.environ["INSTALLED"])
EXAMPLES = Path(os.environ.get("EXAMPLES", BIN / "examples"))
PYTHON: list[str | Path] = [INSTALLED / "python/bin/python", "-u", HERE / "python/local.py"]
LIMIT = 180
numbers = itertools.count()


class CallFailed(Exception):
    """An error of an SDK or of mqadmin."""


def until(what: str, condition: Callable[[], T | None], tolerate: bool = False, pause: float = 0.25) -> T:
    """Waits for a true value. With `tolerate`, a failed call counts as none."""
    end = time.monotonic() + LIMIT
    last = ""
    while time.monotonic() < end:
        try:
            if value := condition():
                return value
        except CallFailed as error:
            if not tolerate:
                raise
            last = f"; the last error: {error}"
        time.sleep(pause)
    raise TimeoutError(f"not within {LIMIT} s: {what}{last}")


def equal(seen: object, wanted: object) -> None:
    assert seen == wanted, f"wanted {wanted!r:.500}, not {seen!r:.500}"


def run(folder: Path, *command: str | Path) -> str:
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, timeout=LIMIT)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


class Processes:
    """Starts programs in one folder, which is also their home, as the SDKs log there."""

    def __init__(self, folder: Path, first_port: int = 23000) -> None:
        self.folder = folder
        self.started: list[subprocess.Popen[str]] = []
        self.ports = iter(random.sample(range(first_port, first_port + 1000, 20), 50))

    def start(self, name: str, *command: str | Path, pipes: bool = False) -> subprocess.Popen[str]:
        with (self.folder / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=os.environ | {"HOME": str(self.folder), "TMPDIR": str(self.folder)},
                stdin=subprocess.PIPE if pipes else subprocess.DEVNULL,
                stdout=subprocess.PIPE if pipes else log,
                stderr=log,
                encoding="utf-8",
            )
        self.started.append(process)
        return process

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text()

    def serve(self, name: str, *command: str | Path, ready: str = "boot success") -> subprocess.Popen[str]:
        process = self.start(name, *command)
        until(f"{name} prints {ready}", lambda: process.poll() is not None or ready in self.log(name))
        assert ready in self.log(name), f"{name} has ended: {self.log(name)}"
        return process

    def free_ports(self) -> int:
        """The first of 20. They lie below those of outgoing connections, which could take the port of a killed server."""
        for first in self.ports:
            try:
                for port in range(first, first + 20):
                    socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                continue
            return first
        raise OSError("no free ports")

    def stop(self) -> None:
        for process in reversed(self.started):
            process.kill()
            process.wait()


@dataclass
class Cluster:
    namesrv: str
    endpoint: str

    def admin(self, *words: str) -> str:
        command = [os.environ.get("MQADMIN", str(BIN / "mqadmin")), *words, "-n", self.namesrv]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT)
        if done.returncode != 0:
            raise CallFailed(f"mqadmin {words[0]}: {done.stdout}{done.stderr}")
        return done.stdout

    def topic(self, name: str, kind: str = "NORMAL", queues: int = 1) -> None:
        words = f"updateTopic -c DefaultCluster -t {name} -r {queues} -w {queues} -a +message.type={kind}".split()
        until(f"the topic {name}", lambda: self.admin(*words) and self.admin("topicRoute", "-t", name), tolerate=True)

    def group(self, name: str, fifo: bool = False, retries: int = 16) -> None:
        policy = json.dumps({"type": "CUSTOMIZED", "customizedRetryPolicy": {"next": [1000] * 18}})
        words = f"updateSubGroup -c DefaultCluster -g {name} -r {retries} -o {str(fifo).lower()} -p".split()
        until(f"the group {name}", lambda: self.admin(*words, policy), tolerate=True)


def settings(*keys: str) -> list[str]:
    return [word for key in ("bindAddress=127.0.0.1", *keys) for word in ("--set", key)]


class Ours(Cluster):
    """One name server and one broker for each set, or three name servers and one set of three with an elected master; and a proxy."""

    def __init__(self, processes: Processes, name: str, *broker_keys: str, elected: bool = False, sets: str = "a") -> None:
        first = processes.free_ports()
        members = range(3 if elected else 1)
        super().__init__(";".join(f"127.0.0.1:{first + n}" for n in members), f"127.0.0.1:{first + 19}")
        self.processes, self.name = processes, name
        self.brokers: dict[str, subprocess.Popen[str]] = {}
        self.stores: dict[str, Path] = {}
        self.keys: dict[str, list[str]] = {}
        for n in members:
            folder = processes.folder / f"{name}-namesrv{n}"
            keys = [f"listenPort={first + n}", f"kvConfigPath={folder}/kvConfig.json", f"configStorePath={folder}/namesrv.properties"]
            if elected:
                keys += ["enableControllerInNamesrv=true", f"controllerStorePath={folder}/controller", f"controllerDLegerSelfId=n{n}"]
                keys += ["controllerDLegerPeers=" + ";".join(f"n{peer}-127.0.0.1:{first + peer}" for peer in members)]
            processes.serve(folder.name, BIN / "mqnamesrv", *settings(*keys))
        for n, letter in enumerate("aaa" if elected else sets):
            folder, port = processes.folder / f"{name}-broker{n}", first + 5 + 5 * n
            keys = [f"listenPort={port}", "brokerIP1=127.0.0.1", f"brokerName=broker-{letter}", f"storePathRootDir={folder}", *broker_keys]
            keys += ["diskSpaceWarningLevelRatio=100", "mappedFileSizeCommitLog=67108864"]
            if elected:
                keys += ["enableControllerMode=true", f"brokerId={n}"]
            address = f"127.0.0.1:{port}"
            self.stores[address], self.keys[address] = folder, keys
            self.start_broker(address)
        self.start_proxy()

    def start_broker(self, address: str) -> None:
        # A log of its own, because that of an earlier start already says that the broker is ready.
        name = self.stores[address].name + (f"-again{next(numbers)}" if address in self.brokers else "")
        self.brokers[address] = self.processes.serve(name, BIN / "mqbroker", "-n", self.namesrv, *settings(*self.keys[address]))

    def start_proxy(self) -> None:
        keys = settings(f"grpcServerPort={self.endpoint.split(':')[1]}", "grpcEnableNamespaces=true")
        self.proxy = self.processes.serve(f"{self.name}-proxy{next(numbers)}", BIN / "mqproxy", "-n", self.namesrv, *keys)


class StockAdmin:
    """The stock mqadmin of 5.5.0, with an account in its conf/tools.yml."""

    def __init__(self, processes: Processes, cluster: Cluster, key: str, secret: str) -> None:
        home = processes.folder / f"stock-admin{next(numbers)}"
        (home / "conf").mkdir(parents=True)
        (home / "conf/tools.yml").write_text(f"accessKey: {key}\nsecretKey: {secret}\n")
        built = HERE.parent / "java/target/5.5.0"
        jvm = ["-XX:TieredStopAtLevel=1", f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", "-cp", f"{built}/classes:{built}/lib/*"]
        self.process = processes.start(home.name, "java", *jvm, "minimq.interop.MqadminLines", pipes=True)
        self.namesrv = cluster.namesrv

    def run(self, line: str, wanted: str = "success", scope: str = "-c DefaultCluster") -> str:
        """Runs a command, by default for the whole cluster. The tool has no exit status, so its output must match `wanted`."""
        print(f"{line} {scope} -n {self.namesrv}", file=self.process.stdin, flush=True)
        printed = "".join(itertools.takewhile(lambda one: one != "END\n", self.process.stdout or []))
        if not re.search(wanted, printed):
            raise CallFailed(f"{line}: {printed}")
        return printed


class Driver:
    def __init__(self, processes: Processes, sdk: str) -> None:
        java = HERE / "java/target"
        jvm = ["-Xmx512m", "-XX:TieredStopAtLevel=1", f"-Duser.home={processes.folder}"]
        commands: dict[str, list[str | Path]] = {
            "java": ["java", *jvm, "-cp", f"{java}/classes:{java}/lib/*", "minimq.sdk.Driver"],
            "python": [*PYTHON, HERE / "python/driver.py"],
            "node": ["node", INSTALLED / "node/driver.mjs"],
            "go": [HERE.parent / "go/target/member"],
            "rust": [EXAMPLES / "member"],
        }
        self.sdk = sdk
        self.process = processes.start(f"driver-{sdk}", *commands[sdk], pipes=True)
        self.waiting: dict[int, Future[Json]] = {}
        self.writing = threading.Lock()
        # Many starts at once would exceed the SDKs' own time limits on a small machine.
        self.starting = threading.Semaphore(2)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        for line in self.process.stdout or []:
            if line.startswith("{"):
                response = json.loads(line)
                self.waiting.pop(response["request"]).set_result(response)
        for future in list(self.waiting.values()):
            future.set_exception(EOFError(f"the {self.sdk} driver has ended"))

    def call(self, call: str, **arguments: object) -> Any:
        number, future = next(numbers), Future[Json]()
        self.waiting[number] = future
        with self.writing:
            print(json.dumps({"request": number, "call": call, **arguments}), file=self.process.stdin, flush=True)
        try:
            response = future.result(LIMIT)
        except TimeoutError:
            raise TimeoutError(f"{call} did not return within {LIMIT} s") from None
        if "error" in response:
            raise CallFailed(f"{call}: {response['error']}")
        return response.get("result")


class Client:
    def __init__(self, driver: Driver, kind: str, topic: str, **options: object) -> None:
        self.driver, self.kind, self.topic, self.name = driver, kind, topic, f"client{next(numbers)}"
        self.received: list[Json] = []
        with driver.starting:
            self.call(kind, **options)

    def call(self, call: str, **arguments: object) -> Any:
        return self.driver.call(call, **{"client": self.name, "topic": self.topic, **arguments})

    def send(self, body: str, **fields: object) -> Json:
        receipt: Json = self.call("send", body=body, **fields)
        return receipt

    def poll(self, seconds: int = 600) -> list[Json]:
        """What has arrived. A simple consumer hides it for `seconds`."""
        try:
            return list(self.call("receive", seconds=seconds) if self.kind == "simple" else self.call("next"))
        except CallFailed as error:
            # RocketMQ fails so until it has the client's settings, for which the Python SDK does not wait.
            if '"settings" is null. NullPointerException' in str(error):
                return []
            raise

    def take(self, seconds: int = 600) -> Json:
        if not self.received:
            self.received = until(f"a message for the {self.kind} client", lambda: self.poll(seconds))
        return self.received.pop(0)

    def finish(self, message: Json, success: bool = True) -> None:
        self.call("ack" if self.kind == "simple" else "answer", handle=message["handle"], success=success)

    def consume(self, count: int) -> list[Json]:
        messages = []
        for _ in range(count):
            messages.append(self.take())
            self.finish(messages[-1])
        return messages
