#!/usr/bin/env python3
"""Measures sends of 1 KiB directly and through the gateway, beside RocketMQ's broker and its remoting proxy, and prints a table.

Needs `cargo build --release --workspace --bins`, Java, Maven, `unshare`, `ip`, and 10 GB of disk.
"""

import argparse
import json
import os
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from compare import spread
from systems import Figure, cpu_seconds, download_jars, our_broker, run, server, settings

BROKER = "broker-a"
OPENED_PACKAGES = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
# RocketMQ's proxy refuses a topic without a type.
CREATE_TOPIC = "updateTopic -t Bench -r 8 -w 8 -a +message.type=NORMAL"


@dataclass(frozen=True)
class Entry:
    """A port that takes sends, and the processes that serve it. A system lists its broker's own port first."""

    name: str
    port: int
    pids: list[int]

    def send(self, programs: Path, seconds: float) -> Figure:
        os.sync()
        load = ["--addr", f"127.0.0.1:{self.port}", "--broker-name", BROKER, "--seconds", seconds, "--warmup", 0, "--pid", self.pids[0]]
        begun = cpu_seconds(*self.pids)
        rate = Figure.of(json.loads(run(programs / "minimq-bench", "send", *load, "--json"))).rate
        return Figure(rate, (cpu_seconds(*self.pids) - begun) * 1e3 / (rate * seconds))


@contextmanager
def ours(programs: Path, folder: Path) -> Iterator[list[Entry]]:
    names, direct, inner, separate = 19876, 20911, 18081, 18082
    address = f"127.0.0.1:{names}"
    keys = [f"namesrvAddr={address}", f"brokerName={BROKER}", f"grpcServerPort={inner}"]
    with (
        tempfile.TemporaryDirectory(dir=folder) as store,
        server(names, programs / "mqnamesrv", "--listen", address, *settings(f"kvConfigPath={store}/names/kvConfig.json")),
        our_broker(programs, Path(store), direct, *keys, has_proxy=True) as broker,
        server(separate, programs / "mqproxy", "-n", address, *settings("bindAddress=127.0.0.1", f"grpcServerPort={separate}")) as proxy,
    ):
        run(programs / "mqadmin", *CREATE_TOPIC.split(), "-n", address, "-b", f"127.0.0.1:{direct}")
        yield [
            Entry("mini-MQ, direct", direct, [broker]),
            Entry("mini-MQ, gateway in the broker", inner, [broker]),
            Entry("mini-MQ, gateway in `mqproxy`", separate, [broker, proxy]),
        ]


@contextmanager
def rocketmq(programs: Path, jars: Path, folder: Path) -> Iterator[list[Entry]]:
    names, direct, proxied = 9876, 10911, 8080
    address = f"127.0.0.1:{names}"
    with tempfile.TemporaryDirectory(dir=folder) as home:

        def java(heap: str, main_class: str) -> list[str]:
            properties = [f"-Duser.home={home}", f"-Drocketmq.home.dir={home}", f"-Drocketmq.namesrv.addr={address}"]
            return ["java", f"-Xms{heap}", f"-Xmx{heap}", *OPENED_PACKAGES, *properties, "-cp", f"{jars}/*", f"org.apache.rocketmq.{main_class}"]

        broker_file, proxy_file = Path(home, "broker.conf"), Path(home, "proxy.json")
        broker_file.write_text(f"brokerName={BROKER}\nbrokerIP1=127.0.0.1\nwaitTimeMillsInSendQueue=5000\nosPageCacheBusyTimeOutMills=5000\n")
        proxy_file.write_text(json.dumps({"localServeAddr": "127.0.0.1"}))
        with server(names, *java("256m", "namesrv.NamesrvStartup")), server(direct, *java("2g", "broker.BrokerStartup"), "-c", broker_file) as broker:
            # This also registers the broker, without which the proxy does not start.
            run(programs / "mqadmin", *CREATE_TOPIC.split(), "-n", address, "-b", f"127.0.0.1:{direct}")
            with server(proxied, *java("1g", "proxy.ProxyStartup"), "-pc", proxy_file) as proxy:
                yield [Entry("RocketMQ 5.5.0, direct", direct, [broker]), Entry("RocketMQ 5.5.0, remoting proxy", proxied, [broker, proxy])]


def measure(options: argparse.Namespace, jars: Path) -> None:
    figures: dict[str, list[Figure]] = defaultdict(list)
    shares: dict[str, list[float]] = defaultdict(list)

    def one_round(entries: list[Entry]) -> None:
        for entry in entries:
            figures[entry.name].append(entry.send(options.programs, options.seconds))
            shares[entry.name].append(figures[entry.name][-1].rate / figures[entries[0].name][-1].rate)

    def warm_up(entries: list[Entry], seconds: float) -> None:
        for entry in entries:
            entry.send(options.programs, seconds)

    # One RocketMQ serves all rounds, so that its code stays compiled. Our broker is new in each, so that its log does not fill the disk.
    with rocketmq(options.programs, jars, options.folder) as theirs:
        warm_up(theirs, options.warmup)
        for _ in range(options.rounds):
            with ours(options.programs, options.folder) as entries:
                warm_up(entries, 0.3)
                one_round(entries)
            one_round(theirs)
    print("| system | k/s | of the direct rate | CPU |\n|---|---|---|---|")
    for name, rounds in figures.items():
        rates, cpu = [figure.rate for figure in rounds], [figure.cpu for figure in rounds]
        print(f"| {name} | {spread(rates, 1)} | {spread(shares[name], 2)} | {spread(cpu, 1)} |")


def main() -> None:
    target = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target")).resolve()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("--programs", type=Path, default=target / "release", help="the folder of our programs")
    parser.add_argument("--rounds", type=int, default=5, help="how often each port is measured")
    parser.add_argument("--seconds", type=float, default=2, help="the length of a measurement")
    parser.add_argument("--warmup", type=float, default=30, help="the seconds of load that each of RocketMQ's ports gets first")
    parser.add_argument("--folder", type=Path, default=Path(tempfile.gettempdir()), help="where stores are made and removed again")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.warmup) <= 0:
        parser.error("--rounds, --seconds and --warmup must be above 0")
    if not (options.programs / "minimq-bench").exists():
        raise SystemExit("first run: cargo build --release --workspace --bins")
    jars = download_jars("rocketmq.xml", target / "compare/rocketmq")
    if not options.isolated:
        # RocketMQ's proxy listens on all addresses, and has no key to change that. Java must be able to resolve the host's name.
        unshare = "unshare --user --map-root-user --net --uts --pid --fork --mount-proc --kill-child".split()
        set_up = 'ip link set lo up && hostname localhost && exec "$@"'
        os.execvp(unshare[0], [*unshare, "sh", "-c", set_up, "sh", sys.executable, *sys.argv, "--isolated"])
    measure(options, jars)


if __name__ == "__main__":
    main()
