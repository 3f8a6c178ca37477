"""Keeps a number of sends in flight at the master, and follows it. So its pauses are those of the cluster, not a client's timeouts."""

import contextlib
import itertools
import socket
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from machines import MACHINES
from nodes import Cluster
from wire import Sender

LOOKUP_SECONDS = 0.1
RETRY_SECONDS = 0.05


class Acknowledged(NamedTuple):
    time: float
    sends: int


class Load:
    def __init__(self, cluster: Cluster, in_flight: int) -> None:
        self.cluster, self.in_flight = cluster, in_flight
        self.journal: list[Acknowledged] = []
        self.last_error: OSError | None = None
        # Whom each machine takes for the master, and whom most of them do.
        self.opinions: dict[int, int | None] = dict.fromkeys(MACHINES)
        self.master: int | None = None
        self.sender: Sender | None = None
        self.lock, self.has_ended = threading.Lock(), threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        for machine in MACHINES:
            threading.Thread(target=self.watch, args=[machine], daemon=True).start()
        threading.Thread(target=self.send, daemon=True).start()
        try:
            yield
        finally:
            self.has_ended.set()

    def watch(self, machine: int) -> None:
        """Each machine has a thread, so that a silent one delays nothing."""
        while not self.has_ended.wait(LOOKUP_SECONDS):
            try:
                self.opinions[machine] = self.cluster.master_according_to(machine)
            except OSError:
                self.opinions[machine] = None
            with self.lock:
                master, votes = Counter(self.opinions.values()).most_common(1)[0]
                if master and master != self.master and votes > len(MACHINES) // 2:
                    self.master = master
                    self.interrupt_sender()

    def interrupt_sender(self) -> None:
        if self.sender:
            with contextlib.suppress(OSError):
                # Below TLS, whose state belongs to the sending thread.
                socket.socket.shutdown(self.sender.socket, socket.SHUT_RDWR)

    def send(self) -> None:
        while not self.has_ended.wait(RETRY_SECONDS):
            if not (master := self.master):
                continue
            try:
                self.sender = sender = self.cluster.connect(master)
                with sender.socket:
                    sender.send(self.in_flight)
                    while master == self.master and not self.has_ended.is_set():
                        if sends := sender.read_acknowledgements():
                            self.journal.append(Acknowledged(time.monotonic(), sends))
                            sender.send(sends)
            except OSError as error:
                self.last_error = error

    def rate(self, start: float, end: float) -> float:
        return sum(entry.sends for entry in self.journal if start <= entry.time < end) / (end - start)

    def pauses(self, since: float) -> list[float]:
        """The times between acknowledgements. The last one lasts until now."""
        times = [since, *(entry.time for entry in self.journal if entry.time > since), time.monotonic()]
        return [after - before for before, after in itertools.pairwise(times)]
