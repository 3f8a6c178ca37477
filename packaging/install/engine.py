"""As much of a container engine as the cases need. It changes the network and the mounts, so `check` runs it in namespaces of its own."""

import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

Env = dict[str, str]
Process = subprocess.Popen[bytes]

ROOT = Path(__file__).resolve().parents[2]
# The address of the bridge, at which hosts reach the cases.
HUB = "10.0.0.1"
# The brokers reserve little of this machine's disk, and do not mind how full it is.
SMALL = {
    "MINIMQ_MAPPEDFILESIZECOMMITLOG": "16777216",
    "MINIMQ_DISKSPACEWARNINGLEVELRATIO": "100",
    "MINIMQ_DISKSPACECLEANFORCIBLYRATIO": "100",
}


def run(*command: str | Path, env: Env | None = None, status: int = 0) -> str:
    done = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=300)
    assert done.returncode == status, f"{' '.join(map(str, command))} ended with {done.returncode}:\n{done.stdout}"
    return done.stdout


def until(what: str, test: Callable[[], object], seconds: int = 60) -> None:
    end, reason = time.monotonic() + seconds, ""
    while time.monotonic() < end:
        try:
            if test():
                return
        except (AssertionError, OSError) as error:
            reason = str(error)
        time.sleep(0.2)
    raise TimeoutError(f"not within {seconds} s: {what}. {reason}")


def stop(*processes: Process) -> None:
    for process in processes:
        process.terminate()
    for process in processes:
        assert process.wait(60) == 0, f"{process.args!r} ended with {process.returncode}"


def says(log: Path, words: str) -> bool:
    return words in log.read_text()


def passes(container: Any, probe: str, ip: str) -> bool:
    """As a kubelet does, it checks no certificate."""
    get = container[probe]["httpGet"]
    assert get["scheme"] == "HTTPS"
    port = next(port["containerPort"] for port in container["ports"] if port["name"] == get["port"])
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = HTTPSConnection(ip, port, timeout=container[probe]["timeoutSeconds"], context=context)
    connection.request("GET", get["path"])
    answer = connection.getresponse()
    assert answer.status == 200, answer.read()
    return True


def code_block(page: str, heading: str, language: str = "bash") -> str:
    """The first block of that language under a heading of the manual."""
    section = (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]
    return str(re.findall(rf"(?s)```{language}\n(.*?)```", section)[0])


def run_cases(folder: Path, cases: Iterable[Callable[[], None]]) -> None:
    """After a failure, it prints the end of what that case has logged."""
    for case in cases:
        start = time.monotonic()
        try:
            case()
        except Exception:
            for log in sorted(folder.glob("*.log")):
                if lines := log.read_text().splitlines():
                    print(f"-- {log.name}", *lines[-25:], sep="\n")
            raise
        for log in folder.glob("*.log"):
            log.write_text("")
        print(f"ok {case.__name__} ({time.monotonic() - start:.0f} s)", flush=True)


def forward(address: tuple[str, int], target: Callable[[], tuple[str, int]]) -> socket.socket:
    """Passes each connection on, until the returned socket is shut down."""
    listener = socket.create_server(address)

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def serve(client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(target()) as server:
            answers = threading.Thread(target=copy, args=(server, client), daemon=True)
            answers.start()
            copy(client, server)
            answers.join()

    def accept() -> None:
        with listener, suppress(OSError):
            while True:
                threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    return listener


class Host:
    """A network namespace at the bridge."""

    count = 0

    def __init__(self) -> None:
        Host.count += 1
        name = f"host{Host.count}"
        self.ip = f"10.0.0.{Host.count + 1}"
        self.enter = [str(shutil.which("nsenter")), f"--net=/run/netns/{name}"]
        run("ip", "netns", "add", name)
        run(*f"ip link add {name} master hub up type veth peer name eth0 netns {name}".split())
        for words in ("link set lo up", "link set eth0 up", f"address add {self.ip}/24 dev eth0"):
            run("ip", "-n", name, *words.split())

    def publish(self, port: int, outer: int | None = None) -> socket.socket:
        """Makes a port reachable at 127.0.0.1, as Docker's proxy does. With the outer port 0, it takes a free one."""
        return forward(("127.0.0.1", port if outer is None else outer), lambda: (self.ip, port))

    def add_ipv6(self) -> str:
        address = f"fd00::{self.ip.split('.')[-1]}"
        run(*"ip address replace fd00::1/64 dev hub nodad".split())
        run(*self.enter, *f"ip address add {address}/64 dev eth0 nodad".split())
        return address

    def reach_only(self, ip: str) -> None:
        for words in ("route flush dev eth0", f"route add {ip} dev eth0"):
            run(*self.enter, "ip", *words.split())


class Engine:
    """Starts containers of an image that podman has saved. Without one, it starts the programs in `home` as the Dockerfile says."""

    def __init__(self, folder: Path, home: Path, image: Path | None) -> None:
        self.folder, self.home = folder, home
        self.root = folder / "root" if image else None
        self.config = self.unpack(image) if image else self.read_dockerfile()
        self.names: dict[str, str] = {}
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        for words in ("link set lo up", "link add hub up type bridge", f"address add {HUB}/24 dev hub"):
            run("ip", *words.split())
        (folder / "resolv.conf").write_text("nameserver 127.0.0.1\n")
        self.name(socket.gethostname(), "127.0.0.1")
        for file in ("hosts", "resolv.conf"):
            run("mount", "--bind", folder / file, f"/etc/{file}")

    def unpack(self, image: Path) -> Any:
        manifest = json.loads((image / "manifest.json").read_text())
        layers = [image / layer["digest"].removeprefix("sha256:") for layer in manifest["layers"]]
        root = self.folder / "root"
        for name in ("dev", "etc/minimq", "proc"):
            (root / name).mkdir(parents=True)
        for layer in layers:
            run("tar", "--numeric-owner", "-xf", layer, "-C", root)
        size = int(run("du", "-sb", root).split()[0])
        print(f"the image has {size / 1e6:.1f} MB")
        assert size < 100e6
        for file in ("hosts", "resolv.conf"):
            (root / "etc" / file).touch()
        return json.loads((image / manifest["config"]["digest"].removeprefix("sha256:")).read_text())["config"]

    def read_dockerfile(self) -> Any:
        lines = [line.split(" ", 1) for line in (self.home / "container/Dockerfile").read_text().splitlines() if line]
        last = dict(lines)
        return {
            "Env": [rest for word, rest in lines if word == "ENV"],
            "User": last["USER"],
            "Volumes": {rest: {} for word, rest in lines if word == "VOLUME"},
            "Cmd": json.loads(last["CMD"].replace("/image.conf", str(self.home / "container/image.conf"))),
            "Healthcheck": {"Test": ["CMD", *json.loads(last["HEALTHCHECK"].split(" CMD ")[1])]},
        }

    def name(self, name: str, ip: str) -> None:
        """Stands in for DNS."""
        self.names[name] = ip
        (self.folder / "hosts").touch()
        # A server that is starting must never find the file empty. A rename would not reach the mounts.
        with (self.folder / "hosts").open("r+") as hosts:
            hosts.write("127.0.0.1 localhost\n" + "".join(f"{ip} {name}\n" for name, ip in self.names.items()))
            hosts.truncate()


class Container:
    """The image with a volume, or with none that can be written."""

    def __init__(self, engine: Engine, name: str, host: Host, volume: str | None, env: Env) -> None:
        self.log = engine.folder / f"{name}.log"
        self.env = dict(pair.split("=", 1) for pair in engine.config["Env"]) | env
        self.enter = host.enter
        self.files = engine.folder / "files" / name
        self.root: Path | None = None
        data = engine.folder / "volumes" / (volume or "none")
        data.mkdir(parents=True, exist_ok=True)
        if not engine.root:
            places = {"/data": str(data), "/usr/local/bin": str(engine.home / "libexec")}
            self.env = {key: places.get(value, value) for key, value in self.env.items()}
            self.enter = [*host.enter, f"--wd={data}"]
            return
        root = self.root = engine.folder / "containers" / f"{name}-{host.ip}"
        root.mkdir(parents=True)
        run("mount", "--bind", "-o", "ro", engine.root, root)
        for path in ("dev", "proc", "etc/hosts", "etc/resolv.conf"):
            run("mount", "--bind", f"/{path}", root / path)
        if volume:
            owner = (root / "data").stat()
            os.chown(data, owner.st_uid, owner.st_gid)
            run("mount", "--bind", data, root / "data")
        user, group = engine.config["User"].split(":")
        unshare = [str(shutil.which("unshare")), f"--root={root}", f"--wd={engine.config['WorkingDir']}", f"--setuid={user}", f"--setgid={group}"]
        self.enter = [*host.enter, *unshare]

    def provide(self, path: str, files: Env) -> None:
        """Mounts a folder with these files. Without an image, the variables that name `path` are redirected instead."""
        self.files.mkdir(parents=True, exist_ok=True)
        for name, content in files.items():
            (self.files / name).write_text(content)
        if self.root:
            run("mount", "--bind", "-o", "ro", self.files, f"{self.root}{path}")
        else:
            self.env = {key: value.replace(path, str(self.files)) for key, value in self.env.items()}

    def start(self, command: list[str]) -> Process:
        env = self.env | SMALL if command[0] in ("mqbroker", "minimq") else self.env
        with self.log.open("ab") as log:
            return subprocess.Popen([*self.enter, *command], env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def run(self, *command: str, status: int = 0) -> str:
        return run(*self.enter, *command, env=self.env, status=status)
