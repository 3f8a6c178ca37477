"""Three default nodes, and three NATS servers that sync each message as the nodes do."""

import contextlib
import json
import re
import subprocess
from abc import ABC, abstractmethod
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, NamedTuple

from disks import Disk
from machines import MACHINES, Machines, address, wait_until
from wire import ANSWER_TIMEOUT_SECONDS, TOPIC, Account, JetStream, Remoting, Sender

SERVER = "server"


class Epochs(NamedTuple):
    """Each change of the master, or of the in-sync set, raises its epoch by one."""

    master: int
    in_sync_set: int


class Cluster(ABC):
    name: str
    # The ports on which a master serves its slaves.
    replication_ports: str

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.disks = {machine: Disk(machines.folder / f"disk-{machine}") for machine in MACHINES}

    def start_server(self, machine: int, can_delay_syncs: bool, *command: object) -> None:
        launcher = self.disks[machine].launcher() if can_delay_syncs else []
        self.machines.start(machine, SERVER, "setpriv", "--pdeathsig", "KILL", *launcher, *command)

    def is_running(self, machine: int) -> bool:
        return self.machines.running[machine, SERVER].poll() is None

    @abstractmethod
    def start(self, can_delay_syncs: bool) -> None:
        """Returns when the topic exists."""

    @abstractmethod
    def connect(self, machine: int) -> Sender: ...

    @abstractmethod
    def master_according_to(self, machine: int) -> int | None: ...


class Nodes(Cluster):
    name = "mini-MQ"
    replication_ports = "10909-10920"

    def __init__(self, machines: Machines, programs: Path) -> None:
        super().__init__(machines)
        self.programs, self.key = programs, machines.folder / "cluster.key"
        self.options: list[str] = []
        subprocess.run([programs / "minimq", "node", "key", self.key], check=True, capture_output=True)
        self.authorities, self.credentials = self.key.with_suffix(".ca.pem"), self.key.with_suffix(".admin.yml")
        self.account = Account(*re.findall(r'Key: "?([^"\s]+)', self.credentials.read_text()))
        self.name_servers: dict[int, Remoting] = {}

    def start(self, can_delay_syncs: bool) -> None:
        peers = ",".join(map(address, MACHINES))
        for machine, disk in self.disks.items():
            node = ["node", "--peers", peers, "--key", self.key, "--data", disk.folder / "data", *self.options]
            self.start_server(machine, can_delay_syncs, self.programs / "minimq", *node)
        wait_until("ready nodes", lambda: all("is ready" in self.machines.output(machine, SERVER).read_text() for machine in MACHINES))
        wait_until("the topic", lambda: self.admin(f"topic create {TOPIC} --queues 1"))

    def connect(self, machine: int) -> Sender:
        return Remoting(machine, 10911, self.authorities, self.account)

    def master_according_to(self, machine: int) -> int | None:
        # A connection is kept only while it works.
        name_server = self.name_servers.pop(machine, None) or Remoting(machine, 9876, self.authorities, self.account)
        master = re.search(r'\b0"?:"10\.0\.0\.(\d):', name_server.route())
        self.name_servers[machine] = name_server
        return int(master[1]) if master else None

    def admin(self, line: str) -> str:
        name_servers = ";".join(f"{address(machine)}:9876" for machine in MACHINES)
        access: list[str | Path] = ["-n", name_servers, "--credentials", self.credentials, "--tls-ca", self.authorities]
        return subprocess.run([self.programs / "mqadmin", *line.split(), *access], capture_output=True, text=True, check=False).stdout

    def set_state(self) -> Any:
        return json.loads(self.admin("getSyncStateSet -b broker-a -o json"))["broker-a"]

    def epochs(self) -> Epochs:
        state = self.set_state()
        return Epochs(state["masterEpoch"], state["syncStateSetEpoch"])

    def move_master_to_leader(self) -> None:
        leader = Remoting(MACHINES[0], 9876, self.authorities, self.account).leading_host()

        def is_done() -> bool:
            state = self.set_state()
            return state.get("masterAddress") == f"{leader}:10911" and len(state["inSyncReplicas"]) == len(MACHINES)

        if not is_done():
            self.admin(f"electMaster -b {leader}:10911 --yes")
            wait_until("the handover", is_done)


class SyncingNats(Cluster):
    name = "NATS"
    replication_ports = "6222"

    def __init__(self, machines: Machines, program: Path) -> None:
        super().__init__(machines)
        self.program = program

    def start(self, can_delay_syncs: bool) -> None:
        routes = [f"nats://{address(machine)}:6222" for machine in MACHINES]
        for machine, disk in self.disks.items():
            configuration = {
                "server_name": str(machine),
                "listen": f"{address(machine)}:4222",
                "http": f"{address(machine)}:8222",
                "jetstream": {"store_dir": str(disk.folder / "data"), "sync_interval": "always"},
                "cluster": {"name": "bench", "listen": f"{address(machine)}:6222", "routes": routes},
            }
            file = self.machines.folder / f"nats-{machine}.conf"
            file.write_text(json.dumps(configuration))
            self.start_server(machine, can_delay_syncs, self.program, "-c", file)
        wait_until("the stream", self.create_stream)

    def create_stream(self) -> bool:
        with contextlib.suppress(OSError):
            JetStream(MACHINES[0]).create_stream(len(MACHINES))
            return True
        return False

    def connect(self, machine: int) -> Sender:
        return JetStream(machine)

    def master_according_to(self, machine: int) -> int | None:
        with contextlib.closing(HTTPConnection(address(machine), 8222, timeout=ANSWER_TIMEOUT_SECONDS)) as connection:
            connection.request("GET", "/jsz?streams=true")
            with contextlib.suppress(HTTPException, LookupError, ValueError):
                return int(json.load(connection.getresponse())["account_details"][0]["stream_detail"][0]["cluster"]["leader"])
        return None
