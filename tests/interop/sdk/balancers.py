"""Two proxies behind nginx, behind HAProxy, and in a list of endpoints. ../balancers.sh starts this."""

import os
import re
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from threading import Event

from cases import Case, Traffic
from harness import BIN, LIMIT, REPOSITORY, Client, Cluster, Driver, Ours, Processes, equal, numbers, settings, until


class Proxy:
    def __init__(self, cluster: Ours, port: int, *keys: str) -> None:
        self.cluster = cluster
        self.address = f"127.0.0.1:{port}"
        self.health_port = port + 1
        self.keys = [f"grpcServerPort={port}", "metricsExporterType=PROM", f"metricsPromExporterPort={self.health_port}", *keys]
        self.start()

    def start(self) -> None:
        keys = settings("metricsPromExporterHost=127.0.0.1", *self.keys)
        self.process = self.cluster.processes.serve(f"proxy{next(numbers)}", BIN / "mqproxy", "-n", self.cluster.namesrv, *keys)

    def stop(self) -> None:
        self.process.terminate()
        equal(self.process.wait(LIMIT), 0)


def documented(language: str, replacements: dict[str, str]) -> str:
    """A configuration of the manual, with this run's addresses and files."""
    text: str = re.findall(f"(?s)```{language}\n(.*?)```", (REPOSITORY / "docs/reference/proxy.md").read_text())[0]
    for old, new in replacements.items():
        assert old in text, f"the configuration of {language} lacks {old}"
        text = text.replace(old, new)
    for address in re.findall(r"(?m)^\s*(?:listen|bind|server)\b.*\d{4}.*", text):
        assert "127.0.0.1:" in address, f"not on loopback: {address}"
    return text


def start_balancer(processes: Processes, name: str, port: int, *arguments: str | Path) -> None:
    process = processes.start(name, Path(os.environ["BALANCERS"]) / name, *arguments)

    def listens() -> bool:
        assert process.poll() is None, f"{name} has ended: {processes.log(name)}"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    until(f"{name} listens", listens)


def nginx(cluster: Ours, drivers: dict[str, Driver]) -> None:
    processes = cluster.processes
    folder = processes.folder
    port = processes.free_ports()
    proxies = [Proxy(cluster, port + 2), Proxy(cluster, port + 4)]
    request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -keyout mq.key -out mq.pem"
    equal(processes.start("openssl", *request.split()).wait(LIMIT), 0)
    replacements = {"listen 8080": f"listen 127.0.0.1:{port}", "listen 8443": f"listen 127.0.0.1:{port + 1}", "/etc/nginx": str(folder)}
    site = documented("nginx", replacements | {f"proxy-{n}:8081": proxy.address for n, proxy in enumerate(proxies, 1)})
    paths = "".join(f"{kind}_temp_path nginx-{kind};" for kind in ("client_body", "fastcgi", "proxy", "scgi", "uwsgi"))
    # One process, so that no worker outlives a kill.
    (folder / "nginx.conf").write_text(f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {paths}\n{site} }}")
    start_balancer(processes, "nginx", port + 1, "-p", folder, "-c", "nginx.conf", "-e", "stderr")
    # Only the SDK for Java uses TLS by default.
    restart_under_load("nginx", proxies, {driver: f"127.0.0.1:{port + 1 if sdk == 'java' else port}" for sdk, driver in drivers.items()})


def haproxy(cluster: Ours, drivers: dict[str, Driver]) -> None:
    processes = cluster.processes
    port = processes.free_ports()
    proxies = [Proxy(cluster, port + n, "grpcProxyProtocolFrom=127.0.0.1") for n in (2, 4)]
    servers = {f"proxy-{n}:8081 check port 5560": f"{proxy.address} check port {proxy.health_port}" for n, proxy in enumerate(proxies, 1)}
    (processes.folder / "haproxy.cfg").write_text(documented("haproxy", servers | {"bind :8081": f"bind 127.0.0.1:{port}"}))
    start_balancer(processes, "haproxy", port, "-db", "-n", "200", "-f", "haproxy.cfg")
    restart_under_load("haproxy", proxies, dict.fromkeys(drivers.values(), f"127.0.0.1:{port}"))


def endpoints(cluster: Ours, drivers: dict[str, Driver]) -> None:
    port = cluster.processes.free_ports()
    proxies = [Proxy(cluster, port), Proxy(cluster, port + 2)]
    # The SDK for Node.js takes a list for one host name.
    restart_under_load("endpoints", proxies, dict.fromkeys([drivers["java"], drivers["python"]], ";".join(proxy.address for proxy in proxies)))


CASES: list[Callable[[Ours, dict[str, Driver]], None]] = [nginx, haproxy, endpoints]


class PatientCase(Case):
    def client(self, kind: str, **options: object) -> Client:
        # On a busy machine, a start can exceed the SDK's own time limit.
        return until(f"the {kind} client of {self.name}", partial(super().client, kind, **options), tolerate=True)


class PacedTraffic(Traffic):
    """Sends no faster than its consumers receive, so that a slow machine builds up no backlog."""

    def send(self, producer: Client) -> None:
        if len(self.acknowledged) < min(map(len, self.arrived.values())) + 10:
            super().send(producer)
        else:
            time.sleep(0.1)


class HeldMessage:
    """A message whose handler works through all restarts. Its group has no retries, so one counted attempt makes it a dead letter."""

    def __init__(self, c: Case) -> None:
        producer = c.prepare(retries=0)
        # Larger than the requests that nginx takes by default.
        until(f"a send to {c.name}", partial(producer.send, os.urandom(600_000).hex()), tolerate=True)
        self.consumer = c.client("push")
        self.message = self.consumer.take()


def restart_under_load(name: str, proxies: list[Proxy], endpoint_of: dict[Driver, str]) -> None:
    cluster = proxies[0].cluster

    def case(driver: Driver, kind: str) -> Case:
        return PatientCase(Cluster(cluster.namesrv, endpoint_of[driver]), driver, driver, f"{name}-{kind}-{driver.sdk}")

    def flows(when: str) -> None:
        list(threads.map(lambda traffic: traffic.flows(when), all_traffic))

    threads = ThreadPoolExecutor(len(endpoint_of))
    sending, consuming = Event(), Event()
    sending.set()
    consuming.set()
    try:
        all_held = list(threads.map(lambda driver: HeldMessage(case(driver, "held")), endpoint_of))
        all_traffic = list(threads.map(lambda driver: PacedTraffic(case(driver, "load"), sending, consuming), endpoint_of))
        flows("after their start")
        # Each in turn, because a client may use only one of them.
        for proxy in proxies:
            proxy.stop()
            flows("with one proxy")
            proxy.start()
            flows("after a restart")
        sending.clear()
        for traffic in all_traffic:
            traffic.sender.join()
            traffic.all_arrive("at the end")
    finally:
        sending.clear()
        consuming.clear()
    for held in all_held:
        held.consumer.finish(held.message)
    # A broker makes this topic with the first dead letter of a group.
    equal(re.findall(f"%DLQ%{name}-\\S+", cluster.admin("topicList")), [])
    print(f"{name}: all {sum(len(traffic.acknowledged) for traffic in all_traffic)} acknowledged messages have arrived\n", end="")
