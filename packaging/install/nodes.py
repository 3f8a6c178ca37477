"""Runs docs/operate/deploy.md as it is typed, on three hosts and under load, and starts nodes as the shipped files do. `check nodes` runs this."""

import argparse
import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import yaml

from application import Application, classic_java
from engine import ROOT, Container, Engine, Env, Host, Process, code_block, passes, run, run_cases, says, stop, until

PAGE = (ROOT / "docs/operate/deploy.md").read_text()
NAMES = ("mq1", "mq2", "mq3")
NAME_SERVERS = ";".join(f"{name}:9876" for name in NAMES)
READY = "mini-MQ is ready"
MAX_IDLE_MIB = 40
# Copies to the folder that stands for a machine's home.
SCP = """#!/bin/sh
[ "$1" != -r ] || shift
exec cp -rp "$1" "$HOME/../${2%:}/"
"""


@dataclass
class Block:
    """A code block of the page. Its first line says where it is typed."""

    place: str
    script: str

    @staticmethod
    def under(heading: str) -> "Block":
        section = PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
        [(place, script)] = re.findall(r"(?s)```sh\n# On (.*?)\n(.*?)```", section)
        return Block(place, script)


class Machine:
    def __init__(self, engine: Engine, name: str, env: Env) -> None:
        self.engine, self.name, self.home = engine, name, engine.folder / name
        self.env = env | {"HOME": str(self.home)}
        self.log = engine.folder / f"{name}.log"
        self.host = Host()
        self.home.mkdir()
        engine.name(f"{name} minimq", self.host.ip)

    def shell(self, script: str) -> list[str]:
        return [*self.host.enter, f"--wd={self.home}", "bash", "-ec", script]

    def start(self, line: str) -> None:
        self.line, self.earlier = line, self.log.stat().st_size if self.log.exists() else 0
        with self.log.open("ab") as log:
            self.node = subprocess.Popen(self.shell(f"exec {line}"), env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def wait_until_ready(self) -> None:
        until(f"{self.name} is ready", lambda: READY.encode() in self.log.read_bytes()[self.earlier :])

    def kill(self) -> None:
        self.node.kill()
        self.node.wait()

    def set_link(self, state: str) -> None:
        run(*self.host.enter, "ip", "link", "set", "eth0", state)

    def own_memory_mib(self) -> float:
        return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{self.node.pid}/status").read_text())[0]) / 1024


class Page:
    def __init__(self, engine: Engine, built: Path) -> None:
        self.engine, self.built, folder = engine, built, engine.folder
        (folder / "bin").mkdir()
        (folder / "bin/scp").write_text(SCP)
        (folder / "bin/scp").chmod(0o755)
        env = {"PATH": f"{folder / 'bin'}:{engine.home / 'libexec'}:{os.environ['PATH']}"}
        self.computer = folder / "computer"
        self.computer.mkdir()
        self.env = env | {"HOME": str(self.computer)}
        self.machines = [Machine(engine, name, env) for name in NAMES]
        self.applications: list[Application] = []
        self.begun = time.monotonic()

    def on_computer(self, script: str) -> str:
        return run("bash", "-ec", f"cd\n{script}", env=self.env)

    def type(self, heading: str) -> str:
        """Types the block under a heading. If that starts nodes, it waits until they are ready."""
        block = Block.under(heading)
        if block.place == "your computer":
            return self.on_computer(block.script)
        machines = [machine for machine in self.machines if block.place in ("each machine", machine.name)]
        assert machines, block.place
        if not block.script.startswith("minimq node "):
            return "".join(run(*machine.shell(block.script), env=machine.env) for machine in machines)
        for machine in machines:
            machine.start(block.script)
        for machine in machines:
            machine.wait_until_ready()
        return ""

    def empty_all(self) -> None:
        for machine in self.machines:
            machine.kill()
            shutil.rmtree(machine.home / "minimq-data")

    def three_new_nodes(self) -> None:
        self.type("Make the key")
        begun = time.monotonic()
        self.type("Start the nodes")
        print(f"  three new nodes are ready after {time.monotonic() - begun:.1f} s")
        assert "hello" in self.type("Connect")
        self.type("Give an application its user")
        memory = max(machine.own_memory_mib() for machine in self.machines)
        print(f"  an idle node has at most {memory:.0f} MiB of its own")
        assert memory < MAX_IDLE_MIB
        self.empty_all()
        shutil.rmtree(self.computer / ".config")

    def start_applications(self) -> None:
        folder, authorities = self.engine.folder, "cluster.ca.pem"
        # Each client names a group of its own. The address rule must hold through each proxy and each slave that forwards.
        self.on_computer("mqadmin createAcl -c DefaultCluster -s User:shop -r 'Topic:Orders,Group:*' -a Pub,Sub -d Allow -i 10.0.0.1")
        # The filter keeps only what our client sends.
        self.on_computer(f"mqadmin filter deploy cheap {ROOT}/filtersrv/examples/limit.wat")
        self.on_computer("mqadmin filter attach cheap -g filtered -t Orders --param limit=100")
        env = self.env | {"STEADY_USER": "shop", "STEADY_PASSWORD": "secret-of-shop", "STEADY_CA": authorities}
        sdk = [f"{self.built}/sdks/python/bin/python", f"{ROOT}/tests/interop/sdk/python/local.py", f"{ROOT}/bench/failover/sdk_client.py"]
        sdk_env = env | {"STEADY_ENDPOINTS": "minimq:8081", "STEADY_TOPIC": "Orders", "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": authorities}
        self.applications = [
            Application(folder, "ours", [f"{self.built}/debug/examples/steady", NAME_SERVERS, "Orders"], env),
            Application(folder, "java", classic_java(folder, NAME_SERVERS), env),
            Application(folder, "sdk", sdk, sdk_env),
        ]

    def step(self, done: str) -> None:
        for application in self.applications:
            application.wait_for_sends()
        print(f"  {done}, after {time.monotonic() - self.begun:.0f} s", flush=True)

    def consume(self, options: str) -> set[str]:
        return set(self.on_computer(f"mqadmin topic consume Orders --each body {options}").splitlines())

    def life_of_a_cluster(self) -> None:
        first = self.machines[0]
        self.type("Make the key")
        self.type("Or begin with one machine")
        self.type("Connect")
        self.type("Give an application its user")
        self.start_applications()
        self.step("one node serves")
        filtered = self.consume("-g filtered --max 5")

        stop(first.node)
        self.type("Start the nodes")
        self.step("it has grown to three")

        for machine in self.machines:
            stop(machine.node)
            machine.start(machine.line)
            machine.wait_until_ready()
        until("all nodes are ready", partial(self.type, "Restart or upgrade"))
        self.step("all are restarted by SIGTERM")

        for machine in self.machines:
            machine.set_link("down")
            machine.kill()
            shutil.rmtree(machine.home / "minimq-data")
            until("the others take messages", partial(self.on_computer, "mqadmin topic produce Orders meanwhile"))
            machine.set_link("up")
            machine.start(machine.line)
            machine.wait_until_ready()
        self.step("each machine is lost and replaced")

        for machine in self.machines:
            machine.node.send_signal(signal.SIGKILL)
        for machine in self.machines:
            machine.node.wait()
        self.type("Start the nodes")
        self.step("all are killed at once, and back")

        acked = {application.name: application.bodies("acked") for application in self.applications}
        everything = set.union(*acked.values())
        self.type("Back up")
        for application in self.applications:
            application.wait_until_it_gets(everything)
            application.process.kill()
        filtered |= self.consume("-g filtered")
        assert acked["ours"] <= filtered and all(body.startswith("ours") for body in filtered)

        self.empty_all()
        self.type("Restore")
        self.type("Start the nodes")
        assert everything <= self.consume("")
        self.on_computer("mqadmin topic produce Orders restored --access-key shop --secret-key secret-of-shop\nmqadmin cluster status")
        print(f"  the restored cluster has all {len(everything)} acknowledged messages")
        self.empty_all()


class ShippedFiles:
    """Starts three nodes and one backup with the commands of each file. Paths of secrets, data and backups lead into the scratch folder."""

    def __init__(self, engine: Engine) -> None:
        self.engine, self.secrets = engine, engine.folder / "secrets"
        self.secrets.mkdir()
        self.backup_disk = engine.folder / "backup-disk"
        self.backup_disk.mkdir()
        run(engine.home / "libexec/minimq", "node", "key", self.secrets / "cluster.key")
        shutil.copy(self.secrets / "cluster.admin.yml", self.secrets / "backup.yml")
        (self.secrets / "passphrase").write_text("a long passphrase\n")

    def words(self, command: Iterable[str], volume: str) -> list[str]:
        data = self.engine.folder / "volumes" / volume
        places = {
            "/etc/minimq": self.secrets,
            "/var/lib/minimq": data,
            "/node": data,
            "/mnt/minimq-backup": self.backup_disk,
            "/usr/local/bin/": "",
            "$(NAMESPACE)": "mq",
        }
        return [re.sub("|".join(map(re.escape, places)), lambda found: str(places[found[0]]), word) for word in command]

    def start(self, name: str, command: list[str]) -> tuple[Host, Process]:
        host = Host()
        self.engine.name(name, host.ip)
        return host, Container(self.engine, name, host, name, {}).start(self.words(command, name))

    def serve_and_back_up(self, names: list[str], node: list[str], backup: list[str], env: Env) -> None:
        nodes = [self.start(name, node) for name in names]
        health = self.engine.config["Healthcheck"]["Test"][1:]
        for name, (host, _) in zip(names, nodes, strict=True):
            until(f"{name} is ready", partial(Container(self.engine, name, host, name, {}).run, *health))
        container = Container(self.engine, names[0], nodes[0][0], names[0], env)
        backup = self.words(backup, names[0])
        assert "mount another disk" in container.run(*backup, status=3)
        assert not list(self.backup_disk.iterdir())
        run("mount", "-t", "tmpfs", "tmpfs", self.backup_disk)
        self.back_up(container, backup, self.backup_disk)
        run("umount", self.backup_disk)
        stop(*(process for _, process in nodes))

    def back_up(self, container: Container, backup: list[str], disk: Path) -> None:
        account = ["--credentials", f"{self.secrets}/backup.yml", "--tls-ca", f"{self.secrets}/cluster.ca.pem", "-n", "127.0.0.1:9876"]
        container.run("mqadmin", "topic", "produce", "Orders", "hello", *account)
        container.run(*backup)
        assert list(disk.glob("*/manifest"))

    def systemd(self) -> None:
        conf = self.engine.home / "conf"
        env = dict(re.findall(r"(?m)^(\w+)=(.*)$", re.sub(r"\bmq(\d)", r"unit\1", (conf / "node.env").read_text())))

        def command(unit: str) -> list[str]:
            [line] = re.findall(r"(?m)^ExecStart=(.*)$", (conf / "systemd" / unit).read_text())
            return shlex.split(re.sub(r"\$\{?(\w+)\}?", lambda found: env[found[1]], line))

        for unit in conf.glob("systemd/*.service"):
            text = unit.read_text()
            assert "\nRestart=" not in text or "\nStartLimitIntervalSec=0\n" in text.split("[Service]")[0], unit
        assert "\nProtectSystem=strict" not in (conf / "systemd/minimq-backup.service").read_text()
        assert "OnCalendar=" in (conf / "systemd/minimq-backup.timer").read_text()
        self.serve_and_back_up(env["PEERS"].split(","), command("minimq-node.service"), command("minimq-backup.service"), env)

    def compose(self) -> None:
        """Compose gets no variables from the shell, as under cron."""
        names = ["compose1", "compose2", "compose3"]
        folder = self.engine.home / "container"
        [line] = (line for line in code_block("start/install.md", "With Compose").splitlines() if "PEERS=" in line)
        run("env", "-C", folder, "sh", "-c", line.replace(",".join(NAMES), ",".join(names)))
        env = {"PATH": os.environ["PATH"], "HOME": str(folder)}
        services = yaml.safe_load(run("docker-compose", "--file", folder / "compose.node.yaml", "--profile", "backup", "config", env=env))["services"]
        assert {service["network_mode"] for service in services.values()} == {"host"}
        self.serve_and_back_up(names, services["node"]["command"], services["backup"]["command"], {})

    def kubernetes(self) -> None:
        """Pods start before DNS knows any of them, and get new addresses at each start."""
        files = sorted((self.engine.home / "kubernetes/nodes").iterdir())
        documents: dict[tuple[str, str], Any] = {
            (document["kind"], document["metadata"]["name"]): document for file in files for document in yaml.safe_load_all(file.read_text())
        }
        service, spec = documents["Service", "minimq"]["spec"], documents["StatefulSet", "minimq"]["spec"]
        assert service["clusterIP"] == "None" and service["publishNotReadyAddresses"] and spec["podManagementPolicy"] == "Parallel"
        pod = spec["template"]["spec"]
        [apart] = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert apart["labelSelector"]["matchLabels"] == spec["template"]["metadata"]["labels"] == service["selector"]
        [container] = pod["containers"]
        [job] = documents["CronJob", "minimq-backup"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        names = [f"minimq-{index}.{spec['serviceName']}" for index in range(spec["replicas"])]

        hosts = [Host() for _ in names]
        pods = [Container(self.engine, name, host, name, {}) for name, host in zip(names, hosts, strict=True)]
        processes = [pod.start(self.words(container["command"], name)) for name, pod in zip(names, pods, strict=True)]
        for pod in pods:
            until("the pod waits for its name", partial(says, pod.log, "waiting for an address"))
        for name, host in zip(names, hosts, strict=True):
            self.engine.name(name, host.ip)
        for index, name in enumerate(names):
            for host in hosts:
                until(f"{host.ip} is ready", partial(passes, container, "readinessProbe", host.ip))
            stop(processes[index])
            hosts[index], processes[index] = self.start(name, container["command"])
        for host in hosts:
            until(f"{host.ip} is ready", partial(passes, container, "readinessProbe", host.ip))
            assert passes(container, "startupProbe", host.ip) and passes(container, "livenessProbe", host.ip)
        backup = Container(self.engine, "job", hosts[0], "job", {})
        self.back_up(backup, self.words(job["command"], "job"), self.engine.folder / "volumes/job")
        stop(*processes)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path, help="an empty folder")
    parser.add_argument("home", type=Path, help="an unpacked archive")
    parser.add_argument("built", type=Path, help="the folder `target`")
    parser.add_argument("cases", nargs="*", help="only these")
    options = parser.parse_args()
    assert os.getpid() == 1, "this must run in namespaces of its own: use `check`"
    os.chdir(options.folder)
    engine = Engine(options.folder, options.home, None)
    page, files = Page(engine, options.built), ShippedFiles(engine)
    cases = (page.three_new_nodes, page.life_of_a_cluster, files.systemd, files.compose, files.kubernetes)
    run_cases(options.folder, (case for case in cases if not options.cases or case.__name__ in options.cases))


main()
