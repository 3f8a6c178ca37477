"""Sends two jobs with the generated client, and works them off. See ../sdk/generated_clients.py."""

import sys
from pathlib import Path

from openapi_client import ApiClient, BatchMessage, Configuration, DefaultApi, Receipts, SendBatchRequest

url, topic, body = sys.argv[1:]
mq = DefaultApi(ApiClient(Configuration(host=url)))

mq.send(topic, Path(body).read_bytes())
mq.send_batch(topic, SendBatchRequest(messages=[BatchMessage(body="batched")]))
for _ in range(2):
    (job,) = mq.receive(topic, "workers", worker="python").messages
    print(job.body, job.born)
    mq.ack(topic, "workers", Receipts(receipts=[job.receipt]))
print(mq.get_status(topic, "workers").backlog)
