"""Types docs/operate/second-site.md on two sites of three nodes, while RocketMQ's Java clients, which know one name, keep running."""

import argparse
import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from clusters import ROOT
from machines import CLIENTS, Machines, address, wait_until
from nodes import SERVER

GUIDE = (ROOT / "docs/operate/second-site.md").read_text()
NAME = "mq.example.com"
STORE = "minimq-data/broker-a"
JAVA = {"java4": "4.9.8", "java5": "5.5.0"}
TOPICS = ("Orders", "Timers", "Payments", "Prices")
# What the kinds of Sites.java must do. The others are rolled back, or dropped by the filter.
ORDERED = ("order0", "order1")
DELIVERED = (*ORDERED, "timer", "commit", "cheap")
STANDBY = "standby"


class Site(NamedTuple):
    prefix: str
    machines: tuple[int, ...]

    @property
    def first(self) -> int:
        return self.machines[0]

    def hosts(self) -> dict[int, str]:
        return {machine: f"{self.prefix}{number}" for number, machine in enumerate(self.machines, 1)}

    def other(self) -> "Site":
        return B if self == A else A


A, B = Site("mq", (1, 2, 3)), Site("dr", (4, 5, 6))


def block(heading: str, index: int, typed_at: Site) -> list[str]:
    """The guide is written for B. "The same steps in the other direction" have the names of the sites exchanged."""
    section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    script: str = re.findall(r"(?s)```sh\n# On .*?\n(.*?)```", section)[index]
    names = {B.prefix: typed_at.prefix, A.prefix: typed_at.other().prefix}
    return re.sub(r"\b(mq|dr)(?=\d)", lambda found: names[found[0]], script).splitlines()


def now() -> int:
    return time.time_ns() // 1_000_000


def kind(body: str) -> str:
    return body.split("-")[0]


def orders(bodies: Iterable[str]) -> set[str]:
    return {body for body in bodies if kind(body) in ORDERED}


class Sites:
    """Each machine has a home with the key's files, where commands are typed."""

    def __init__(self, machines: Machines, programs: Path) -> None:
        self.machines, self.programs, folder = machines, programs, machines.folder
        self.hosts, self.archive = folder / "hosts", folder / "archive"
        self.point_name_to(A)
        subprocess.run(["mount", "--bind", self.hosts, "/etc/hosts"], check=True)
        self.archive.mkdir()
        # The defaults would let a segment wait for 6 hours, and an open transaction for a minute.
        self.options = f"--set archiveLocation={self.archive} --set archiveDelayMillis=5000 --set transactionCheckInterval=10000"
        self.home(CLIENTS).mkdir()
        self.type(CLIENTS, "minimq node key cluster.key")
        for machine in A.machines + B.machines:
            shutil.copytree(self.home(CLIENTS), self.home(machine))

    def point_name_to(self, site: Site) -> None:
        names = [(machine, host) for one in (A, B) for machine, host in one.hosts().items()] + [(machine, NAME) for machine in site.machines]
        # In place and of the same length, so that no reader finds the file empty.
        self.hosts.touch()
        with self.hosts.open("r+") as file:
            file.write("127.0.0.1 localhost\n" + "".join(f"{address(machine)} {host}\n" for machine, host in names))

    def home(self, machine: int) -> Path:
        return self.machines.folder / f"home-{machine}"

    def shell(self, machine: int, line: str) -> list[str]:
        home = str(self.home(machine))
        return ["env", "-iC", home, f"HOME={home}", f"PATH={self.programs}:{os.environ['PATH']}", "bash", "-c", line]

    def attempt(self, machine: int, line: str) -> subprocess.CompletedProcess[str]:
        command = self.machines.enter(machine) + self.shell(machine, line)
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=150)

    def type(self, machine: int, line: str) -> str:
        result = self.attempt(machine, line)
        assert result.returncode == 0, result
        return result.stdout

    def start(self, machine: int, name: str, line: str) -> None:
        self.machines.output(machine, name).unlink(missing_ok=True)
        self.machines.start(machine, name, *self.shell(machine, f"exec {line.removesuffix('&')}"))

    def wait_for(self, machine: int, name: str, words: str) -> None:
        output, process = self.machines.output(machine, name), self.machines.running[machine, name]
        wait_until(f"{output.name} has {words!r}", lambda: words in output.read_text() or process.poll() is not None)
        assert words in output.read_text(), output.read_text()[-2000:]

    def mqadmin(self, site: Site, line: str) -> str:
        gateways = ";".join(f"{host}:8081" for host in site.hosts().values())
        return f"mqadmin {line} -n '{gateways}' --credentials cluster.admin.yml --tls-ca cluster.ca.pem"

    def admin(self, site: Site, line: str) -> str:
        return self.type(CLIENTS, self.mqadmin(site, line))

    def start_nodes(self, site: Site) -> None:
        [line] = block("Move to the second site", 1, site)
        for machine in site.machines:
            self.start(machine, SERVER, f"{line} {self.options}")
        for machine in site.machines:
            self.wait_for(machine, SERVER, "is ready")

    def follow(self, at: Site) -> None:
        *context, follow = block("Follow", 0, at)
        for line in context:
            self.type(at.first, line)
        self.start(at.first, STANDBY, follow)
        self.wait_for(at.first, STANDBY, "has caught up")

    def follow_as_the_unit(self) -> None:
        home = self.home(B.first)
        shutil.copy(home / "cluster.admin.yml", home / "standby.yml")
        env = dict(re.findall(r"(?m)^(\w+)=(.*)$", (ROOT / "conf/node.env").read_text()))
        [line] = re.findall(r"(?m)^ExecStart=/usr/local/bin/(.*)$", (ROOT / "conf/systemd/minimq-standby.service").read_text())
        line = re.sub(r"\$\{(\w+)\}", lambda found: f"'{env[found[1]]}'", line).replace("/etc/minimq", str(home))
        # The unit's user has no context.
        self.start(B.first, STANDBY, f"env -u HOME {line}")
        self.wait_for(B.first, STANDBY, "has caught up")

    def describe(self, site: Site) -> Any:
        return json.loads(self.type(site.first, f"{block('Follow', 1, site)[0]} -o json"))

    def restore_archive(self, site: Site) -> None:
        [line] = re.findall(r"(?s)```bash\n(mqbroker --restore-archive .*?)```", (ROOT / "docs/reference/recovery.md").read_text())
        self.type(site.first, re.sub(r"s3://\S+", str(self.archive), line))

    def owner_of_archive(self) -> bytes:
        [marker] = self.archive.rglob("owner.id")
        return marker.read_bytes()

    def wait_until_archived(self, bodies: Iterable[str]) -> None:
        def archived() -> set[str]:
            lines = self.attempt(CLIENTS, f"mqadmin archive export {self.archive} -t Orders").stdout.splitlines()
            return {json.loads(line)["body"] for line in lines}

        wait_until("the archive", lambda: orders(bodies) <= archived())

    def stored(self, site: Site, topic: str) -> list[str]:
        return self.admin(site, f"topic consume {topic} --each body").split()

    def is_fenced(self, site: Site) -> bool:
        result = self.attempt(CLIENTS, self.mqadmin(site, "topic produce Probes x"))
        return result.returncode != 0 and "fenced" in result.stderr

    def retire(self, site: Site, offset: int) -> Counter[str]:
        """Stops the nodes and removes their folders. Returns how many messages the application's topics have from this offset on."""
        counts: Counter[str] = Counter()
        for machine in site.machines:
            self.machines.stop(machine, SERVER)
        for machine in site.machines:
            dump = self.type(machine, f"mqadmin storeDump {STORE} --from {offset} -o json")
            counts |= Counter(topic for topic in re.findall(r'"topic": ?"(\w+)"', dump) if topic in TOPICS)
            shutil.rmtree(self.home(machine) / "minimq-data")
        return counts


class Applications:
    """Each sends to all topics, and consumes what both have sent."""

    def __init__(self, sites: Sites) -> None:
        self.sites, self.running = sites, sites.home(CLIENTS) / "running"
        self.running.touch()
        for line in (
            "topic create Orders --queues 2 --retention 30d",
            *(f"topic create {topic} --queues 1" for topic in (*TOPICS[1:], "Probes")),
            "user create shop -p secret-of-shop",
            "user grant shop Pub,Sub 'Topic:*' 'Group:*'",
            f"filter deploy cheap {ROOT}/filtersrv/examples/limit.wat",
            *(f"filter attach cheap -g {name}-Prices -t Prices --param limit=100" for name in JAVA),
        ):
            sites.admin(A, line)
        for name, version in JAVA.items():
            built = ROOT / "tests/interop/java/target" / version
            java = f"java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Duser.home=. -cp '{built}/classes:{built}/lib/*' minimq.interop.Sites"
            sites.start(CLIENTS, name, f"{java} {NAME}:8081 {name} shop:secret-of-shop cluster.ca.pem running")

    def journal(self, name: str, what: str) -> list[tuple[str, int]]:
        text = self.sites.machines.output(CLIENTS, name).read_text()
        assert self.sites.machines.running[CLIENTS, name].poll() is None, text[-2000:]
        return [(body, int(at)) for body, at in re.findall(rf"(?m)^{what} (\S+) (\d+)\n", text)]

    def acked(self) -> dict[str, int]:
        return {body: at for name in JAVA for body, at in self.journal(name, "acked")}

    def due(self, since: int = 0) -> set[str]:
        return {body for body, at in self.acked().items() if at >= since and kind(body) in DELIVERED}

    def missing(self, bodies: set[str]) -> set[str]:
        return bodies - set.intersection(*(set(dict(self.journal(name, "got"))) for name in JAVA))

    def wait_for(self, bodies: set[str]) -> None:
        with contextlib.suppress(TimeoutError):
            wait_until("the messages", lambda: not self.missing(bodies))
        assert not (missing := self.missing(bodies)), f"{len(missing)} messages have not arrived: {sorted(missing)[:20]}"

    def wait_for_traffic(self) -> str:
        """Returns how long the slower one has taken to send, and to consume."""
        begun = now()
        wait_until("sends", lambda: all(sum(at >= begun for _, at in self.journal(name, "acked")) >= 16 for name in JAVA))
        sending = max(min(at for _, at in self.journal(name, "acked") if at >= begun) for name in JAVA)
        self.wait_for({body for body in self.due(begun) if kind(body) in (*ORDERED, "cheap")})
        return f"both send after {(sending - begun) / 1000:.0f} s, and consume after {(now() - begun) / 1000:.0f} s"

    def open_at(self, moment: int) -> Counter[str]:
        """The timers and transactions that were sent before the moment, and reached their topic after it."""
        acked = self.acked()
        return Counter(kind(body) for body, stored in dict(self.journal("java4", "got")).items() if acked.get(body, moment) < moment < stored)

    def check_deliveries(self) -> None:
        for name in JAVA:
            bodies = list(dict(self.journal(name, "got")))
            assert not (unwanted := [body for body in bodies if kind(body) not in DELIVERED]), unwanted
            numbers = defaultdict(list)
            for body in bodies:
                if kind(body) in ORDERED:
                    sender, number = body.rsplit("-", 1)
                    numbers[sender].append(int(number))
            assert all(order == sorted(order) for order in numbers.values()), numbers

    def check_that_each_timer_has_one_delivery(self) -> None:
        """A consumer may get a message again, but that has the same store time."""
        deliveries = Counter(body for body, _ in {entry for name in JAVA for entry in self.journal(name, "got")} if kind(body) == "timer")
        assert not (twice := [body for body, count in deliveries.items() if count > 1]), twice

    def stop_sending(self) -> None:
        self.running.unlink()
        for name in JAVA:
            self.sites.wait_for(CLIENTS, name, "done\n")


def drill(sites: Sites, applications: Applications) -> None:
    sent, begun = orders(applications.acked()), now()
    sites.wait_until_archived(sent)
    owner = sites.owner_of_archive()
    wait_until("the copy", lambda: sites.describe(B)["time"] > begun)
    copy, node, wait, consume = block("Try it", 0, B)
    sites.type(B.first, copy)
    sites.start(B.first, "drill", f"{node.removesuffix('&')} {sites.options}")
    sites.type(B.first, wait)
    assert sent <= set(sites.type(B.first, consume).split())
    sites.machines.stop(B.first, "drill", signal.SIGINT)
    shutil.rmtree(sites.home(B.first) / "drill")
    assert sites.owner_of_archive() == owner and not sites.is_fenced(A)
    print(f"the drill has all {len(sent)} orders, and has left the first site and its archive alone")


def move(sites: Sites, applications: Applications, new: Site) -> None:
    old, owner = new.other(), sites.owner_of_archive()
    for line in block("Follow", 1, new):
        sites.type(new.first, line)
    applications.wait_for_traffic()
    sites.machines.stop(new.first, STANDBY, signal.SIGTERM)
    begun = now()
    [promote] = block("Move to the second site", 0, new)
    [end] = re.findall(r"up to offset (\d+)", sites.type(new.first, promote))
    promoted, sent = now(), applications.due()
    assert sites.is_fenced(old)
    sites.restore_archive(new)
    assert sites.owner_of_archive() != owner
    sites.start_nodes(new)
    sites.point_name_to(new)
    print(f"to {new.prefix}: promoted after {(promoted - begun) / 1000:.0f} s, ready after {(now() - begun) / 1000:.0f} s")
    print(f"  once the name has moved, {applications.wait_for_traffic()}")

    # The old site runs until all its timers and transactions were due.
    applications.wait_for(sent)
    assert not (late := sites.retire(old, int(end))), f"the fenced site has stored {late}"
    carried = applications.open_at(promoted)
    assert carried["timer"] and carried["commit"], carried
    timers = sites.stored(new, "Timers")
    assert len(timers) == len(set(timers))
    applications.check_that_each_timer_has_one_delivery()
    applications.check_deliveries()
    sites.wait_until_archived(applications.acked())
    sites.admin(new, "archive verify")
    print(f"  all {len(sent)} messages have arrived; {carried['timer']} timers and {carried['commit']} transactions were open")


def lose_the_first_site(sites: Sites, applications: Applications) -> None:
    machines = sites.machines
    with contextlib.ExitStack() as outage:
        # The consumers must get further than the copy does.
        with machines.dropping(B.first, [f"to {address(machine)}" for machine in A.machines]):
            applications.wait_for_traffic()
            for machine in A.machines:
                outage.enter_context(machines.away(machine))
        vanished, copy = now(), sites.describe(B)
        machines.stop(B.first, STANDBY, signal.SIGTERM)
        [promote] = block("If the first site is lost", 0, B)
        [catalog] = re.findall(r"--catalog (\w+)", sites.type(B.first, promote))
        [fence] = block("If the first site is lost", 1, B)
        sites.start(B.first, "fence", fence.replace("ID", catalog))
        sites.restore_archive(B)
        sites.start_nodes(B)
        ready = now()

        acked, kept = applications.acked(), set(sites.stored(B, "Orders") + sites.stored(B, "Prices"))
        lost = {body for body in acked if kind(body) in (*ORDERED, "cheap", "dear")} - kept
        assert lost and min(acked[body] for body in lost) >= copy["time"], lost
        # New messages take the offsets of the lost ones before the consumers are back.
        early = [f"cheap-early-{number}" for number in range(len(lost))]
        sites.admin(B, f"topic produce Prices --property price=50 {' '.join(early)}")
        for queue, name in enumerate(ORDERED):
            bodies = [f"{name}-early-{number}" for number in range(len(lost))]
            sites.admin(B, f"topic produce Orders -b broker-a --queue {queue} {' '.join(bodies)}")
            early += bodies
        sites.point_name_to(B)
        print(f"forced: ready after {(ready - vanished) / 1000:.0f} s; {len(lost)} messages are lost, all newer than the copy's time")
        print(f"  once the name has moved, {applications.wait_for_traffic()}")
        applications.stop_sending()
        assert machines.running[B.first, "fence"].poll() is None

    wait_until("the fence", lambda: machines.running[B.first, "fence"].poll() is not None)
    assert machines.running[B.first, "fence"].returncode == 0
    wait_until("a closed site", lambda: sites.is_fenced(A))
    assert not sites.is_fenced(B)
    only_there = sites.retire(A, copy["end"])
    assert only_there["Orders"] + only_there["Prices"] >= len(lost), only_there

    wanted = set(early) | applications.due(since=ready) | (applications.due() - applications.due(since=copy["time"]))
    applications.wait_for(wanted)
    applications.check_deliveries()
    print(f"  all {len(wanted)} other messages have arrived, and the old site is fenced")


def check(sites: Sites) -> None:
    sites.start_nodes(A)
    applications = Applications(sites)
    sites.follow(at=B)
    applications.wait_for_traffic()
    drill(sites, applications)
    move(sites, applications, B)
    sites.follow(at=A)
    move(sites, applications, A)
    sites.follow_as_the_unit()
    lose_the_first_site(sites, applications)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--keep", type=Path, help="a folder, in which the logs stay")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        machines = Machines(Path(folder), A.machines + B.machines)
        try:
            check(Sites(machines, options.programs.resolve()))
        finally:
            machines.stop_all()
            if options.keep:
                machines.copy_outputs(options.keep)


if __name__ == "__main__":
    main()
