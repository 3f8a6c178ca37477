"""Measures the longest pause that applications see when a member of a set of three is lost. `run` starts it."""

import argparse
import contextlib
import itertools
import re
import signal
import statistics
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

from balanced import BalancedNodes, Gateway
from clusters import MiniMq, Nats
from machines import CLIENTS, MACHINES, Machines, wait_until
from nodes import SERVER

Cluster = MiniMq | BalancedNodes | Nats
EVENTS = ("sigterm", "slave-crash", "master-crash", "vanish")
SUPERVISOR_SECONDS = 1
AWAY_SECONDS = 20
WARMUP_SECONDS = 3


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


def wait_for_clients(cluster: Cluster) -> None:
    now = time.time()
    journals = [cluster.machines.output(CLIENTS, client) for client in cluster.clients]
    wait_until("all clients work", lambda: all(times(journal, what, now) for journal in journals for what in ("sending", "consuming")))


def one_round(cluster: Cluster, event: str) -> dict[str, Pauses]:
    if event == "vanish" and not isinstance(cluster, Nats):
        cluster.move_master_to_leader()
    victim = cluster.master() % len(MACHINES) + 1 if event == "slave-crash" else cluster.master()
    with contextlib.ExitStack() as stack:
        if isinstance(cluster, BalancedNodes):
            # Only new clients can be steered to a gateway.
            with cluster.steering_clients(victim):
                stack.enter_context(cluster.running_clients())
                wait_for_clients(cluster)
                time.sleep(WARMUP_SECONDS)
        wait_for_clients(cluster)
        return measure(cluster, event, victim)


def measure(cluster: Cluster, event: str, victim: int) -> dict[str, Pauses]:
    machines = cluster.machines
    begun = time.time()
    if event == "vanish":
        with machines.away(victim):
            time.sleep(AWAY_SECONDS)
    else:
        machines.stop(victim, SERVER, signal.SIGTERM if event == "sigterm" else signal.SIGKILL)
        time.sleep(SUPERVISOR_SECONDS)
        machines.start(victim, SERVER)
    time.sleep(max(2, begun + cluster.settling_seconds - time.time()))
    wait_until("a whole set", cluster.is_whole)
    wait_for_clients(cluster)
    return {client: pauses(machines.output(CLIENTS, client), begun) for client in cluster.clients}


def spread(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.1f} s, at most {max(seconds):.1f}"


def start_cluster(machines: Machines, options: argparse.Namespace) -> Cluster:
    if options.gateway:
        return BalancedNodes(machines, options.programs.resolve(), options.gateway)
    cluster = Nats(machines, options.nats) if options.nats else MiniMq(machines, options.programs.resolve())
    cluster.start_clients()
    wait_for_clients(cluster)
    return cluster


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("event", choices=EVENTS)
    parser.add_argument("--programs", type=Path, default="target/release")
    systems = parser.add_mutually_exclusive_group()
    systems.add_argument("--gateway", type=Gateway, choices=Gateway, help="measures nodes behind one address, with all clients at that gateway")
    systems.add_argument("--nats", type=Path, help="measures this nats-server instead")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--keep", type=Path, help="an empty folder, in which the logs stay")
    options = parser.parse_args()
    results = defaultdict(list)
    with tempfile.TemporaryDirectory() as folder:
        machines = Machines(options.keep or Path(folder))
        try:
            cluster = start_cluster(machines, options)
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
