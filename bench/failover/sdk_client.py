"""Sends and consumes with the defaults of the Python SDK."""

import os
import time

import rocketmq  # type: ignore[import-untyped]


def note(what: str) -> None:
    os.write(1, f"{what} 0 {time.time() * 1000:.0f}\n".encode())


class Listener:
    def consume(self, _message: object) -> object:
        note("consuming")
        return rocketmq.ConsumeResult.SUCCESS


configuration = rocketmq.ClientConfiguration("127.0.0.1:8081", rocketmq.Credentials())
rocketmq.PushConsumer(configuration, "sdk", Listener(), {"Failover": rocketmq.FilterExpression("*")}).startup()
producer = rocketmq.Producer(configuration, ["Failover"])
producer.startup()
while True:
    time.sleep(0.05)
    message = rocketmq.Message()
    message.topic, message.body = "Failover", b"sdk"
    try:
        producer.send(message)
        note("sending")
    except Exception:
        note("failed")
