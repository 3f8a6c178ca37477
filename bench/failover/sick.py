"""Measures what a sick machine costs three nodes under load. `run sick` starts it. Each round has a new cluster, and prints a table row."""

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from disks import HUNG_MS
from load import Load
from machines import MACHINES, Machines, address, wait_until
from nodes import SERVER, Cluster, Nodes, SyncingNats

SLOW_MS = 100
STALL_SECONDS = 2
WARMUP_SECONDS = 1
# A rate is the mean over this time.
RATE_SECONDS = 3
RECOVERED_SHARE = 0.8
# A fault may take a moment to stop the sends, so they are watched for at least this long.
MIN_WATCH_SECONDS = 6
# Sends flow if they have had no longer pause for RATE_SECONDS.
FLOWING_PAUSE_SECONDS = 1
RESTART_SECONDS = 5


@dataclass
class Round:
    cluster: Cluster
    load: Load
    # How long the effect of a fault is watched.
    seconds: float
    master: int
    healthy_rate: float

    @property
    def slaves(self) -> list[int]:
        return [machine for machine in MACHINES if machine != self.master]

    def longest_pause(self) -> str:
        """Watches from now until sends flow."""
        begun = time.monotonic()
        time.sleep(MIN_WATCH_SECONDS)
        while max(self.load.pauses(time.monotonic() - RATE_SECONDS)) > FLOWING_PAUSE_SECONDS and time.monotonic() < begun + self.seconds:
            time.sleep(0.5)
        *ended, lasting = self.load.pauses(begun)
        if lasting > FLOWING_PAUSE_SECONDS:
            return f"no sends for the last {lasting:.0f} of {time.monotonic() - begun:.0f} s"
        return f"pause of {max(ended, default=lasting):.1f} s, then {self.share()}"

    def share(self) -> str:
        now = time.monotonic()
        return f"{self.load.rate(now - RATE_SECONDS, now) / self.healthy_rate:.0%} of the rate"

    def recovery(self) -> str:
        """Watches from now for the whole time. The rate has recovered at the start of the first period in which it has its share."""
        begun = time.monotonic()
        time.sleep(self.seconds)
        for start in (half / 2 for half in range(int(2 * (self.seconds - RATE_SECONDS)) + 1)):
            if self.load.rate(begun + start, begun + start + RATE_SECONDS) >= RECOVERED_SHARE * self.healthy_rate:
                return f"{RECOVERED_SHARE:.0%} from {start:.1f} s on; after {self.seconds:.0f} s, {self.share()}"
        return f"never {RECOVERED_SHARE:.0%}; after {self.seconds:.0f} s, {self.share()}"

    def changes(self, disturb: Callable[[], object]) -> str:
        assert isinstance(self.cluster, Nodes)
        before = self.cluster.epochs()
        disturb()
        after = self.cluster.epochs()
        return f"changes: {after.master - before.master} of the master, {after.in_sync_set - before.in_sync_set} of the in-sync set; {self.share()}"


def hung_master(round: Round) -> str:
    round.cluster.disks[round.master].delay_syncs(HUNG_MS)
    return round.longest_pause()


def frozen_master(round: Round) -> str:
    with round.cluster.disks[round.master].frozen():
        return round.longest_pause()


def unreachable_master(round: Round) -> str:
    # A NATS server may have opened the connection to a peer itself, so that the port is the destination.
    sides = ("sport",) if isinstance(round.cluster, Nodes) else ("sport", "dport")
    selectors = [f"to {address(slave)} ipproto tcp {side} {round.cluster.replication_ports}" for slave in round.slaves for side in sides]
    with round.cluster.machines.dropping(round.master, selectors):
        return round.longest_pause()


def slow_master(round: Round) -> str:
    round.cluster.disks[round.master].delay_syncs(SLOW_MS)
    return round.recovery()


def slow_slave(round: Round) -> str:
    slow, healthy = round.slaves
    round.cluster.disks[slow].delay_syncs(SLOW_MS)
    recovery = round.recovery()
    round.cluster.machines.stop(healthy, SERVER)
    return f"{recovery}. The other slave dies: {round.longest_pause()}"


def vanished_leader(round: Round) -> str:
    with round.cluster.machines.away(round.master):
        return round.longest_pause()


def full_disk(round: Round) -> str:
    cluster, machine = round.cluster, round.master
    cluster.disks[machine].fill()
    sends, has_survived = round.longest_pause(), cluster.is_running(machine)
    cluster.machines.stop(machine, SERVER)
    cluster.disks[machine].fill()
    cluster.machines.start(machine, SERVER)
    time.sleep(RESTART_SECONDS)
    return f"{sends}. The server {'runs' if has_survived else 'ends'}, and {'starts' if cluster.is_running(machine) else 'cannot start'} again"


def all_slow(round: Round) -> str:
    def slow_down() -> None:
        for disk in round.cluster.disks.values():
            disk.delay_syncs(SLOW_MS)
        time.sleep(round.seconds)

    return round.changes(slow_down)


def one_stall(round: Round) -> str:
    def stall_master_then_slave() -> None:
        for machine in (round.master, round.slaves[0]):
            round.cluster.disks[machine].delay_syncs(HUNG_MS)
            time.sleep(STALL_SECONDS)
            round.cluster.disks[machine].delay_syncs(0)
            time.sleep(MIN_WATCH_SECONDS)

    return round.changes(stall_master_then_slave)


def busy_cores(round: Round) -> str:
    def spin_on_each_core() -> None:
        spinner = [sys.executable, "-c", f"import time\nwhile time.monotonic() < {time.monotonic() + round.seconds}: pass"]
        for process in [subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *spinner]) for _ in os.sched_getaffinity(0)]:
            process.wait()

    return round.changes(spin_on_each_core)


@dataclass(frozen=True)
class Scenario:
    measure: Callable[[Round], str]
    delays_syncs: bool = False
    needs_loop_devices: bool = False
    has_master_at_leader: bool = False
    # It reads epochs, which NATS does not have.
    counts_changes: bool = False
    deletes_old_messages: bool = False


SCENARIOS = {
    "hung-master": Scenario(hung_master, delays_syncs=True),
    "frozen-master": Scenario(frozen_master, needs_loop_devices=True),
    "unreachable-master": Scenario(unreachable_master),
    "slow-master": Scenario(slow_master, delays_syncs=True),
    "slow-slave": Scenario(slow_slave, delays_syncs=True),
    "vanished-leader": Scenario(vanished_leader, has_master_at_leader=True),
    "full-disk": Scenario(full_disk, needs_loop_devices=True),
    "all-slow": Scenario(all_slow, delays_syncs=True, counts_changes=True),
    "one-stall": Scenario(one_stall, delays_syncs=True, counts_changes=True),
    "busy-cores": Scenario(busy_cores, counts_changes=True, deletes_old_messages=True),
}


def one_round(cluster: Cluster, scenario: Scenario, in_flight: int, seconds: float) -> str:
    with contextlib.ExitStack() as stack:
        if scenario.needs_loop_devices:
            for disk in cluster.disks.values():
                stack.enter_context(disk.on_loop_device())
        stack.callback(cluster.machines.stop_all)
        if scenario.deletes_old_messages and isinstance(cluster, Nodes):
            cluster.options = ["--set=fileReservedTime=0", "--set=cleanResourceInterval=2000", f"--set=deleteWhen={';'.join(map(str, range(24)))}"]
        cluster.start(scenario.delays_syncs)
        if scenario.has_master_at_leader and isinstance(cluster, Nodes):
            cluster.move_master_to_leader()
        load = Load(cluster, in_flight)
        stack.enter_context(load.running())
        try:
            wait_until("the first sends", lambda: load.journal)
        except TimeoutError as error:
            raise error from load.last_error
        time.sleep(WARMUP_SECONDS + RATE_SECONDS)
        now = time.monotonic()
        rate = load.rate(now - RATE_SECONDS, now)
        if not (load.master and rate):
            raise RuntimeError(f"the healthy cluster takes no sends: {load.last_error}")
        return f"{rate / 1000:.1f} k/s | {scenario.measure(Round(cluster, load, seconds, load.master, rate))}"


def main() -> None:
    parser = argparse.ArgumentParser(prog="run sick", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)}; by default all")
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--nats", type=Path, help="measures this nats-server instead")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=20, help="how long a fault is watched")
    parser.add_argument("--in-flight", type=int, default=256)
    parser.add_argument("--keep", type=Path, help="a folder, in which the logs stay")
    options = parser.parse_args()
    possible = [name for name, scenario in SCENARIOS.items() if not (options.nats and scenario.counts_changes)]
    if wrong := set(options.scenarios) - set(possible):
        parser.error(f"cannot measure {', '.join(wrong)}: choose from {', '.join(possible)}")
    if options.seconds < MIN_WATCH_SECONDS:
        parser.error(f"--seconds must be at least {MIN_WATCH_SECONDS}")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    machines = Machines(Path())
    for name in options.scenarios or possible:
        for number in range(options.rounds):
            with tempfile.TemporaryDirectory() as folder:
                machines.folder = Path(folder)
                cluster = SyncingNats(machines, options.nats.resolve()) if options.nats else Nodes(machines, options.programs.resolve())
                try:
                    print(f"| `{name}` | {cluster.name} | {one_round(cluster, SCENARIOS[name], options.in_flight, options.seconds)} |", flush=True)
                finally:
                    if options.keep:
                        machines.copy_outputs(options.keep / f"{name}-{number}")


if __name__ == "__main__":
    main()
