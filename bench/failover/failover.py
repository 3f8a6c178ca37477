"""Measures the longest pause that applications see when a member of a set of three is lost. `run` starts it."""

import argparse
import itertools
import re
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from clusters import MiniMq, Nats
from machines import CLIENTS, MACHINES, Machines, wait_until

EVENTS = ("sigterm", "slave-crash", "master-crash", "vanish")
SUPERVISOR_SECONDS = 1
AWAY_SECONDS = 20


@dataclass
class Pauses:
    sends: float
    consumer: float
    failed_sends: int


def times(journal: Path, what: str, since: float) -> list[float]:
    seconds = (int(ms) / 1000 for ms in re.findall(rf"(?m)^{what} \d+ (\d+)$", journal.read_text()))
    return sorted(second for second in seconds if second > since)


def pauses(journal: Path, since: float) -> Pauses:
    def longest(what: str) -> float:
        return max(after - before for before, after in itertools.pairwise([since, *times(journal, what, since)]))

    return Pauses(longest("sending"), longest("consuming"), len(times(journal, "failed", since)))


def wait_for_clients(cluster: MiniMq | Nats) -> None:
    now = time.time()
    journals = [cluster.machines.output(CLIENTS, client) for client in cluster.clients]
    wait_until("all clients work", lambda: all(times(journal, what, now) for journal in journals for what in ("sending", "consuming")))


def one_round(cluster: MiniMq | Nats, event: str) -> dict[str, Pauses]:
    machines = cluster.machines
    if event == "vanish" and isinstance(cluster, MiniMq):
        cluster.move_master_to_leader()
    wait_for_clients(cluster)
    victim = cluster.master() % len(MACHINES) + 1 if event == "slave-crash" else cluster.master()
    begun = time.time()
    if event == "vanish":
        with machines.away(victim):
            time.sleep(AWAY_SECONDS)
    else:
        machines.stop(victim, "broker", signal.SIGTERM if event == "sigterm" else signal.SIGKILL)
        time.sleep(SUPERVISOR_SECONDS)
        machines.start(victim, "broker")
    time.sleep(max(2, begun + cluster.settling_seconds - time.time()))
    wait_until("a whole set", cluster.is_whole)
    wait_for_clients(cluster)
    return {client: pauses(machines.output(CLIENTS, client), begun) for client in cluster.clients}


def spread(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.1f} s, at most {max(seconds):.1f}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("event", choices=EVENTS)
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--nats", type=Path, help="measures this nats-server instead")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--keep", type=Path, help="an empty folder, in which the logs stay")
    options = parser.parse_args()
    results = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        machines = Machines(options.keep or Path(folder))
        try:
            cluster = (
                Nats(machines, options.nats) if options.nats else MiniMq(machines, options.programs.resolve(), has_balancer=options.event == "vanish")
            )
            cluster.start_clients()
            wait_for_clients(cluster)
            for _ in range(options.rounds):
                for client, measured in one_round(cluster, options.event).items():
                    results[client].append(measured)
        finally:
            machines.stop_all()
    for client, rounds in results.items():
        sends, consumer = spread([one.sends for one in rounds]), spread([one.consumer for one in rounds])
        print(f"| {options.event} | {client} | {sends} | {consumer} | {sum(one.failed_sends for one in rounds)} |")


if __name__ == "__main__":
    main()
