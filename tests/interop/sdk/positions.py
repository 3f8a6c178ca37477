"""A table of tests: exactly which messages does an application get? Its rows are kinds of consumers, and its columns are events.

Each cell has a new group, which starts at the end. In each queue of its topics, the first message has expired, and an old one is left.
A message's body is its name, topic, set and queue, such as `old orders a 1`.
"""

import argparse
import json
import os
import re
import shutil
import signal
import tempfile
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from harness import CallFailed, Driver, Ours, Processes, numbers, until

# The driver, and its kind of consumer.
ROWS = {
    "push": ("rust", "push"),
    "poll": ("rust", "poll"),
    "receive": ("rust", "receive"),
    "java-push": ("java", "push"),
    "java-poll": ("java", "poll"),
    "go": ("go", "push"),
    "sdk": ("java", "sdk"),
}
HOUR_MS = 3_600_000


@dataclass(frozen=True)
class Queue:
    topic: str
    broker_set: str
    number: int

    def body(self, name: str) -> str:
        return f"{name} {self.topic} {self.broker_set} {self.number}"


@dataclass
class Member:
    driver: Driver
    name: str
    last_words: list[str] | None = None

    def got(self) -> list[str]:
        return list(self.driver.call("got", client=self.name)) if self.last_words is None else self.last_words

    def leave(self) -> None:
        self.driver.call("leave", client=self.name)

    def kill(self) -> None:
        """Ends the driver, so the member needs one of its own."""
        self.last_words = self.got()
        self.driver.process.kill()
        self.driver.process.wait()


class Cell:
    """A group with its topics and members, and what they must get."""

    def __init__(self, row: str, column: str, cluster: Ours, sets: str, driver: Driver) -> None:
        self.row, self.group, self.cluster, self.sets, self.driver = row, f"{column}_{row}", cluster, sets, driver
        self.queues: list[Queue] = []
        self.members: list[Member] = []
        # How often each body must come, and how often it may come beyond that.
        self.wanted, self.spare = Counter[str](), Counter[str]()
        self.failure: str | None = None
        # Without the waits for the other cells of its column.
        self.seconds = 0.0

    def topic(self, name: str) -> str:
        return f"{self.group}_{name}"

    def create(self, topic: str) -> list[Queue]:
        queues = [Queue(topic, letter, number) for letter in self.sets for number in range(2)]
        self.queues += queues
        self.cluster.topic(self.topic(topic), queues=2)
        until("a route to all sets", lambda: self.cluster.admin("topicRoute", "-t", self.topic(topic)).count("readQueueNums") == len(self.sets))
        self.send("expired", queues, times=0)
        self.cluster.admin("topic", "purge", self.topic(topic), "--yes")
        self.send("old", queues, times=0)
        return queues

    def send(self, name: str, queues: Iterable[Queue], times: int = 1, tag: str = "Paid") -> list[str]:
        """Sends a message to each queue, which the group must get so many times."""
        bodies = []
        for queue in queues:
            bodies.append(queue.body(name))
            place = ["-b", f"broker-{queue.broker_set}", "--queue", str(queue.number)]
            self.cluster.admin("topic", "produce", self.topic(queue.topic), bodies[-1], "--tags", tag, *place)
            self.wanted[bodies[-1]] = times
        return bodies

    def join(self, *topics: str, driver: Driver | None = None, commit_ms: int = 1000, tags: str = "*") -> Member:
        member = Member(driver or self.driver, f"member{next(numbers)}")
        place = {"namesrv": self.cluster.namesrv, "endpoint": self.cluster.endpoint, "topics": [self.topic(one) for one in topics]}

        def start() -> bool:
            with member.driver.starting:
                member.driver.call("join", client=member.name, kind=ROWS[self.row][1], group=self.group, commit_ms=commit_ms, tags=tags, **place)
            return True

        # On a busy machine, the SDK's first calls can spend their 3 s on loading code.
        until("a member starts", start, tolerate=self.row == "sdk")
        self.members.append(member)
        return member

    def got(self) -> Counter[str]:
        return Counter(body for member in self.members for body in member.got())

    def send_until(self, name: str, queues: list[Queue], enough: Callable[[Iterable[bool]], bool]) -> list[list[str]]:
        """Sends rounds of messages until `any` or `all` of the queues have delivered one. Returns the bodies of each queue."""
        rounds: list[list[str]] = []
        due = 0.0

        def have_come() -> bool:
            nonlocal due
            got = self.got()
            if rounds and enough(any(got[body] for body in bodies) for bodies in zip(*rounds, strict=True)):
                return True
            if time.monotonic() >= due:
                rounds.append(self.send(f"{name}{len(rounds)}", queues))
                due = time.monotonic() + len(rounds)
            return False

        until(f"a message named {name}", have_come)
        return [list(bodies) for bodies in zip(*rounds, strict=True)]

    def begin(self, queues: list[Queue]) -> list[str]:
        """Waits until the group has got a message from one of the queues. From then on, it must get all that is sent to their topic.

        The group starts at some moment between these probes, so it may miss those before the first that it has got from their queue.
        """
        probes = self.send_until("probe", queues, any)
        got = self.got()
        for bodies in probes:
            for body in bodies:
                if got[body]:
                    break
                self.wanted[body], self.spare[body] = 0, 1
        return [body for bodies in probes for body in bodies]

    def start(self, tags: str = "*") -> list[str]:
        """Starts the group on the topic `orders`. Returns the probes."""
        queues = self.create("orders")
        self.join("orders", tags=tags)
        return self.begin(queues[:1])

    def wait_for_wanted(self) -> None:
        until("all messages so far", lambda: self.got() >= self.wanted)

    def wait_for_commits(self, queues: list[Queue]) -> None:
        def are_at_the_end() -> bool:
            progress = json.loads(self.cluster.admin("group", "describe", self.group, "--json"))["progress"] or {"queues": []}
            ended = {(one["topic"], one["broker"], one["queueId"]) for one in progress["queues"] if one["consumerOffset"] == one["brokerOffset"]}
            return all((self.topic(queue.topic), f"broker-{queue.broker_set}", queue.number) in ended for queue in queues)

        until("commits at the end of each queue", are_at_the_end, tolerate=True, pause=1)

    def consume(self, name: str, queues: list[Queue]) -> None:
        """Sends a message to each queue, and waits until the group has committed it."""
        self.send(name, queues)
        self.wait_for_wanted()
        self.wait_for_commits(queues)

    def finish(self) -> None:
        """A group that has committed a last message in each queue will get nothing more."""
        self.send_until("last", self.queues, all)
        self.wait_for_commits(self.queues)
        assert not self.differences(), "the group has got other messages than it should"

    def differences(self) -> str:
        got = self.got()
        kinds = {"missing": self.wanted - got, "surplus": got - self.wanted - self.spare}
        return "".join(f"\n    {kind}: {', '.join(sorted(bodies.elements()))}" for kind, bodies in kinds.items() if bodies)

    def attempt(self, step: Callable[["Cell"], object]) -> None:
        if self.failure:
            return
        start = time.monotonic()
        try:
            step(self)
        except Exception as error:
            self.failure = repr(error)
            # The member's driver may have ended.
            with suppress(Exception):
                self.failure += self.differences()
        self.seconds += time.monotonic() - start

    def result(self) -> str:
        return "FAILED" if self.failure else f"ok {self.seconds:3.0f} s"


@dataclass
class Column:
    cluster: Ours
    cells: list[Cell]

    def each(self, step: Callable[[Cell], object]) -> None:
        """Takes the step in all cells that have not failed, side by side."""
        with ThreadPoolExecutor(len(self.cells)) as threads:
            list(threads.map(lambda cell: cell.attempt(step), self.cells))


def first_start(column: Column) -> None:
    def step(c: Cell) -> None:
        c.start()
        c.send("new", c.queues)

    column.each(step)


def restart(column: Column) -> None:
    """The first member is killed before its first commit. One queue has given it a message, and the other has been quiet."""

    def step(c: Cell) -> None:
        queues = c.create("orders")
        first = c.join("orders", driver=Driver(c.cluster.processes, c.driver.sdk), commit_ms=HOUR_MS)
        probes = c.begin(queues[:1])
        first.kill()
        # What the first member has got is not committed, so it may come again.
        c.spare.update(set(probes) & set(first.got()))
        c.send("away", queues)
        c.join("orders")

    column.each(step)


def rolling(column: Column) -> None:
    """A release adds a topic. In pull mode, half of its queues wait for the old member: with two sets, all queues of one set."""

    def step(c: Cell) -> None:
        c.start()
        c.consume("before", c.queues)
        added = c.create("refunds")
        c.join("orders", "refunds")
        c.begin(added)
        c.send("during", added)
        c.members[0].leave()

    column.each(step)


def adds_tag(column: Column) -> None:
    """A release adds a tag. Each queue gets a message with it, and then others that would take the old member past it."""

    def step(c: Cell) -> None:
        c.start(tags="Paid")
        c.consume("before", c.queues)
        c.join("orders", tags="Paid || Refunded")
        until("the broker knows both filters", lambda: c.group in c.cluster.admin("mixedSubscriptions"), pause=1)
        c.send("refund", c.queues, tag="Refunded")
        c.send_until("during", c.queues, any)
        c.members[0].leave()

    column.each(step)


def seek_back(column: Column) -> None:
    def step(c: Cell) -> None:
        probes = c.start()
        c.consume("before", c.queues)
        c.cluster.admin("group", "seek", c.group, "-t", c.topic("orders"), "--to", "start", "--yes")
        c.wanted.update([*probes, *(queue.body(name) for name in ("old", "before") for queue in c.queues)])
        # A message that is sent before the consumer has moved would rightly come twice.
        c.wait_for_wanted()

    column.each(step)


def seek_ahead(column: Column) -> None:
    """A pause gives the running group something to skip."""

    def step(c: Cell) -> None:
        c.start()
        c.consume("before", c.queues)
        c.cluster.admin("group", "pause", c.group)
        c.send("skipped", c.queues, times=0)
        c.cluster.admin("group", "seek", c.group, "-t", c.topic("orders"), "--to", "end", "--yes")
        c.cluster.admin("group", "resume", c.group)

    column.each(step)


def wait_for_replicas(cluster: Ours) -> None:
    def in_sync() -> int:
        return len(re.findall(r"(?m)^InSyncReplica.*alive=true", cluster.admin("getSyncStateSet", "-b", "broker-a")))

    until("three replicas in sync", lambda: in_sync() == 3, tolerate=True)


def wait_for_sends(cluster: Ours) -> None:
    """A send that is repeated may be stored twice, so this tries a topic that no group reads."""
    until("the master takes messages", lambda: cluster.admin("topic", "produce", "Witness", "ready"), tolerate=True)


def failover(column: Column) -> None:
    cluster = column.cluster

    def master() -> str | None:
        found = re.search(r'\b0"?: ?"(127[0-9.:]+)"', cluster.admin("topicRoute", "-t", "Witness"))
        return found[1] if found else None

    def before(c: Cell) -> None:
        c.start()
        c.consume("committed", c.queues)

    def just_before(c: Cell) -> None:
        # These sends are confirmed only when the slaves have the earlier commits. Their own commits may be lost with the master.
        c.spare.update(c.send("recent", c.queues))

    wait_for_replicas(cluster)
    cluster.topic("Witness")
    column.each(before)
    wait_for_replicas(cluster)
    old = until("a master", master, tolerate=True)
    column.each(just_before)
    cluster.brokers[old].kill()
    until("another master", lambda: master() not in (old, None), tolerate=True)
    wait_for_sends(cluster)
    column.each(lambda c: c.send("after", c.queues))


def replace_stores(cluster: Ours, backup: str) -> None:
    """The steps of docs/operate/back-up.md for separate roles."""
    for broker in cluster.brokers.values():
        broker.kill()
    for address, broker in cluster.brokers.items():
        broker.wait()
        shutil.rmtree(cluster.stores[address])
    master, *slaves = cluster.brokers
    cluster.admin("restore", backup, str(cluster.stores[master]))
    cluster.start_broker(master)
    if slaves:
        until("a forced election", lambda: cluster.admin("broker", "elect", master, "--force", "--yes"), tolerate=True)
        for slave in slaves:
            cluster.start_broker(slave)
        wait_for_replicas(cluster)
    wait_for_sends(cluster)


def restore(column: Column) -> None:
    """Each queue loses three messages that the group has committed. One queue then grows beyond its old end, and the other stays below it."""
    cluster = column.cluster
    backup = str(cluster.processes.folder / f"{cluster.name}-backup")
    drivers = {cell.driver.process for cell in column.cells}

    def before(c: Cell) -> None:
        c.start()
        c.consume("kept", c.queues)

    def lost(c: Cell) -> None:
        c.send("lost0", c.queues)
        c.send("lost1", c.queues)
        c.consume("lost2", c.queues)

    def after(c: Cell) -> None:
        c.send("new0", c.queues)
        for n in range(1, 5):
            c.send(f"new{n}", c.queues[:1])

    if len(cluster.brokers) > 1:
        wait_for_replicas(cluster)
    cluster.topic("Witness")
    column.each(before)
    cluster.admin("backup", backup)
    column.each(lost)
    # Otherwise chance would decide whether a consumer returns before or after the new messages.
    for driver in drivers:
        driver.send_signal(signal.SIGSTOP)
    try:
        replace_stores(cluster, backup)
        column.each(after)
    finally:
        for driver in drivers:
            driver.send_signal(signal.SIGCONT)
    column.each(Cell.wait_for_wanted)


# The events, and the cluster in which they happen.
COLUMNS: dict[str, tuple[Callable[[Column], None], str]] = {
    "first-start": (first_start, "one-set"),
    "restart": (restart, "one-set"),
    "rolling": (rolling, "one-set"),
    "rolling-sets": (rolling, "two-sets"),
    "adds-tag": (adds_tag, "one-set"),
    "seek-back": (seek_back, "one-set"),
    "seek-ahead": (seek_ahead, "one-set"),
    "failover": (failover, "elected"),
    "restore": (restore, "restored"),
    "restore-elect": (restore, "restored-elected"),
}


def plan(processes: Processes, rows: list[str], columns: list[str]) -> dict[str, Column]:
    @cache
    def cluster(name: str, sets: str) -> Ours:
        return Ours(processes, name, elected=name.endswith("elected"), sets=sets)

    @cache
    def driver(language: str, owner: str | None) -> Driver:
        return Driver(processes, language)

    table = {}
    for column in columns:
        event, place = COLUMNS[column]
        sets = "ab" if place == "two-sets" else "a"
        # A restore freezes its drivers, so it cannot share them.
        owner = column if event is restore else None
        cells = [Cell(row, column, cluster(place, sets), sets, driver(ROWS[row][0], owner)) for row in rows]
        table[column] = Column(cluster(place, sets), cells)
    return table


def run(name: str, column: Column) -> None:
    try:
        COLUMNS[name][0](column)
    except (CallFailed, TimeoutError, AssertionError) as error:
        for cell in column.cells:
            cell.failure = cell.failure or repr(error)
    column.each(Cell.finish)
    print("".join(f"FAILED {cell.row} {name}: {cell.failure}\n" for cell in column.cells if cell.failure), end="", flush=True)


def show(rows: list[str], table: dict[str, Column]) -> None:
    lines = [["", *table]]
    lines += [[row, *(column.cells[n].result() for column in table.values())] for n, row in enumerate(rows)]
    for line in lines:
        print("".join(f"{word:15}" for word in line).rstrip())


def main() -> int:
    parser = argparse.ArgumentParser(prog="positions.sh", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"rows ({', '.join(ROWS)}) and columns ({', '.join(COLUMNS)}); all by default")
    names = parser.parse_args().names
    if unknown := [name for name in names if name not in ROWS and name not in COLUMNS]:
        parser.error(f"no such row or column: {', '.join(unknown)}")
    rows = [row for row in ROWS if row in names] or list(ROWS)
    columns = [column for column in COLUMNS if column in names] or list(COLUMNS)

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Other scripts may run at the same time.
    processes = Processes(Path(tempfile.mkdtemp(prefix="positions-")), first_port=25000)
    try:
        table = plan(processes, rows, columns)
        list(ThreadPoolExecutor(len(table)).map(run, table, table.values()))
        show(rows, table)
        results = [cell.failure is None for column in table.values() for cell in column.cells]
    except (Exception, KeyboardInterrupt):
        traceback.print_exc()
        results = [False]
    processes.stop()
    if all(results):
        shutil.rmtree(processes.folder)
    else:
        print(f"the logs of servers and clients are in {processes.folder}")
    print(f"{results.count(True)} passed, {results.count(False)} failed", flush=True)
    return 0 if all(results) else 1


if __name__ == "__main__":
    os._exit(main())  # After an interrupt, cells are still waiting for servers that are gone.
