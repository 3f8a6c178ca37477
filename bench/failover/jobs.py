"""Four workers handle jobs over HTTP, behind the shipped balancer, while the master of three default nodes is killed three times."""

import argparse
import base64
import json
import ssl
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any

from balanced import ADDRESS, BalancedNodes, Gateway
from machines import Machines, wait_until
from nodes import SERVER

WORKERS = 4
SENDERS = 8
KILLS = 3
PASSWORD = "secret-of-the-workers"
PATIENCE_SECONDS = 120


class Client:
    def __init__(self, authorities: Path, account: str = f"workers:{PASSWORD}", source: str = "") -> None:
        context = ssl.create_default_context(cafile=authorities)
        self.connection = HTTPSConnection(ADDRESS, timeout=40, source_address=(source, 0), context=context)
        self.headers = {"Authorization": f"Basic {base64.b64encode(account.encode()).decode()}"}

    def post(self, path: str, body: str = "") -> tuple[int, Any]:
        """Repeats the request while the guide says so."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline:
            try:
                self.connection.request("POST", f"/v1/topics/Jobs/{path}", body, self.headers)
                answer = self.connection.getresponse()
                result = answer.status, json.load(answer)
                if answer.status not in (429, 503, 504):
                    return result
            except (OSError, HTTPException):
                self.connection.close()
            time.sleep(0.2)
        raise TimeoutError(path)

    def receive(self, group: str) -> list[Any]:
        status, answer = self.post(f"groups/{group}/receive?max=32&wait=1s&invisible=10s")
        assert status == 200, answer
        return list(answer["messages"])

    def acknowledge(self, group: str, messages: list[Any]) -> None:
        status, answer = self.post(f"groups/{group}/ack", json.dumps({"receipts": [message["receipt"] for message in messages]}))
        assert status in (200, 409), answer


def wait_for(count: int, done: Callable[[], int]) -> None:
    """Waits as long as the jobs advance."""
    while (before := done()) < count:
        wait_until(f"more than {before} jobs", lambda: done() > before)


def kill_masters(nodes: BalancedNodes, count: int, done: Callable[[], int]) -> None:
    """Spreads the kills over `count` jobs."""
    for kill in range(1, KILLS + 1):
        wait_for(kill * count // (KILLS + 2), done)
        wait_until("a whole set", nodes.is_whole)
        master = nodes.master()
        print(f"killing the master {master} after {done()} jobs", flush=True)
        assert done() < count, "the jobs have ended before the last kill"
        nodes.machines.stop(master, SERVER)
        nodes.machines.start(master, SERVER)


class Jobs:
    def __init__(self, nodes: BalancedNodes, count: int) -> None:
        self.nodes, self.count = nodes, count
        self.handled: list[str] = []
        self.repeats: list[int] = []
        self.is_over = threading.Event()

    def send(self, first: int) -> None:
        client = Client(self.nodes.authorities)
        for job in range(first, self.count, SENDERS):
            status, answer = client.post(f"messages?dedupId={job}", str(job))
            assert status == 200, answer
            if answer["duplicate"]:
                self.repeats.append(job)

    def work(self) -> None:
        client = Client(self.nodes.authorities)
        while not self.is_over.is_set():
            if messages := client.receive("workers"):
                self.handled.extend(message["body"] for message in messages)
                client.acknowledge("workers", messages)

    def done(self) -> int:
        return len(set(self.handled))

    def run(self) -> None:
        with ThreadPoolExecutor(SENDERS + WORKERS) as threads:
            tasks = [threads.submit(self.send, first) for first in range(SENDERS)] + [threads.submit(self.work) for _ in range(WORKERS)]
            try:
                kill_masters(self.nodes, self.count, self.done)
                wait_for(self.count, self.done)
            finally:
                self.is_over.set()
                for task in tasks:
                    task.result()


def check(nodes: BalancedNodes, count: int) -> None:
    for line in (
        "topic create Jobs --set dedup.window=3600",
        f"user create workers -p {PASSWORD}",
        "user grant workers Pub,Sub Topic:Jobs Group:workers",
    ):
        assert nodes.admin(line), line
    assert Client(nodes.authorities, "workers:wrong-password").post("messages", "x")[0] == 401
    assert Client(nodes.authorities).post("groups/others/receive")[0] == 403
    jobs = Jobs(nodes, count)
    jobs.run()
    stored = Counter(nodes.admin("topic consume Jobs --each body").split())
    assert stored == Counter(map(str, range(count))), f"{stored.total()} messages are stored for {len(stored)} jobs"
    for log in nodes.machines.folder.rglob("*"):
        if log.suffix in (".out", ".log"):
            assert not any(password in log.read_text() for password in (PASSWORD, "wrong-password")), log
    print(f"{count} jobs, each stored once. {len(jobs.repeats)} sends were repeats, and {len(jobs.handled) - count} deliveries.")


def run_on_nodes(check: Callable[[BalancedNodes, int], None], description: str | None) -> None:
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--programs", type=Path, default="target/release")
    parser.add_argument("--jobs", type=int, default=20_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        machines = Machines(Path(folder))
        try:
            check(BalancedNodes(machines, options.programs.resolve(), Gateway.LOST), options.jobs)
        finally:
            machines.stop_all()


if __name__ == "__main__":
    run_on_nodes(check, __doc__)
