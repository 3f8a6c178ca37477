"""Our client and the Java SDK send numbered messages to three brokers with an elected master.

In each round, answers are lost and connections are cut, first at the brokers and then at the proxy. Then the master fails under load. In the end
the topic with dedup.window must have each message once. A control topic without the attribute must have doubles from both clients.
"""

import argparse
import queue
import re
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path
from typing import cast

from harness import BIN, HERE, LIMIT, Ours, Processes, numbers, until
from relay import HOST, Relay

ONCE, CONTROL = "Once", "Control"
IN_FLIGHT = 400
# Enough to be the answers to many sends.
LOST_BYTES = 8000


class Sender:
    """A program that sends the messages up to each number that it reads; bench/src/numbered.rs describes it."""

    def __init__(self, processes: Processes, name: str, control_every: int, *command: str | Path) -> None:
        self.name, self.sent = name, 0
        self.process = processes.start(name, *command, ONCE, CONTROL, str(control_every), str(IN_FLIGHT), pipes=True)
        self.lines = queue.Queue[str]()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        for line in self.process.stdout or []:
            self.lines.put(line.strip())
        self.lines.put("ended")

    def send(self, count: int) -> None:
        self.sent += count
        print(self.sent, file=self.process.stdin, flush=True)

    def wait(self, word: str) -> None:
        while (line := self.lines.get(timeout=LIMIT)) != word:
            assert line != "ended", f"a send of {self.name} has failed"


class Proof:
    def __init__(self, processes: Processes, control_every: int) -> None:
        self.processes = processes
        keys = [f"brokerIP1={HOST}", "brokerIP2=127.0.0.1", "brokerHeartbeatInterval=200"]
        self.cluster = Ours(processes, "dedup", *keys, elected=True)
        self.broker_relays = [Relay(int(address.split(":")[1])) for address in self.cluster.brokers]
        self.proxy_relay = Relay(int(self.cluster.endpoint.split(":")[1]))
        self.wait_until_in_sync()
        for topic in (ONCE, CONTROL):
            self.cluster.topic(topic, queues=4)
        self.cluster.admin("updateTopic", "--patch", "-c", "DefaultCluster", "-t", ONCE, "-a", "+dedup.window=3600")
        built = HERE / "java/target"
        jvm = ["-Xmx512m", "-XX:+UseSerialGC", f"-Duser.home={processes.folder}", "-Drocketmq.log.level=OFF", "-cp", f"{built}/classes:{built}/lib/*"]
        self.java = Sender(processes, "java", control_every, "java", *jvm, "minimq.sdk.Numbered", f"{HOST}:{self.proxy_relay.port}")
        self.rust = Sender(processes, "rust", control_every, BIN / "minimq-bench", "numbered", self.cluster.namesrv)
        # The slower one comes first, so that both are busy at a failover.
        self.senders = [self.java, self.rust]

    def wait_until_in_sync(self) -> None:
        def count() -> int:
            return len(re.findall(r"^InSyncReplica.*alive=true", self.cluster.admin("getSyncStateSet", "-b", "broker-a"), re.MULTILINE))

        until("three brokers in sync", lambda: count() == 3, tolerate=True)

    def master(self) -> str | None:
        found = re.search(rf'\D0"?: ?"{HOST}:(\d+)"', self.cluster.admin("topicRoute", "-t", ONCE))
        return f"127.0.0.1:{found[1]}" if found else None

    def cut(self, sender: Sender, relays: list[Relay]) -> None:
        # Only connections that are open can be muted.
        sender.send(1)
        sender.wait("done")
        for relay in relays:
            relay.mute()
        sender.send(IN_FLIGHT - 1)
        until("lost answers", lambda: sum(relay.lost_bytes for relay in relays) > LOST_BYTES)
        for relay in relays:
            relay.cut()
        sender.wait("done")

    def fail_over(self, up_to: int, how: signal.Signals) -> None:
        self.wait_until_in_sync()
        old = until("a master", self.master, tolerate=True)
        for sender in self.senders:
            sender.send(up_to - sender.sent)
            sender.wait("busy")
        process = self.cluster.brokers[old]
        process.send_signal(how)
        process.wait(LIMIT)
        until("another master", lambda: self.master() not in (old, None), tolerate=True)
        self.cluster.brokers[old] = self.processes.serve(f"restarted-broker{next(numbers)}", *cast(list[str], process.args))
        for sender in self.senders:
            sender.wait("done")

    def count(self, topic: str, every: int) -> dict[str, int]:
        """Checks that no message is lost, and returns the number of doubles of each sender."""
        command: list[str | Path] = [BIN / "mqadmin", "topic", "consume", topic, "--each", "body", "-n", self.cluster.namesrv]
        stored = Counter(subprocess.run(command, capture_output=True, text=True, check=True, timeout=LIMIT).stdout.splitlines())
        doubles = {}
        for sender in self.senders:
            counts = [stored.pop(f"{sender.name} {number}", 0) for number in range(0, sender.sent, every)]
            lost = counts.count(0)
            doubles[sender.name] = sum(counts) - len(counts) + lost
            print(f"{topic}, {sender.name}: {len(counts)} sent, {sum(counts)} stored, {lost} lost, {doubles[sender.name]} doubles", flush=True)
            assert lost == 0, "confirmed messages are lost"
        assert not stored, f"nobody has sent {stored.most_common(3)}"
        return doubles


def main() -> None:
    parser = argparse.ArgumentParser("dedup.sh", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--messages", type=int, default=6000, help="of each client")
    parser.add_argument("--failovers", type=int, default=2, help="one in each round")
    parser.add_argument("--kill-every", type=int, default=2, help="one in so many masters gets SIGKILL; the others get SIGTERM, and hand over")
    parser.add_argument("--control-every", type=int, default=1, help="one in so many messages also goes to the control topic")
    options = parser.parse_args()
    if min(vars(options).values()) < 1 or options.messages < 3 * IN_FLIGHT * options.failovers:
        parser.error(f"all numbers must be positive, and each failover needs {3 * IN_FLIGHT} messages")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    processes = Processes(Path(tempfile.mkdtemp(prefix="dedup-")))
    print(f"after a failure, the logs stay in {processes.folder}", flush=True)
    start = time.monotonic()
    try:
        proof = Proof(processes, options.control_every)
        for done in range(options.failovers):
            for sender in proof.senders:
                proof.cut(sender, proof.broker_relays)
            proof.cut(proof.java, [proof.proxy_relay])
            how = signal.SIGKILL if done % options.kill_every == 0 else signal.SIGTERM
            proof.fail_over(options.messages * (done + 1) // options.failovers, how)
            print(f"failover {done + 1} ({how.name}): {proof.java.sent} messages of each client after {time.monotonic() - start:.0f} s", flush=True)
        proof.wait_until_in_sync()
        once, control = proof.count(ONCE, 1), proof.count(CONTROL, options.control_every)
    finally:
        processes.stop()
    assert not any(once.values()), "the topic with dedup.window has doubles"
    assert all(control.values()), "the faults have made a client repeat nothing, so the run proves nothing"
    shutil.rmtree(processes.folder)
    print(f"passed in {time.monotonic() - start:.0f} s")


if __name__ == "__main__":
    main()
