"""Three default nodes behind the shipped HAProxy or behind `mqproxy`, and clients that know only its address."""

import contextlib
import csv
import socket
import subprocess
from collections.abc import Callable, Iterator
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

from clusters import NAME_SERVERS, ROOT, STOCK_CLIENTS, TARGET, ElectedSet, keys, sdk_client, stock_client
from machines import CLIENTS, MACHINES, Machines, address, wait_until
from nodes import Nodes
from wire import TOPIC

ADDRESS = f"{address(CLIENTS)}:8081"


class Gateway(StrEnum):
    """Whose gateway the clients use when the event happens. A balancer leaves that to chance, and the pauses differ."""

    LOST = "lost"
    SURVIVING = "surviving"
    # An `mqproxy` in place of the balancer.
    SEPARATE = "separate"


class Server(NamedTuple):
    """A node as HAProxy sees it."""

    address: str
    is_up: bool


class BalancedNodes(Nodes, ElectedSet):
    def __init__(self, machines: Machines, programs: Path, gateway: Gateway) -> None:
        super().__init__(machines, programs)
        self.gateway, self.control_socket = gateway, machines.folder / "haproxy.socket"
        self.options = ["--advertise", ADDRESS]
        if gateway != Gateway.SEPARATE:
            self.options += ["--set", f"grpcProxyProtocolFrom={address(CLIENTS)}"]
        self.trusted_by_clients = self.authorities
        self.start(can_delay_syncs=False)
        if gateway == Gateway.SEPARATE:
            self.start_proxy()
        else:
            self.start_balancer()

    def start_proxy(self) -> None:
        certificate, key = self.machines.folder / "proxy.pem", self.machines.folder / "proxy.key"
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=mq -addext basicConstraints=CA:FALSE"
        name = f"subjectAltName=IP:{address(CLIENTS)}"
        subprocess.run([*request.split(), "-addext", name, "-out", certificate, "-keyout", key], check=True, capture_output=True)
        self.trusted_by_clients = certificate
        tls = {"tls.server.mode": "enforcing", "tls.server.certPath": certificate, "tls.server.keyPath": key}
        tls |= {"tls.client.authServer": "true", "tls.client.trustCertPath": self.authorities, "tls.test.mode.enable": "false"}
        self.machines.start(CLIENTS, "proxy", self.programs / "mqproxy", *keys(bindAddress=address(CLIENTS), namesrvAddr=NAME_SERVERS, **tls))
        wait_until("the proxy", lambda: "startup" in self.machines.output(CLIENTS, "proxy").read_text())

    def start_balancer(self, edit: Callable[[str], str] = str) -> None:
        subprocess.run(["nft", "-f", ROOT / "conf/haproxy/resets.nft"], check=True)
        # Within the usual limit of 1024 open files.
        text = (ROOT / "conf/haproxy/haproxy.cfg").read_text().replace("maxconn 4000", "maxconn 400").replace("# option nolinger", "option nolinger")
        for machine in MACHINES:
            text = text.replace(f"mq{machine}:", f"{address(machine)}:")
        configuration = self.machines.folder / "haproxy.cfg"
        configuration.write_text(f"{edit(text)}global\n    stats socket {self.control_socket} level admin\n")
        self.control_socket.unlink(missing_ok=True)
        self.machines.start(CLIENTS, "haproxy", TARGET / "balancers/usr/sbin/haproxy", "-db", "-f", configuration)
        wait_until("the balancer", self.control_socket.exists)

    def balance_over(self, *chosen: int) -> None:
        """Affects only new connections."""
        if self.gateway == Gateway.SEPARATE:
            return
        for machine in MACHINES:
            if error := self.ask_balancer(f"set server minimq/mq{machine} state {'ready' if machine in chosen else 'drain'}").strip():
                raise RuntimeError(f"HAProxy: {error}")

    def ask_balancer(self, line: str) -> str:
        with socket.socket(socket.AF_UNIX) as control:
            control.connect(str(self.control_socket))
            control.sendall(f"{line}\n".encode())
            return control.makefile().read()

    def server(self, machine: int) -> Server:
        row = next(row for row in csv.DictReader(self.ask_balancer("show stat").splitlines()) if row["svname"] == f"mq{machine}")
        return Server(row["addr"].split(":")[0], row["status"] == "UP" and row["check_status"].endswith("L7OK"))

    @contextlib.contextmanager
    def steering_clients(self, victim: int) -> Iterator[None]:
        self.balance_over(victim if self.gateway == Gateway.LOST else victim % len(MACHINES) + 1)
        yield
        self.balance_over(*MACHINES)

    @contextlib.contextmanager
    def running_clients(self) -> Iterator[None]:
        """At the end, each stock client must have consumed all its acknowledged messages."""
        machines, (user, password) = self.machines, self.account
        # New clients use the same bodies again, and stock consumers do not note a body twice.
        wait_until("the purge", lambda: self.admin(f"topic purge {TOPIC} --yes"))
        while_file = machines.folder / "running"
        while_file.touch()
        env = ["env", f"STEADY_USER={user}", f"STEADY_PASSWORD={password}", f"STEADY_CA={self.trusted_by_clients}"]
        machines.start(CLIENTS, "ours", *env, self.programs / "examples/steady", ADDRESS, TOPIC)
        sdk_env = [*env, f"STEADY_ENDPOINTS={ADDRESS}", f"GRPC_DEFAULT_SSL_ROOTS_FILE_PATH={self.trusted_by_clients}"]
        machines.start(CLIENTS, "sdk", *sdk_env, *sdk_client(machines))
        for client in STOCK_CLIENTS:
            options = f"while={while_file} account={user}:{password} ca={self.trusted_by_clients}"
            machines.start(CLIENTS, client, *stock_client(machines, client, ADDRESS, options))
        yield
        while_file.unlink()
        for client in self.clients:
            if client in STOCK_CLIENTS and machines.running[CLIENTS, client].wait() != 0:
                raise RuntimeError(f"{client} has failed: {machines.output(CLIENTS, client).read_text()[-500:]}")
            machines.stop(CLIENTS, client)
