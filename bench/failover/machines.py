"""Machines in network namespaces, on a bridge with no way out. The clients are on the bridge's own address."""

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

MACHINES = (1, 2, 3)
CLIENTS = 100


def address(machine: int) -> str:
    return f"10.0.0.{machine}"


def ip(line: str) -> None:
    subprocess.run(["ip", *line.split()], check=True)


def wait_until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 150
    while not holds():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.3)


class Machines:
    """This process must have a network namespace of its own."""

    def __init__(self, folder: Path, machines: tuple[int, ...] = MACHINES) -> None:
        self.folder = folder
        self.running: dict[tuple[int, str], subprocess.Popen[bytes]] = {}
        self.commands: dict[tuple[int, str], list[str]] = {}
        self.holders: dict[int, subprocess.Popen[bytes]] = {}
        ip("link set lo up")
        # Without an address of its own, a bridge takes that of a port.
        ip("link add hub address 02:00:00:00:00:64 up type bridge")
        ip(f"address add {address(CLIENTS)}/24 dev hub")
        for machine in machines:
            holder = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo; exec cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert holder.stdout and holder.stdout.readline()
            self.holders[machine] = holder
            ip(f"link add port{machine} master hub up type veth peer name eth0 netns {holder.pid}")
            for line in ("link set lo up", "link set eth0 up", f"address add {address(machine)}/24 dev eth0"):
                subprocess.run([*self.enter(machine), "ip", *line.split()], check=True)

    def enter(self, machine: int) -> list[str]:
        return [] if machine == CLIENTS else ["nsenter", f"--net=/proc/{self.holders[machine].pid}/ns/net"]

    def output(self, machine: int, name: str) -> Path:
        return self.folder / f"{name}-{machine}.out"

    def start(self, machine: int, name: str, *command: object) -> None:
        """Without a command, it repeats the last one."""
        if command:
            self.commands[machine, name] = self.enter(machine) + [str(word) for word in command]
        with self.output(machine, name).open("a") as output:
            process = subprocess.Popen(self.commands[machine, name], stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True)
        self.running[machine, name] = process

    def stop(self, machine: int, name: str, how: signal.Signals = signal.SIGKILL) -> None:
        process = self.running.pop((machine, name))
        if process.poll() is None:
            os.killpg(process.pid, how)
        process.wait()

    @contextlib.contextmanager
    def away(self, machine: int) -> Iterator[None]:
        """The machine vanishes: no peer learns that the connections have ended."""
        ip(f"link set port{machine} down")
        names = [name for owner, name in self.running if owner == machine]
        for name in names:
            self.stop(machine, name)
        yield
        ip(f"link set port{machine} up")
        for name in names:
            self.start(machine, name)

    @contextlib.contextmanager
    def dropping(self, machine: int, selectors: list[str]) -> Iterator[None]:
        """The machine sends no packet that one of these selectors of ip-rule(8) matches."""

        def change_rules(verb: str) -> None:
            for selector in selectors:
                subprocess.run([*self.enter(machine), "ip", "rule", verb, *selector.split(), "blackhole"], check=True)

        change_rules("add")
        yield
        change_rules("delete")

    def copy_outputs(self, destination: Path) -> None:
        destination.mkdir(parents=True, exist_ok=True)
        for output in self.folder.glob("*.out"):
            shutil.copy(output, destination)

    def stop_all(self) -> None:
        for machine, name in list(self.running):
            self.stop(machine, name)
