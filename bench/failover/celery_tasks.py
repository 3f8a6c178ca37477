"""The Celery application of `celery_jobs.py`, for its senders and its worker."""

import os
from pathlib import Path
from typing import Any

import botocore.httpsession  # type: ignore[import-untyped]
from celery import Celery  # type: ignore[import-untyped]

# The worker receives with the CAs in the file that this function names.
botocore.httpsession.where = lambda: os.environ["AWS_CA_BUNDLE"]

app = Celery(broker=os.environ["JOBS_BROKER"])
app.conf.broker_transport_options = {"region": "us-east-1", "is_secure": True, "visibility_timeout": 30, "polling_interval": 0}
app.conf.task_acks_late = True
app.conf.worker_prefetch_multiplier = 100


def finish(task: Any, job: int) -> None:
    """Every tenth job fails at first."""
    if job % 10 == 0 and task.request.retries == 0:
        raise task.retry(countdown=1)
    with Path(os.environ["JOBS_DONE"]).open("a") as done:
        done.write(f"{job}\n")


job_task = app.task(finish, bind=True, name="finish")
