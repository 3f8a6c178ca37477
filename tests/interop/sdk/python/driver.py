"""Makes the calls of the Python SDK that the cases ask for; ../harness.py describes the requests. Start it through local.py."""

import json
import os
import sys
import threading
import uuid
from concurrent.futures import Future
from queue import Empty, Queue
from typing import Any

import rocketmq
from rocketmq.grpc_protocol import FilterType
from rocketmq.v5.client.connection.rpc_client import RpcClient

Json = dict[str, Any]
objects: dict[str, Any] = {}
inboxes: dict[str, Queue[Json]] = {}
output = threading.Lock()
ask_for_route = RpcClient.query_topic_route_async


class RouteQuery:
    """Runs the SDK's callback on its event loop. If the answer is there first, a plain future runs it in the caller's thread, where it fails."""

    def __init__(self, future: Future[Any]) -> None:
        self.future = future

    def add_done_callback(self, callback: object) -> None:
        RpcClient.get_channel_io_loop().call_soon_threadsafe(self.future.add_done_callback, callback)


RpcClient.query_topic_route_async = lambda *arguments, **options: RouteQuery(ask_for_route(*arguments, **options))


class Callbacks:
    def __init__(self, client: str) -> None:
        self.inbox = inboxes[client] = Queue()

    def ask(self, message: rocketmq.Message) -> bool:
        answer: Future[bool] = Future()
        self.inbox.put(fields(message, keep(answer)))
        return answer.result()

    def consume(self, message: rocketmq.Message) -> rocketmq.ConsumeResult:
        return rocketmq.ConsumeResult.SUCCESS if self.ask(message) else rocketmq.ConsumeResult.FAILURE

    def check(self, message: rocketmq.Message) -> rocketmq.TransactionResolution:
        return rocketmq.TransactionResolution.COMMIT if self.ask(message) else rocketmq.TransactionResolution.ROLLBACK


def keep(value: object) -> str:
    handle = str(uuid.uuid4())
    objects[handle] = value
    return handle


def fields(message: rocketmq.Message, handle: str) -> Json:
    return {
        "handle": handle,
        "id": message.message_id,
        "topic": message.topic,
        "body": message.body.decode(),
        "tag": message.tag or "",
        "keys": list(message.keys),
        "properties": message.properties,
        "message_group": message.message_group or "",
        "due": message.delivery_timestamp,
        "born": message.born_timestamp,
        "born_host": message.born_host,
        "attempt": message.delivery_attempt,
    }


def start(r: Json) -> None:
    configuration = rocketmq.ClientConfiguration(r["endpoint"], rocketmq.Credentials(r.get("key"), r.get("secret")), r.get("namespace", ""))
    expression = rocketmq.FilterExpression(r["sql"], FilterType.SQL) if "sql" in r else rocketmq.FilterExpression(r.get("tags", "*"))
    tls = r.get("tls", False)
    if r["call"] == "producer":
        client = rocketmq.Producer(configuration, [r["topic"]], Callbacks(r["client"]), tls_enable=tls)
    elif r["call"] == "simple":
        client = rocketmq.SimpleConsumer(configuration, r["group"], {r["topic"]: expression}, tls_enable=tls)
    else:
        client = rocketmq.PushConsumer(configuration, r["group"], Callbacks(r["client"]), {r["topic"]: expression}, tls_enable=tls)
    client.startup()
    objects[r["client"]] = client


def send(producer: rocketmq.Producer, r: Json) -> Json:
    message = rocketmq.Message()
    message.topic = r["topic"]
    message.body = r["body"].encode()
    if "tag" in r:
        message.tag = r["tag"]
    for key in r.get("keys", []):
        message.keys = key  # The setter adds one key.
    for name, value in r.get("properties", {}).items():
        message.add_property(name, value)
    if "message_group" in r:
        message.message_group = r["message_group"]
    if "priority" in r:
        message.priority = r["priority"]
    if "due" in r:
        message.delivery_timestamp = r["due"] // 1000  # The SDK sends seconds, and receives milliseconds.
    transaction = producer.begin_transaction() if r.get("transaction") else None
    receipt = producer.send(message, transaction)
    return {"id": receipt.message_id, "handle": keep(transaction) if transaction else receipt.recall_handle}


def run(r: Json) -> object:
    client: Any = objects.get(r["client"])
    match r["call"]:
        case "producer" | "simple" | "push":
            start(r)
        case "send":
            return send(client, r)
        case "commit":
            objects[r["handle"]].commit()
        case "rollback":
            objects[r["handle"]].rollback()
        case "recall":
            return client.recall_message(r["topic"], r["handle"])
        case "receive":
            return [fields(message, keep(message)) for message in client.receive(32, r["seconds"])]
        case "ack":
            client.ack(objects[r["handle"]])
        case "change":
            client.change_invisible_duration(objects[r["handle"]], r["seconds"])
        case "next":
            try:
                return [inboxes[r["client"]].get(timeout=1)]
            except Empty:
                return []
        case "answer":
            objects[r["handle"]].set_result(r["success"])
        case "close":
            client.shutdown()
        case _:
            raise ValueError(f"no such call: {r}")
    return None


def respond(request: Json) -> None:
    try:
        response = {"result": run(request)}
    except Exception as error:
        response = {"error": f"{type(error).__name__}: {error}"}
    with output:
        print(json.dumps({"request": request["request"], **response}), flush=True)


for line in sys.stdin:
    threading.Thread(target=respond, args=[json.loads(line)]).start()
os._exit(0)  # The threads of open clients would keep the process alive.
