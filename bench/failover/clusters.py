"""mini-MQ and NATS JetStream with three replicas, and their clients. Each client writes the journal of tests/interop/failover.sh."""

import json
import os
import re
import subprocess
import sys
from abc import ABC, abstractmethod
from http.client import HTTPConnection
from pathlib import Path

from machines import CLIENTS, MACHINES, Machines, address, wait_until
from nodes import SERVER

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
STOCK_CLIENTS = ("java4", "java5", "go")
NAME_SERVERS = ";".join(f"{address(machine)}:9876" for machine in MACHINES)
TOPIC = "Failover"


def keys(**values: object) -> list[str]:
    return [f"--set={key}={value}" for key, value in values.items()]


def sdk_client(machines: Machines) -> list[object]:
    return ["env", f"HOME={machines.folder}", sys.executable, ROOT / "tests/interop/sdk/python/local.py", HERE / "sdk_client.py"]


def stock_client(machines: Machines, client: str, name_servers: str, options: str) -> list[object]:
    options = f"OPTIONS=topic={TOPIC} journal={machines.output(CLIENTS, client)} {options}"
    env = ["env", f"CLIENTS={client}", "CLIENTS_ARE_BUILT=1", "TIME_LIMIT=0", f"TMPDIR={machines.folder}", options]
    return [*env, "bash", ROOT / "tests/interop/run.sh", name_servers, "failover"]


class ElectedSet(ABC):
    clients: tuple[str, ...] = ("ours", "sdk", *STOCK_CLIENTS)
    # Stock clients fetch routes and send heartbeats every 30 s, so an event can affect them for that long.
    settling_seconds = 32

    @abstractmethod
    def admin(self, line: str) -> str: ...

    def is_whole(self) -> bool:
        return len(re.findall(r"(?m)^InSyncReplica.*alive=true", self.admin("getSyncStateSet -b broker-a"))) == len(MACHINES)

    def master(self) -> int:
        """Waits for an answer, because the name servers may be electing their leader after a fault."""
        found: list[str] = []

        def is_named() -> bool:
            found.extend(re.findall(r"MasterAddr\s+10.0.0.(\d)", self.admin("getSyncStateSet -b broker-a")))
            return bool(found)

        wait_until("a master", is_named)
        return int(found[0])


class MiniMq(ElectedSet):
    def __init__(self, machines: Machines, programs: Path) -> None:
        self.machines, self.programs = machines, programs
        for machine in MACHINES:
            self.start_servers(machine)
        wait_until("a whole set", self.is_whole)
        # With several queues, the messages of one would hide a pause of another.
        wait_until("the topic", lambda: self.admin(f"topic create {TOPIC} --queues 1"))

    def start_servers(self, machine: int) -> None:
        folder = self.machines.folder / str(machine)
        name_server = keys(
            bindAddress=address(machine),
            kvConfigPath=folder / "kv.json",
            enableControllerInNamesrv="true",
            controllerStorePath=folder / "controller",
            controllerDLegerPeers=";".join(f"n{peer}-{address(peer)}:9876" for peer in MACHINES),
            controllerDLegerSelfId=f"n{machine}",
        )
        broker = keys(
            bindAddress=address(machine),
            brokerIP1=address(machine),
            namesrvAddr=NAME_SERVERS,
            brokerName="broker-a",
            brokerId=machine - 1,
            enableControllerMode="true",
            brokerRole="SYNC_MASTER",
            metricsExporterType="PROM",
            metricsPromExporterHost=address(machine),
            storePathRootDir=folder / "store",
            mappedFileSizeCommitLog=16 << 20,
            diskSpaceWarningLevelRatio=100,
        )
        self.machines.start(machine, "names", self.programs / "mqnamesrv", *name_server)
        self.machines.start(machine, SERVER, self.programs / "mqbroker", *broker)

    def start_clients(self) -> None:
        start = self.machines.start
        start(CLIENTS, "proxy", self.programs / "mqproxy", *keys(bindAddress="127.0.0.1", grpcServerPort=8081, namesrvAddr=NAME_SERVERS))
        wait_until("the proxy", lambda: "startup" in self.machines.output(CLIENTS, "proxy").read_text())
        start(CLIENTS, "ours", self.programs / "examples/steady", NAME_SERVERS, TOPIC)
        start(CLIENTS, "sdk", *sdk_client(self.machines))
        for client in STOCK_CLIENTS:
            start(CLIENTS, client, *stock_client(self.machines, client, NAME_SERVERS, f"while={self.machines.folder}"))

    def admin(self, line: str) -> str:
        return subprocess.run([self.programs / "mqadmin", *line.split(), "-n", NAME_SERVERS], capture_output=True, text=True, check=False).stdout

    def move_master_to_leader(self) -> None:
        leader = int(re.findall(r"n(\d) leads the name servers", self.machines.output(self.master(), "names").read_text())[-1])
        if leader != self.master():
            self.admin(f"electMaster -b {address(leader)}:10911 --yes")
            wait_until("the handover", lambda: self.master() == leader and self.is_whole())


class Nats:
    clients: tuple[str, ...] = ("nats",)
    settling_seconds = 20

    def __init__(self, machines: Machines, program: Path) -> None:
        self.machines = machines
        routes = ",".join(f"nats://{address(machine)}:6222" for machine in MACHINES)
        for machine in MACHINES:
            options = f"-js -n {machine} -a {address(machine)} -m 8222 --cluster_name c --cluster nats://{address(machine)}:6222 --routes {routes}"
            machines.start(machine, SERVER, program, "-sd", machines.folder / str(machine), *options.split())
        wait_until("a whole cluster", self.is_whole)

    def start_clients(self) -> None:
        self.machines.start(CLIENTS, "nats", sys.executable, HERE / "nats_client.py")

    def get(self, machine: int, path: str) -> bytes:
        try:
            connection = HTTPConnection(address(machine), 8222, timeout=3)
            connection.request("GET", path)
            return connection.getresponse().read()
        except OSError:
            return b""

    def is_whole(self) -> bool:
        return all(b'"ok"' in self.get(machine, "/healthz") for machine in MACHINES)

    def master(self) -> int:
        return int(json.loads(self.get(1, "/jsz?streams=true"))["account_details"][0]["stream_detail"][0]["cluster"]["leader"])
