"""Sends and consumes with the defaults of the Python SDK. It takes the same variables as the example `steady`, and prints the same lines."""

import itertools
import os
import time
from typing import Any

import rocketmq  # type: ignore[import-untyped]

TOPIC = os.environ.get("STEADY_TOPIC", "Failover")


def note(what: str, record: str = "") -> None:
    os.write(1, f"{what} 0 {time.time() * 1000:.0f}\n{record}".encode())


class Listener:
    def consume(self, message: Any) -> object:
        note("consuming", f"got {message.body.decode()}\n")
        return rocketmq.ConsumeResult.SUCCESS


account = rocketmq.Credentials(os.environ.get("STEADY_USER", ""), os.environ.get("STEADY_PASSWORD", ""))
configuration = rocketmq.ClientConfiguration(os.environ.get("STEADY_ENDPOINTS", "127.0.0.1:8081"), account)
has_tls = "STEADY_CA" in os.environ
rocketmq.PushConsumer(configuration, "sdk", Listener(), {TOPIC: rocketmq.FilterExpression("*")}, tls_enable=has_tls).startup()
producer = rocketmq.Producer(configuration, [TOPIC], tls_enable=has_tls)
producer.startup()
for number in itertools.count():
    time.sleep(0.05)
    message = rocketmq.Message()
    message.topic, message.body = TOPIC, f"sdk{number}".encode()
    try:
        producer.send(message)
        note("sending", f"acked sdk{number}\n")
    except Exception:
        note("failed")
