"""Celery finishes tasks with retries and delays, behind the shipped balancer, while the master of three default nodes is killed three times."""

import importlib
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from balanced import ADDRESS, BalancedNodes
from jobs import PASSWORD, kill_masters, run_on_nodes, wait_for
from machines import CLIENTS

SENDERS = 4


def send(task: Any, jobs: range) -> None:
    """Every seventh job is delayed. A failed send is an error, because the SDK and Celery repeat it themselves."""
    for job in jobs:
        task.apply_async([job], countdown=2 if job % 7 == 0 else None)


def check(nodes: BalancedNodes, count: int) -> None:
    for line in (f"user create workers -p {PASSWORD}", "user grant workers Pub,Sub Topic:celery Group:celery"):
        assert nodes.admin(line), line
    done_file = nodes.machines.folder / "done"
    done_file.touch()
    os.environ.update(JOBS_BROKER=f"sqs://workers:{PASSWORD}@{ADDRESS}", JOBS_DONE=str(done_file), AWS_CA_BUNDLE=str(nodes.authorities))
    os.environ.update(AWS_EC2_METADATA_DISABLED="true", no_proxy="*", PYTHONPATH=str(Path(__file__).parent))
    nodes.machines.start(CLIENTS, "celery", sys.executable, "-B", "-m", "celery", "-A", "celery_tasks", "worker", "--concurrency=4")
    # It reads those variables when it is imported.
    task = importlib.import_module("celery_tasks").job_task

    def done() -> Counter[str]:
        return Counter(done_file.read_text().split())

    began = time.monotonic()
    try:
        with ThreadPoolExecutor(SENDERS) as threads:
            senders = [threads.submit(send, task, range(first, count, SENDERS)) for first in range(SENDERS)]
            kill_masters(nodes, count, lambda: len(done()))
            for sender in senders:
                sender.result()
        wait_for(count, lambda: len(done()))
        assert set(done()) == set(map(str, range(count)))
    except BaseException:
        print(nodes.machines.output(CLIENTS, "celery").read_text()[-5000:])
        raise
    print(f"{count} tasks were finished in {time.monotonic() - began:.0f} s. {done().total() - count} ran a second time.")


if __name__ == "__main__":
    run_on_nodes(check, __doc__)
