"""Checks the shipped HAProxy file in front of three default nodes: names, addresses, and nodes that cannot serve."""

import argparse
import contextlib
import itertools
import os
import re
import signal
import socket
import struct
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

from balanced import BalancedNodes, Gateway
from jobs import Client
from machines import CLIENTS, MACHINES, Machines, address, ip, wait_until
from nodes import SERVER
from wire import Remoting

LONGEST_PAUSE_SECONDS = 8
DNS_PORT = 5353


class Producer(threading.Thread):
    """As RocketMQ's producers do, it keeps its connection after a refusal. Unlike them, it waits long for an answer."""

    def __init__(self, nodes: BalancedNodes) -> None:
        super().__init__(daemon=True)
        self.nodes, self.is_over = nodes, threading.Event()
        self.stored: list[float] = []
        self.failures: list[str] = []
        self.start()

    def run(self) -> None:
        while not self.is_over.wait(0.1):
            with contextlib.suppress(OSError):
                self.send_until_reset(Remoting(CLIENTS, 8081, self.nodes.authorities, self.nodes.account))

    def send_until_reset(self, connection: Remoting) -> None:
        connection.socket.settimeout(60)
        with connection.socket:
            while not self.is_over.wait(0.1):
                connection.send(1)
                try:
                    while not connection.read_acknowledgements():
                        pass
                    self.stored.append(time.monotonic())
                except OSError as failure:
                    if not str(failure).startswith("code"):
                        raise
                    self.failures.append(str(failure))

    def wait_for_sends(self) -> None:
        count = len(self.stored)
        wait_until("twenty sends", lambda: len(self.stored) > count + 20)

    def longest_pause(self) -> float:
        return max(after - before for before, after in itertools.pairwise(self.stored))


@contextlib.contextmanager
def producer_at(nodes: BalancedNodes, machine: int) -> Iterator[Producer]:
    wait_until("a whole set", lambda: nodes.is_whole() and all(nodes.server(one).is_up for one in MACHINES))
    nodes.balance_over(machine)
    producer = Producer(nodes)
    producer.wait_for_sends()
    nodes.balance_over(*MACHINES)
    yield producer
    producer.is_over.set()
    producer.join()


@contextlib.contextmanager
def frozen(machines: Machines, machine: int) -> Iterator[None]:
    process = machines.running[machine, SERVER]
    os.killpg(process.pid, signal.SIGSTOP)
    yield
    os.killpg(process.pid, signal.SIGCONT)


def cut_off(machines: Machines, machine: int) -> contextlib.AbstractContextManager[None]:
    return machines.dropping(machine, [f"to {address(other)}" for other in MACHINES if other != machine])


def a_node_that_cannot_serve_loses_its_clients(nodes: BalancedNodes) -> None:
    for fault, is_master in itertools.product((cut_off, frozen), (False, True)):
        victim = nodes.master() if is_master else nodes.master() % len(MACHINES) + 1
        with producer_at(nodes, victim) as producer, fault(nodes.machines, victim):
            producer.wait_for_sends()
        print(f"  {fault.__name__} {'master' if is_master else 'slave'}: {producer.longest_pause():.1f} s")
        assert producer.longest_pause() < LONGEST_PAUSE_SECONDS


def sigterm_fails_no_send(nodes: BalancedNodes) -> None:
    victim = nodes.master()
    with producer_at(nodes, victim) as producer:
        nodes.machines.stop(victim, SERVER, signal.SIGTERM)
        producer.wait_for_sends()
    assert not producer.failures, producer.failures
    nodes.machines.start(victim, SERVER)


def the_last_node_tells_clients_what_is_wrong(nodes: BalancedNodes) -> None:
    with producer_at(nodes, 1) as producer:
        with nodes.machines.away(2), nodes.machines.away(3):
            wait_until("no node is up", lambda: not any(nodes.server(one).is_up for one in MACHINES))
            count = len(producer.failures)
            wait_until("a reason", lambda: len(producer.failures) > count + 1)
        producer.wait_for_sends()


def rules_and_the_audit_log_have_the_address_of_the_client(nodes: BalancedNodes) -> None:
    outsider = address(CLIENTS + 1)
    ip(f"address add {outsider}/24 dev hub")
    for line in (
        "topic create Jobs",
        "user create batch -p secret-of-batch",
        "user grant batch Pub Topic:*",
        f"user grant batch Pub Topic:Jobs -i {outsider} --deny",
    ):
        assert nodes.admin(line), line
    assert Client(nodes.authorities, "batch:secret-of-batch").post("messages", "x")[0] == 200
    client = Client(nodes.authorities, "batch:secret-of-batch", source=outsider)
    assert client.post("messages", "x")[0] == 403
    logs = [nodes.machines.output(machine, SERVER) for machine in MACHINES]
    wait_until("the audit line", lambda: any(re.search(f"audit.*{outsider}", log.read_text()) for log in logs))


def serve_names(server: socket.socket, addresses: dict[bytes, str]) -> None:
    """As much of DNS as HAProxy needs. `addresses` goes by the first label of a name."""
    while True:
        query, client = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        found = addresses.get(question[1 : 1 + question[0]]) if question[-4:-2] == b"\0\1" else None
        record = struct.pack(">HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(found) if found else b""
        server.sendto(query[:2] + struct.pack(">5H", 0x8180, 1, bool(found), 0, 0) + question + record, client)


def it_starts_without_a_lost_name_and_finds_a_new_address(nodes: BalancedNodes) -> None:
    addresses: dict[bytes, str] = {}
    server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    server.bind(("127.0.0.1", DNS_PORT))
    threading.Thread(target=serve_names, args=(server, addresses), daemon=True).start()

    def with_names(text: str) -> str:
        text = text.replace(f"{address(3)}:", "mq3.invalid:").replace("init-addr libc,none", "init-addr libc,none resolvers default")
        return f"{text}resolvers default\n    nameserver test 127.0.0.1:{DNS_PORT}\n"

    nodes.machines.stop(CLIENTS, "haproxy")
    nodes.start_balancer(with_names)
    wait_until("the other two", lambda: nodes.server(1).is_up and nodes.server(2).is_up and not nodes.server(3).is_up)
    lost = address(CLIENTS + 2)
    addresses[b"mq3"] = lost
    wait_until("the first address", lambda: nodes.server(3).address == lost)
    addresses[b"mq3"] = address(3)
    wait_until("the new machine", lambda: nodes.server(3) == (address(3), True))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=Path, default="target/release")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        machines = Machines(Path(folder))
        try:
            nodes = BalancedNodes(machines, options.programs.resolve(), Gateway.LOST)
            for check in (
                rules_and_the_audit_log_have_the_address_of_the_client,
                a_node_that_cannot_serve_loses_its_clients,
                sigterm_fails_no_send,
                the_last_node_tells_clients_what_is_wrong,
                it_starts_without_a_lost_name_and_finds_a_new_address,
            ):
                check(nodes)
                print(f"ok {check.__name__}", flush=True)
        finally:
            machines.stop_all()


if __name__ == "__main__":
    main()
