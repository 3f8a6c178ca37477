"""The load under which the cases restart nodes."""

import re
import subprocess
from pathlib import Path

from engine import ROOT, Env, until


def classic_java(folder: Path, name_servers: str) -> list[str]:
    """The command of RocketMQ's client 4.9.8, with the user and the TLS options of docs/operate/deploy.md."""
    java = ROOT / "tests/interop/java/target/4.9.8"
    tls = re.findall(r"`(-Dtls\.enable.*?)`", (ROOT / "docs/operate/deploy.md").read_text())[0]
    jvm = ["java", *tls.split(), f"-Duser.home={folder}", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", f"{java}/classes:{java}/lib/*"]
    suite = ["failover", "topic=Orders", "journal=/dev/null", f"while={folder}", "account=shop:secret-of-shop", "ledger=true"]
    return [*jvm, "minimq.interop.Interop", name_servers, *suite]


class Application:
    """A client that sends and consumes. It writes `acked BODY` and `got BODY` to its file."""

    def __init__(self, folder: Path, name: str, command: list[str], env: Env) -> None:
        self.name, self.log = name, folder / f"{name}.log"
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, env=env, cwd=env["HOME"], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def bodies(self, what: str) -> set[str]:
        return set(re.findall(rf"(?m)^{what} (\S+)\n", self.log.read_text()))

    def wait_for_sends(self) -> None:
        before = len(self.bodies("acked"))
        until(f"{self.name} sends", lambda: len(self.bodies("acked")) >= before + 10)

    def wait_until_it_gets(self, bodies: set[str]) -> None:
        until(f"{self.name} gets all that was acknowledged", lambda: bodies <= self.bodies("got"), seconds=150)
