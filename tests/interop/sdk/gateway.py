"""Stock clients with TLS and a user, through one mapped port. ../gateway.sh starts this in a network namespace of its own."""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import cases
from harness import BIN, HERE, LIMIT, REPOSITORY, Client, Cluster, Driver, Processes, equal, until
from main import Checks, run

HOST = "10.0.0.1"
ADDRESS = f"{HOST}:18081"
USER, PASSWORD = "shop", "secret-of-shop"
RECIPES = HERE.parent / "recipes"
SUITES = "basic transaction sql request-reply query trace timer pop filter deployed"
SHORT_CHECKS = {
    "java4": "send-sync|push-orderly|pull|transaction-check-back|request-reply|filter-uploaded",
    "java5": "send-batch|push-broadcasting|lite-pull-subscribe|pop-and-back-to-pull|request-reply",
    "go": "send-sync|push-concurrently|pull-from|transaction",
}
# The VIP channel dials another port, and an offset id holds the inner address. The code of `readme` has no user.
JAVA_SKIPS = "send-vip-channel|query-by-id|readme"
# These open connections without TLS: the client's own for traces, and the check's for offsets.
GO_SKIPS = "trace|offsets-across-restart"
SDK_CASES: list[Callable[[cases.Case], None]] = [cases.normal, cases.push, cases.fifo, cases.check_back]


class Container(Cluster):
    """A node on the loopback of another network namespace. Only its port 8081 is published, as ADDRESS."""

    def __init__(self, processes: Processes) -> None:
        super().__init__(ADDRESS, ADDRESS)
        self.processes = processes
        holder = processes.serve("container", "unshare", "--net", "sh", "-c", "echo ready; exec sleep infinity", ready="ready")
        self.enter = f"nsenter --net=/proc/{holder.pid}/ns/net"
        self.run(f"ip link add eth0 type veth peer name eth0 netns {holder.pid}")
        for enter, host in (("", "10.0.0.2"), (self.enter, HOST)):
            for line in ("link set lo up", "link set eth0 up", f"address add {host}/24 dev eth0"):
                self.run(f"{enter} ip {line}")
        (processes.folder / "mapping.cfg").write_text(f"listen mapping\n bind {ADDRESS}\n server node 127.0.0.1:8081\n")
        processes.start("mapping", *self.enter.split(), Path(os.environ["BALANCERS"], "haproxy"), "-db", "-n", "400", "-f", "mapping.cfg")
        self.run(shlex.join([str(BIN / "minimq"), "node", "key", "cluster.key"]))
        self.authorities = processes.folder / "cluster.ca.pem"

    def run(self, line: str) -> None:
        assert self.processes.start("set-up", *shlex.split(line)).wait(LIMIT) == 0, f"{line}: {self.processes.log('set-up')}"

    def use_company_certificate(self) -> list[str]:
        """Returns the node's options. Clients then trust only the company's CA."""
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        self.run(f"{request} -subj /CN=company -keyout company.key -out company.pem")
        extensions = f"-addext subjectAltName=IP:{HOST} -addext basicConstraints=CA:FALSE"
        self.run(f"{request} -subj /CN=mq -keyout mq.key -out mq.pem -CA company.pem -CAkey company.key {extensions}")
        self.authorities = self.processes.folder / "company.pem"
        return ["--proxy-cert", "mq.pem", "--proxy-key", "mq.key"]

    def start(self, *options: str) -> None:
        node = f"node --peers 127.0.0.1 --key cluster.key --advertise {ADDRESS} --set diskSpaceWarningLevelRatio=100"
        self.processes.serve("node", *self.enter.split(), BIN / "minimq", *node.split(), *options, ready="is ready")
        tool, credentials = self.processes.folder / "mqadmin", self.processes.folder / "cluster.admin.yml"
        tool.write_text(f'#!/bin/sh\nexec "{BIN}/mqadmin" "$@" --credentials "{credentials}" --tls-ca "{self.authorities}"\n')
        tool.chmod(0o755)
        os.environ["MQADMIN"] = str(tool)
        os.environ["NODE_EXTRA_CA_CERTS"] = os.environ["GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"] = str(self.authorities)
        self.admin("user", "create", USER, "-p", PASSWORD)


class SecureCase(cases.Case):
    def client(self, kind: str, **options: object) -> Client:
        # On a busy machine, a start can exceed the SDK's own time limit.
        start = partial(super().client, kind, key=USER, secret=PASSWORD, tls=True, **options)
        return until(f"the {kind} client of {self.name}", start, tolerate=True)


def classic(node: Container, client: str, selection: str) -> None:
    filters = REPOSITORY / "filtersrv/examples"
    options = f"account={USER}:{PASSWORD} ca={node.authorities} store-host=127.0.0.1:10911 {selection}"
    options += f" mqadmin={os.environ['MQADMIN']} limit={filters}/limit.wat filter={filters}/sequence_id.wat"
    env = os.environ | {"CLIENTS": client, "CLIENTS_ARE_BUILT": "1", "OPTIONS": options, "HOME": str(node.processes.folder)}
    done = subprocess.run(["bash", HERE.parent / "run.sh", ADDRESS, *SUITES.split()], env=env, stdout=subprocess.PIPE, text=True)
    print(done.stdout, end="", flush=True)
    equal(done.returncode, 0)


def sdk(node: Container, name: str, chosen: list[Callable[[cases.Case], None]]) -> None:
    driver = Driver(node.processes, name)
    for case in chosen:
        case(SecureCase(node, driver, driver, f"{case.__name__}-{name}"))


def start_for_suites(node: Container) -> None:
    keys = ["transactionTimeOut=1000", "transactionCheckInterval=1000", "transactionCheckMax=1000", "messageDelayLevel=" + " ".join(["1s"] * 18)]
    node.start(*node.use_company_certificate(), "--allow-filter-uploads", *(f"--set={key}" for key in keys))
    # The suites create their topics.
    node.admin("user", "grant", USER, "All", "Topic:*", "Group:*", "Cluster:*")


def short(node: Container) -> Checks:
    start_for_suites(node)
    checks: Checks = {client: partial(classic, node, client, f"only={names}") for client, names in SHORT_CHECKS.items()}
    return checks | {"python": partial(sdk, node, "python", [cases.normal])}


def all_suites(node: Container) -> Checks:
    start_for_suites(node)
    # Only such a user may set a group's mode with the stock tool.
    node.admin("updateUser", "-c", "DefaultCluster", "-u", USER, "-t", "Super")
    skips = {"java4": JAVA_SKIPS, "java5-rocketmq": JAVA_SKIPS, "go": GO_SKIPS}
    checks: Checks = {client: partial(classic, node, client, f"skip={names}") for client, names in skips.items()}
    return checks | {name: partial(sdk, node, name, SDK_CASES) for name in ("java", "python", "node")}


def spring(node: Container) -> None:
    page = (REPOSITORY / "docs/operate/deploy.md").read_text()
    built = RECIPES / "spring/target"
    jvm = [*re.findall(r"`(-Dtls\.enable=true [^`]*)`", page)[0].split(), "-XX:TieredStopAtLevel=1", f"-Duser.home={node.processes.folder}"]
    command = ["java", *jvm, "-cp", f"{built}/classes:{built}/lib/*", "minimq.recipe.Shop", f"--rocketmq.name-server={ADDRESS}"]
    node.processes.serve("spring", *command, ready="received hello from Spring")


def released_go(node: Container) -> None:
    node.processes.serve("go", RECIPES / "go/target/recipe", ADDRESS, ready="received hello from Go")


def node_js(node: Container) -> None:
    driver = Driver(node.processes, "node")
    case = SecureCase(node, driver, driver, "Orders")
    case.client("producer").send("hello from Node.js")
    equal(cases.bodies(case.client("simple", group="shop").consume(1)), ["hello from Node.js"])


def recipe(node: Container, application: Callable[[Container], None], *options: str) -> Checks:
    """A row of docs/operate/deploy.md, with the rights that the page grants."""
    node.start(*options)
    node.admin("topic", "create", "Orders")
    node.admin("user", "grant", USER, "Pub,Sub", "Topic:Orders", "Group:shop")
    return {application.__name__: partial(application, node)}


PARTS: dict[str, Callable[[Container], Checks]] = {
    "short": short,
    "all": all_suites,
    "spring": lambda node: recipe(node, spring),
    "go": lambda node: recipe(node, released_go, "--set=tls.server.mode=permissive"),
    "node": lambda node: recipe(node, node_js),
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="gateway.sh", description=__doc__)
    parser.add_argument("part", choices=PARTS)
    plan = PARTS[parser.parse_args().part]
    processes = Processes(Path(tempfile.mkdtemp(prefix="gateway-")))
    checks = plan(Container(processes))
    with ThreadPoolExecutor(len(checks)) as threads:
        results = list(threads.map(run, checks, checks.values()))
    processes.stop()
    if not all(results):
        warnings = [line for line in processes.log("node").splitlines() if " WARN " in line or " ERROR " in line]
        sys.exit("\n".join([*warnings[-20:], f"the logs are in {processes.folder}"]))
    shutil.rmtree(processes.folder)


if __name__ == "__main__":
    main()
