"""Runs the shell blocks of docs/operate/scale.md with other ports: one set grows to three, a master is killed, and the first set retires.

Meanwhile the stock Java client, the Java SDK and our client send numbered messages to the page's topic, and a group of each reads all of them.
A group must get every confirmed message, and none before its predecessor. A failover may repeat messages.
"""

import json
import os
import re
import shutil
import signal
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

from harness import BIN, HERE, REPOSITORY, Cluster, Processes, equal, until

TOPIC = "Orders"
# Enough for two messages of each key.
ROUND = 50


class Page:
    """A shell in a folder that looks like a checkout."""

    def __init__(self, processes: Processes) -> None:
        self.processes = processes
        # A broker also listens two ports below its own.
        self.ports = {usual: str(processes.free_ports() + 2) for usual in ("9876", "8081", "10911", "10931", "10951")}
        for name in ("conf", "target"):
            (processes.folder / name).mkdir()
        (processes.folder / "target/release").symlink_to(BIN)
        for file in (REPOSITORY / "conf").glob("*.conf"):
            (processes.folder / "conf" / file.name).write_text(self.with_ports(file.read_text()))
        page = (REPOSITORY / "docs/operate/scale.md").read_text()
        self.blocks: list[str] = re.findall(r"```sh\n(.*?)```", self.with_ports(page), re.DOTALL)
        self.shell = processes.start("page", "setsid", "bash", "-eu", pipes=True)
        self.run("export MINIMQ_DISKSPACEWARNINGLEVELRATIO=100 MINIMQ_DISKSPACECLEANFORCIBLYRATIO=100")

    def with_ports(self, text: str) -> str:
        return re.sub(r"\d+", lambda number: self.ports.get(number[0], number[0]), text)

    def run(self, block: str) -> None:
        print(f"{{\n{block}\n}} >&2 </dev/null\necho done", file=self.shell.stdin, flush=True)
        assert self.shell.stdout and self.shell.stdout.readline() == "done\n", f"this has failed:\n{block}\n{self.processes.log('page')[-3000:]}"


class Load:
    """A program that sends and consumes; bench/src/ordered.rs describes it."""

    def __init__(self, processes: Processes, name: str, *command: str | Path) -> None:
        self.name = name
        self.process = processes.start(name, *command, TOPIC, pipes=True)
        # By key, the number of messages.
        self.sent, self.got = Counter[str](), Counter[str]()
        self.early: list[str] = []
        self.repeats = 0
        self.longest_pause = 0.0
        self.is_done = False
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        last_send = None
        for line in self.process.stdout or []:
            match line.split():
                case ["sent", key, _]:
                    self.sent[key] += 1
                    now = time.monotonic()
                    self.longest_pause, last_send = max(self.longest_pause, now - (last_send or now)), now
                case ["got", key, number] if int(number) < self.got[key]:
                    self.repeats += 1
                case ["got", key, number]:
                    if int(number) > self.got[key]:
                        self.early.append(f"{key}: {number} before {self.got[key]}")
                    self.got[key] = int(number) + 1
                case ["done"]:
                    self.is_done = True

    def wait_for_sends(self) -> None:
        wanted = self.sent.total() + ROUND
        until(f"{self.name} sends", lambda: self.sent.total() >= wanted or self.process.poll() is not None)
        assert self.process.poll() is None, f"{self.name} has ended"


def start_loads(processes: Processes, cluster: Cluster) -> list[Load]:
    cluster.group("sdk", fifo=True)
    built = HERE / "java/target"
    java = [
        "java",
        "-Xmx256m",
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        f"-Duser.home={processes.folder}",
        "-cp",
        f"{built}/classes:{built}/lib/*",
    ]
    return [
        Load(processes, "stock", *java, "minimq.sdk.Ordered", "stock", cluster.namesrv),
        Load(processes, "sdk", *java, "minimq.sdk.Ordered", "sdk", cluster.endpoint),
        Load(processes, "rust", BIN / "minimq-bench", "ordered", cluster.namesrv),
    ]


def sets_with_messages(cluster: Cluster) -> list[str]:
    return [one["broker"] for one in json.loads(cluster.admin("topic", "describe", TOPIC, "--json"))["sets"] if one["messages"] > 0]


def fail_over(page: Page, cluster: Cluster) -> None:
    def state() -> str:
        return cluster.admin("getSyncStateSet", "-b", "broker-b")

    def master_port() -> int | None:
        found = re.search(r"MasterAddr\s+\S+:(\d+)", state())
        return int(found[1]) if found else None

    until("three brokers in sync", lambda: len(re.findall(r"^InSyncReplica.*alive=true", state(), re.MULTILINE)) == 3, tolerate=True)
    old = until("a master", master_port, tolerate=True)
    pids = (page.processes.folder / "broker-b.pids").read_text().split()
    os.kill(int(pids[(old - int(page.ports["10931"])) // 5]), signal.SIGKILL)
    until("another master", lambda: master_port() not in (old, None), tolerate=True)


def prove(page: Page) -> None:
    start, add, retire, stop = page.blocks
    equal([add.count("mqadmin"), retire.count("mqadmin")], [1, 2])
    cluster = Cluster(f"127.0.0.1:{page.ports['9876']}", f"127.0.0.1:{page.ports['8081']}")
    page.run(start)
    loads = start_loads(page.processes, cluster)

    def flows_at(*sets: str) -> None:
        for load in loads:
            load.wait_for_sends()
        equal(sets_with_messages(cluster), list(sets))

    flows_at("broker-a")
    until("all groups consume", lambda: all(load.got for load in loads))
    page.run(add)
    flows_at("broker-a", "broker-b", "broker-c")
    # The stock clients may not have found the new master when the drain begins, and their group then has lag.
    fail_over(page, cluster)
    loads[-1].wait_for_sends()
    page.run(retire)
    page.run(stop)
    flows_at("broker-b", "broker-c")

    for load in loads:
        assert load.process.stdin
        load.process.stdin.close()
    until("the last sends", lambda: all(load.is_done for load in loads))
    sent = sum((load.sent for load in loads), Counter[str]())
    until("all groups have all messages", lambda: all(load.got == sent for load in loads))
    for load in loads:
        print(f"{load.name}: {load.sent.total()} sent, longest pause {load.longest_pause:.0f} s; {load.got.total()} consumed, {load.repeats} again")
        equal(load.early, [])


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Other scripts may run at the same time.
    processes = Processes(Path(tempfile.mkdtemp(prefix="scaling-")), first_port=24000)
    print(f"after a failure, the logs stay in {processes.folder}", flush=True)
    start = time.monotonic()
    page = Page(processes)
    try:
        prove(page)
    finally:
        os.killpg(page.shell.pid, signal.SIGKILL)
        processes.stop()
    shutil.rmtree(processes.folder)
    print(f"nothing is lost or out of order; passed in {time.monotonic() - start:.0f} s")


if __name__ == "__main__":
    main()
