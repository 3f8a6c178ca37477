"""Starts an installation in each of the ways that docs/start/install.md describes. `check` runs this."""

import argparse
import json
import os
import re
import shutil
import socket
import struct
import subprocess
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import yaml

from engine import ROOT, SMALL, Container, Engine, Env, Host, Process, code_block, run, run_cases, says, stop, until

INTEROP = ROOT / "tests/interop"
LOCAL = "127.0.0.1:9876"
GET_ROUTE = 105
ADMIN = "cluster-admin"


class Pod:
    """A pod of a StatefulSet or Deployment. Like a real one, it gets a new address at each start and keeps its volume."""

    def __init__(self, engine: Engine, workload: Any, index: int, secrets: dict[str, Env]) -> None:
        self.engine, self.spec, self.index, self.secrets = engine, workload["spec"], index, secrets
        self.name = f"{workload['metadata']['name']}-{index}"
        self.containers = self.spec["template"]["spec"]["containers"]

    def start(self) -> None:
        self.host = Host()
        if "serviceName" in self.spec:
            self.engine.name(f"{self.name}.{self.spec['serviceName']}", self.host.ip)
        self.processes = []
        for spec in self.containers:
            mounts = {mount["name"]: mount["mountPath"] for mount in spec.get("volumeMounts", [])}
            volume = self.name if mounts.get("data") in self.engine.config["Volumes"] else None
            container = Container(self.engine, f"{self.name}-{spec['name']}", self.host, volume, self.env(spec))
            for files in self.spec["template"]["spec"].get("volumes", []):
                container.provide(mounts[files["name"]], self.secrets[files["secret"]["secretName"]])
            self.processes.append(container.start(spec["command"]))

    def env(self, container: Any) -> Env:
        fields = {"status.podIP": self.host.ip, "metadata.labels['apps.kubernetes.io/pod-index']": str(self.index)}
        env: Env = {}
        for source in container.get("envFrom", []):
            env |= self.secrets[source["secretRef"]["name"]]
        for entry in container["env"]:
            value = entry["value"] if "value" in entry else fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
            env[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], value)
        return env

    def passes(self, probe: str) -> bool:
        for container in self.containers:
            if probe in container:
                get = container[probe]["httpGet"]
                port = next(port["containerPort"] for port in container["ports"] if port["name"] == get["port"])
                connection = HTTPConnection(self.host.ip, port, timeout=container[probe]["timeoutSeconds"])
                connection.request("GET", get["path"])
                answer = connection.getresponse()
                assert answer.status == 200, answer.read()
        return True

    def kill(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()


class DockerRun:
    """The container of a line `docker run` in the manual, once it is healthy."""

    def __init__(self, engine: Engine, line: str, tag: str) -> None:
        parser = argparse.ArgumentParser()
        parser.add_argument("-d", action="store_true")
        parser.add_argument("--name")
        parser.add_argument("-v", dest="volume", default="anonymous:/data")
        parser.add_argument("-p", dest="ports", action="append")
        parser.add_argument("-e", dest="env", action="append", default=[])
        parser.add_argument("image", choices=[tag])
        options = parser.parse_args(line.removeprefix("docker run ").split())
        host, health = Host(), engine.config["Healthcheck"]["Test"][1:]
        self.container = Container(engine, "image", host, options.volume.removesuffix(":/data"), dict(pair.split("=") for pair in options.env))
        self.container.run(*health, status=1)
        self.process = self.container.start(engine.config["Cmd"])
        mappings = (mapping.removeprefix("127.0.0.1:").split(":") for mapping in options.ports)
        self.listeners = {int(inner): host.publish(int(inner), int(outer or 0)) for outer, inner in mappings}
        until("the container is healthy", partial(self.container.run, *health))

    def address(self, port: int) -> str:
        return f"127.0.0.1:{self.listeners[port].getsockname()[1]}"

    def stop(self) -> None:
        stop(self.process)
        for listener in self.listeners.values():
            listener.shutdown(socket.SHUT_RDWR)


def stock_route(address: str, topic: str) -> str:
    """Asks for a route as RocketMQ's classic clients do. Returns the answer's header and body."""
    header = json.dumps({"code": GET_ROUTE, "language": "JAVA", "version": 409, "opaque": 1, "flag": 0, "extFields": {"topic": topic}}).encode()
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), timeout=10) as connection, connection.makefile("rb") as answer:
        connection.sendall(struct.pack(">ii", 4 + len(header), len(header)) + header)
        return answer.read(int.from_bytes(answer.read(4)))[4:].decode()


def console_page(address: str, path: str) -> str:
    connection = HTTPConnection(address, timeout=10)
    connection.request("GET", path)
    return connection.getresponse().read().decode()


def post(address: str, path: str, body: str = "") -> Any:
    connection = HTTPConnection(address, timeout=30)
    connection.request("POST", f"/v1/topics/{path}", body)
    answer = connection.getresponse()
    assert answer.status == 200, answer.read()
    return json.load(answer)


class Cases:
    def __init__(self, engine: Engine, stock: bool) -> None:
        self.engine, self.home, self.stock = engine, engine.home, stock
        # The secret of ADMIN, while a case has access control.
        self.secret: str | None = None
        self.tag = "minimq:" + run("sh", self.home / "bin/minimq", "--version").split()[-1]

    def admin(self, namesrv: str, words: str) -> str:
        account = ["--access-key", ADMIN, "--secret-key", self.secret] if self.secret else []
        return run("sh", self.home / "bin/mqadmin", *words.split(), "-n", namesrv, *account)

    def send(self, namesrv: str, body: str) -> None:
        until(f"{body} is sent", lambda: "SEND_OK" in self.admin(namesrv, f"sendMessage -t Orders -p {body}"))

    def read(self, namesrv: str, *bodies: str) -> None:
        until(f"{bodies} are read", lambda: set(bodies) <= set(re.findall(r"[\w-]+", self.admin(namesrv, "consumeMessage -t Orders"))))

    def serves(self, namesrv: str, proxy: str | None = None) -> None:
        self.send(namesrv, "first-order")
        self.read(namesrv, "first-order")
        if not self.stock:
            return
        java = INTEROP / "java/target/4.9.8"
        client = ["java", f"-Duser.home={self.engine.folder}", "-cp", f"{java}/classes:{java}/lib/*", "minimq.interop.Interop"]
        self.admin(namesrv, "updateTopic -c DefaultCluster -t Stock")
        account = [f"account={ADMIN}:{self.secret}"] if self.secret else []
        print("  Java 4.9.8:", run(*client, namesrv, "pair-send", "pair-receive", "topic=Stock", *account).splitlines()[-1])
        if proxy:
            env = os.environ | {"BIN": str(self.home / "libexec"), "NAMESRV": namesrv, "ENDPOINT": proxy}
            print("  5.x SDKs:", run(INTEROP / "sdks.sh", " normal$", env=env).splitlines()[-1])

    def script(self, home: Path, name: str, *words: str) -> Process:
        """Starts a server as RocketMQ's guides do, in `bin`."""
        env = os.environ | {"HOME": str(self.engine.folder)} | (SMALL if name == "mqbroker" else {})
        with (self.engine.folder / f"{name}.log").open("ab") as log:
            return subprocess.Popen(["sh", name, *words], cwd=home / "bin", env=env, stdout=log, stderr=log)

    def scripts(self) -> None:
        """`sh mq…` start and stop the roles. mqshutdown spares other installations, and a process that has the id of an ended server."""
        other = self.engine.folder / "another installation"
        shutil.copytree(self.home / "bin", other / "bin")
        (other / "libexec").symlink_to(self.home / "libexec")
        foreign = self.script(other, "mqnamesrv", "--listen", "127.0.0.1:9877")
        servers = {role: self.script(self.home, f"mq{role}", "-c", f"../conf/{role}.conf") for role in ("namesrv", "broker", "proxy", "filtersrv")}
        self.admin(LOCAL, "cluster wait")
        self.serves(LOCAL)
        until("the filter server registers", lambda: "127.0.0.1:" in self.admin(LOCAL, "filter list"))
        until("the proxy listens", lambda: socket.create_connection(("127.0.0.1", 8081)))
        listening = [line.split()[3] for line in run("ss", "--listening", "--tcp", "--numeric", "--no-header").splitlines()]
        assert all(address.startswith("127.0.0.1:") for address in listening), listening
        until("the other name server answers", lambda: self.admin("127.0.0.1:9877", "getNamesrvConfig"))

        shutdown = self.home / "bin/mqshutdown"
        run("sh", shutdown, "all", status=2)
        (self.home / f"run/mqnamesrv.{foreign.pid}.1-earlier").touch()
        for role, server in reversed(servers.items()):
            assert f"Send shutdown request to mq{role}({server.pid}) OK" in run("sh", shutdown, role)
            assert server.poll() == 0, role
            assert run("sh", shutdown, role, status=255) == f"No mq{role} running.\n"
        assert not list((self.home / "run").iterdir())
        assert foreign.poll() is None
        run("sh", other / "bin/mqshutdown", "namesrv")
        assert foreign.poll() == 0

    def demo(self) -> None:
        run("sh", self.home / "bin/minimq", "demo")

    def image(self) -> None:
        """The image's own command serves clients on the host through one port, and a new container finds the messages in the volume."""
        config = self.engine.config
        assert int(config["User"].split(":")[0]) != 0 and len(config["Volumes"]) == 1
        _, start, *checks = code_block("start/install.md", "The container image").splitlines()
        first = DockerRun(self.engine, start, self.tag)
        address = first.address(8081)
        self.send(address, "in-the-volume")
        for line in checks:
            run("sh", "-c", f"{self.home}/libexec/{line}")
        assert [message["body"] for message in post(address, "Orders/groups/billing/receive")["messages"]] == ["in-the-volume"]
        post(address, "Orders/messages", "over-http")
        assert says(first.container.log, "name the address at which they reach it")
        first.stop()

        additions = re.findall(r"\| `(-[ep] .*?)` \|", (ROOT / "docs/start/install.md").read_text())
        second = DockerRun(self.engine, " ".join([start, *additions, "-e MINIMQ_BROKERIP1=localhost"]), self.tag)
        self.read(address, "in-the-volume", "over-http")
        assert says(second.container.log, f"that ask there will connect to {address}")
        assert re.search(r"brokerIP1 *= *localhost", self.admin(address, "getBrokerConfig -c DefaultCluster"))
        assert address in stock_route(address, "Orders")
        self.serves(address, address)
        until("the console shows the topic", lambda: "Orders" in console_page(second.address(9877), "/topics"))
        second.stop()

    def testcontainers(self) -> None:
        """The container learns its mapped port after its start. A client may connect as soon as the recipe has ended."""
        start, wait, alter = code_block("reference/installation.md", "Testcontainers").splitlines()
        started = DockerRun(self.engine, start, self.tag)
        address = started.address(8081)
        until("the container is ready", partial(says, started.container.log, wait.split("'")[1]))
        assert "remotingAccessAddr" in stock_route(address, "TBW102")
        started.container.run(*alter.removeprefix("docker exec mq ").replace("$(docker port mq 8081)", address).split())
        assert address in stock_route(address, "TBW102")
        self.serves(address, address)
        started.stop()

    def compose(self) -> None:
        """Each service starts when those it depends on are healthy. Clients on the host reach only the published ports."""
        services = yaml.safe_load((self.home / "container/compose.yaml").read_text())["services"]
        hosts: dict[str, Host] = {}
        processes, ports = [], []
        for name, service in services.items():
            assert service["image"] == self.tag
            assert set(service.get("depends_on", [])) <= set(hosts)
            shared = service.get("network_mode", "").removeprefix("service:")
            host = hosts[name] = hosts[shared] if shared else Host()
            volume, path = service["volumes"][0].split(":")
            assert path in self.engine.config["Volumes"]
            container = Container(self.engine, f"compose-{name}", host, volume, service.get("environment", {}))
            processes.append(container.start(service["command"]))
            until(f"{name} is healthy", partial(container.run, *service["healthcheck"]["test"][1:]))
            for address, outer, inner in (mapping.split(":") for mapping in service.get("ports", [])):
                assert (address, outer) == ("127.0.0.1", inner)
                ports.append(host.publish(int(outer)))
        self.serves(LOCAL, "127.0.0.1:8081")
        assert "127.0.0.1:10920" in self.admin(LOCAL, "filter list")
        self.admin(LOCAL, "cluster health --check --stuck 1")
        for process in reversed(processes):
            stop(process)
        for port in ports:
            port.shutdown(socket.SHUT_RDWR)

    def create_secrets(self) -> dict[str, Env]:
        """Runs the manual's commands, with a `kubectl` that only prints its arguments."""
        script = 'kubectl() { echo "$@"; }\n' + code_block("reference/installation.md", "Kubernetes with separate roles")
        secrets = {}
        for name, options in re.findall(r"(?m)^create secret generic (\S+) (.*)", run("sh", "-ec", script)):
            files = {file: Path(file).read_text() for file in re.findall(r"--from-file (\S+)", options)}
            secrets[name] = files | dict(re.findall(r"--from-literal (\w+)=(\S+)", options))
        return secrets

    def pods(self, file: str, secrets: dict[str, Env]) -> list[Pod]:
        documents = {document["kind"]: document for document in yaml.safe_load_all((self.home / "kubernetes" / file).read_text())}
        service, workload = documents["Service"], documents.get("StatefulSet") or documents["Deployment"]
        spec = workload["spec"]
        assert service["spec"]["selector"] == documents["PodDisruptionBudget"]["spec"]["selector"]["matchLabels"] == spec["selector"]["matchLabels"]
        assert spec["selector"]["matchLabels"] == spec["template"]["metadata"]["labels"]
        pod = spec["template"]["spec"]
        assert {container["image"] for container in pod["containers"]} == {self.tag}
        if workload["kind"] == "Deployment":
            assert 0 < pod["containers"][0]["lifecycle"]["preStop"]["sleep"]["seconds"] < pod["terminationGracePeriodSeconds"]
        else:
            # Brokers register every 30 s.
            assert spec["minReadySeconds"] >= 30 and spec["updateStrategy"]["type"] == "OnDelete"
            # Only then do all pods start, and have their names, before one is ready.
            assert spec["podManagementPolicy"] == "Parallel" and spec["serviceName"] == service["metadata"]["name"]
            assert service["spec"]["clusterIP"] == "None" and service["spec"]["publishNotReadyAddresses"]
        return [Pod(self.engine, workload, index, secrets) for index in range(spec["replicas"])]

    def kubernetes(self) -> None:
        """The pods form a cluster in the worst order of start, and again at new addresses."""
        secrets = self.create_secrets()
        self.secret = secrets["minimq-account"]["MINIMQ_SECRETKEY"]
        name_servers, brokers, proxies = (self.pods(f"{role}.yaml", secrets) for role in ("namesrv", "broker", "proxy"))
        pods = [*proxies, *reversed(brokers), *reversed(name_servers)]
        namesrv = ";".join(f"{pod.name}.minimq-namesrv:9876" for pod in name_servers)

        def start(*new: Pod) -> None:
            for pod in new:
                pod.start()
                until(f"{pod.name} lives", partial(pod.passes, "livenessProbe"))
            for pod in pods:
                until(f"{pod.name} is ready", partial(pod.passes, "readinessProbe"))
            addresses = {pod.host.ip for pod in brokers}
            until("all replicas are in sync", lambda: set(re.findall(r"(?m)^InSyncReplica.*'(.*):10911'", sync_state())) == addresses)

        def sync_state() -> str:
            return self.admin(namesrv, "getSyncStateSet")

        start(*pods)
        self.serves(namesrv)
        proxy = f"{proxies[0].host.ip}:8081"
        self.read(proxy, "first-order")
        until("all filter servers register", lambda: all(f"{pod.host.ip}:10920" in self.admin(namesrv, "filter list") for pod in brokers))
        for address in (namesrv, proxy):
            refusal = run("sh", self.home / "bin/mqadmin", "topic", "produce", "Orders", "anonymous", "-n", address, status=3)
            assert "needs a user and a password" in refusal, refusal
        if self.stock:
            master = next(pod for pod in brokers if re.search(rf"#MasterAddr\s+{pod.host.ip}:", sync_state()))
            master.kill()
            self.send(namesrv, "after-failover")
            start(master)
            for pod in name_servers:
                stop(*pod.processes)
                start(pod)
            for pod in pods:
                pod.kill()
            start(*pods)
            self.send(namesrv, "after-restart")
            self.read(namesrv, "first-order", "after-failover", "after-restart")
        for pod in pods:
            pod.kill()
        self.secret = None


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path, help="an empty folder")
    parser.add_argument("home", type=Path, help="an unpacked archive")
    parser.add_argument("--image", type=Path, help="its image, saved as docker-dir")
    parser.add_argument("--stock", action="store_true", help="also stock clients and failovers")
    parser.add_argument("cases", nargs="+")
    options = parser.parse_intermixed_args()
    assert os.getpid() == 1, "this must run in namespaces of its own: use `check`"
    os.chdir(options.folder)
    cases = Cases(Engine(options.folder, options.home, options.image), options.stock)
    run_cases(options.folder, (getattr(cases, name) for name in options.cases))


main()
