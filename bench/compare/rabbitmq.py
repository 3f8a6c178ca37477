"""Installs RabbitMQ from conda-forge, and starts a cluster of it on loopback."""

import os
import secrets
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from systems import Cluster, free_ports, run, server, servers

PACKAGE = "rabbitmq-server=4.2.5"


@dataclass(frozen=True)
class Node:
    amqp_port: int
    distribution_port: int

    @property
    def name(self) -> str:
        return f"rabbit{self.amqp_port}@localhost"


def install(installed: Path) -> Path:
    prefix = installed / "rabbitmq-server"
    if not (prefix / "bin/rabbitmq-server").exists():
        if not shutil.which("micromamba"):
            raise SystemExit("installing RabbitMQ needs micromamba: install that, or choose other systems with --only")
        run("micromamba", "create", "--yes", "--prefix", prefix, "--override-channels", "--channel", "conda-forge", PACKAGE)
    return prefix


def erlang_environment(prefix: Path, home: Path, epmd_port: int) -> list[str]:
    """The start of a command line. By default, Erlang listens on all addresses and leaves its port mapper epmd running as a daemon."""
    variables = {
        "PATH": f"{prefix}/lib/rabbitmq/sbin:{prefix}/bin:{os.environ['PATH']}",
        "HOME": home,
        "LANG": "C.UTF-8",
        "ERL_CRASH_DUMP_SECONDS": 0,
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": epmd_port,
        # These flags also reach rabbitmqctl, and the temporary nodes that a server starts to discover its peers.
        "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
    }
    return ["env", "-i", *assignments(variables)]


def configure(node: Node, peers: list[Node], home: Path) -> list[object]:
    """Writes the configuration of a server, and returns the rest of its command line."""
    keys: dict[str, object] = {"listeners.tcp.1": f"127.0.0.1:{node.amqp_port}", "cluster_formation.peer_discovery_backend": "classic_config"}
    keys |= {f"cluster_formation.classic_config.nodes.{number}": peer.name for number, peer in enumerate(peers, 1)}
    # By default, a server throttles a channel that has 32 messages pending, and the load has 256 in flight.
    keys["quorum_queue.commands_soft_limit"] = 256
    file = home / f"{node.name}.conf"
    file.write_text("".join(f"{line}\n" for line in assignments(keys)))
    variables = {
        "RABBITMQ_NODENAME": node.name,
        "RABBITMQ_DIST_PORT": node.distribution_port,
        "RABBITMQ_CONFIG_FILE": file,
        "RABBITMQ_ENABLED_PLUGINS_FILE": home / "enabled_plugins",
        "RABBITMQ_MNESIA_BASE": home,
        "RABBITMQ_LOG_BASE": home,
        "RABBITMQ_LOGS": "-",
        # Unbound. By default, the busiest scheduler of every server would be bound to the same core.
        "RABBITMQ_SCHEDULER_BIND_TYPE": "u",
        # Makes the start script exec the server, so that its process id is the one to measure and to kill.
        "RABBITMQ_ALLOW_INPUT": 1,
    }
    # A server that starts the distribution itself first tests the port by listening on all addresses. With -sname, Erlang starts it.
    distribution = ["-sname", node.name, "-kernel", "inet_dist_listen_min", node.distribution_port]
    # The unused syslog library would open a UDP socket on all addresses while the server boots.
    syslog = ["-syslog", "protocol", "{rfc3164,standard_error}"]
    return [*assignments(variables), "rabbitmq-server", "-noinput", *distribution, *syslog]


def assignments(values: dict[str, object]) -> list[str]:
    return [f"{name}={value}" for name, value in values.items()]


@contextmanager
def cluster(installed: Path, folder: Path, size: int) -> Iterator[Cluster]:
    prefix = install(installed)
    epmd_port, tool_port, *ports = free_ports(2 + 2 * size)
    nodes = [Node(amqp, distribution) for amqp, distribution in zip(ports[:size], ports[size:], strict=True)]
    with tempfile.TemporaryDirectory(dir=folder) as store:
        home = Path(store)
        cookie = home / ".erlang.cookie"
        cookie.touch(0o600)
        cookie.write_text(secrets.token_hex())
        erlang = erlang_environment(prefix, home, epmd_port)
        commands = {node.amqp_port: [*erlang, *configure(node, nodes, home)] for node in nodes}
        with server(epmd_port, *erlang, "epmd"), servers(commands) as pids:
            # A queue that is declared before all servers have joined gets fewer replicas, without an error.
            run(*erlang, f"RABBITMQ_CTL_DIST_PORT_MIN={tool_port}", "rabbitmqctl", "-n", nodes[0].name, "await_online_nodes", size, "--timeout", 60)
            yield Cluster(f"127.0.0.1:{nodes[0].amqp_port}", pids)
