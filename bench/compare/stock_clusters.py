"""Starts the two systems that take RocketMQ's Java clients: default nodes, and three replicas of RocketMQ."""

import json
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from pathlib import Path

from systems import Cluster, download_jars, run, server, servers

OPENED_PACKAGES = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
# RocketMQ's defaults. Its proxy listens on all addresses, and has no key to change that, so the caller provides a network namespace.
NAME_SERVER_PORT, PROXY_PORT, MASTER_PORT = 9876, 8081, 10911
NAME_SERVER = f"127.0.0.1:{NAME_SERVER_PORT}"
BROKER_KEYS = {
    "brokerName": "broker-a",
    "brokerIP1": "127.0.0.1",
    "brokerIP2": "127.0.0.1",
    "namesrvAddr": NAME_SERVER,
    "flushDiskType": "SYNC_FLUSH",
    # The master answers when one slave has the message too. Default nodes wait for the syncs of both slaves.
    "totalReplicas": 3,
    "inSyncReplicas": 2,
    # By default, a broker refuses a send that has waited for 200 ms.
    "waitTimeMillsInSendQueue": 5000,
    "osPageCacheBusyTimeOutMills": 5000,
}


class Client(Enum):
    """The value is the main class of its load generator."""

    CLASSIC = "ClassicLoad"
    GRPC = "GrpcLoad"

    def jars(self, installed: Path) -> Path:
        return jars(installed) if self is Client.CLASSIC else download_jars("grpc-sdk.xml", installed / "grpc-sdk")


def jars(installed: Path) -> Path:
    return download_jars("rocketmq.xml", installed / "rocketmq")


def create_topics_and_groups(programs: Path, names: list[str], *access: object) -> None:
    for name in names:
        # RocketMQ's proxy refuses a topic without a type.
        run(programs / "mqadmin", "updateTopic", "-c", "DefaultCluster", "-t", name, "-r", 8, "-w", 8, "-a", "+message.type=NORMAL", *access)
        run(programs / "mqadmin", "updateSubGroup", "-c", "DefaultCluster", "-g", name, *access)


@contextmanager
def nodes(programs: Path, launch: list[object], client: Client, topics: list[str]) -> Iterator[Cluster]:
    command = [str(word) for word in (programs / "minimq-bench", "serve-nodes", *launch)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as serving:
        if not (line := serving.stdout and serving.stdout.readline()):
            raise SystemExit("the nodes have not started")
        access = json.loads(line)
        create_topics_and_groups(
            programs, topics, "-n", access["name_server"], "--credentials", access["credentials"], "--tls-ca", access["authorities"]
        )
        address = access["name_server" if client is Client.CLASSIC else "proxy"]
        yield Cluster(address, access["pids"], {"user": access["user"], "password": access["password"]})


@contextmanager
def replicas(programs: Path, installed: Path, folder: Path, client: Client, topics: list[str]) -> Iterator[Cluster]:
    """For gRPC, the proxy runs in the master's process, as it does in a node."""
    with tempfile.TemporaryDirectory(dir=folder) as home:

        def java(heap: str, main_class: str) -> list[object]:
            properties = [f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", f"-Drocketmq.namesrv.addr={NAME_SERVER}"]
            return [
                "java",
                f"-Xms{heap}",
                f"-Xmx{heap}",
                *OPENED_PACKAGES,
                *properties,
                "-cp",
                f"{jars(installed)}/*",
                f"org.apache.rocketmq.{main_class}",
            ]

        commands = {}
        for broker_id in range(3):
            port, file = MASTER_PORT + 10 * broker_id, Path(home, f"broker-{broker_id}.conf")
            role = "SLAVE" if broker_id else "SYNC_MASTER"
            own = {
                "brokerId": broker_id,
                "brokerRole": role,
                "listenPort": port,
                "haListenPort": port + 1,
                "storePathRootDir": f"{home}/store-{broker_id}",
            }
            file.write_text("".join(f"{key}={value}\n" for key, value in (BROKER_KEYS | own).items()))
            if client is Client.GRPC and broker_id == 0:
                proxy_file = Path(home, "proxy.json")
                proxy_file.write_text(json.dumps({"localServeAddr": "127.0.0.1", "rocketMQClusterName": "DefaultCluster"}))
                commands[PROXY_PORT] = [*java("2g", "proxy.ProxyStartup"), "-pm", "LOCAL", "-pc", proxy_file, "-bc", file]
            else:
                commands[port] = [*java("2g", "broker.BrokerStartup"), "-c", file]
        with server(NAME_SERVER_PORT, *java("256m", "namesrv.NamesrvStartup")) as name_server, servers(commands) as brokers:
            wait_for_slaves()
            create_topics_and_groups(programs, topics, "-n", NAME_SERVER)
            yield Cluster(NAME_SERVER if client is Client.CLASSIC else f"127.0.0.1:{PROXY_PORT}", [name_server, *brokers])


def wait_for_slaves() -> None:
    """A slave learns its master's address when it registers, which it repeats every 30 s."""
    deadline = time.monotonic() + 120
    while run("ss", "-Htn", "state", "established", f"sport = :{MASTER_PORT + 1}").count("\n") < 2:
        if time.monotonic() > deadline:
            raise SystemExit("RocketMQ's slaves have not connected to their master")
        time.sleep(0.5)
