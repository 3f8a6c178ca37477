"""The cases. Each runs once for each SDK, with a topic and a group of its own.

To show that a message does not arrive, a case waits for another one that lies behind it in the same queue, or is due later.
"""

import re
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from threading import Event, Thread
from typing import Any

from harness import BIN, INSTALLED, LIMIT, PYTHON, REPOSITORY, CallFailed, Client, Cluster, Driver, Json, Ours, Processes, StockAdmin, equal, until

FIELDS: Json = {"tag": "TagA", "keys": ["key-1", "key-2"], "properties": {"colour": "red", "名前": "値 & = 1"}}
TEXT = "Grüße, 你好, 🦀"
LANGUAGES = {"java": r"JAVA\b.*5\.2\.2", "python": r"PYTHON\b.*5\.1\.2", "node": r"NODE_JS\b.*1\.0\.8"}


@dataclass
class Case:
    cluster: Cluster
    driver: Driver
    java: Driver
    name: str

    def prepare(self, kind: str = "NORMAL", queues: int = 1, fifo: bool = False, retries: int = 16) -> Client:
        """Creates the topic and the group, and returns a producer."""
        self.cluster.topic(self.name, kind, queues)
        self.cluster.group(self.name, fifo, retries)
        return self.client("producer")

    def client(self, kind: str, **options: object) -> Client:
        return Client(self.driver, kind, self.name, **{"endpoint": self.cluster.endpoint, "group": self.name, **options})

    def classic(self, call: str, **arguments: object) -> Any:
        # On a busy machine, that client's first request for a route can exceed its fixed 3 s.
        return until(call, lambda: self.java.call(call, namesrv=self.cluster.namesrv, topic=self.name, **arguments), tolerate=True)

    def dead_letter(self, receipt: Json) -> None:
        until("the dead letter", lambda: receipt["id"] in self.cluster.admin("printMsg", "-t", f"%DLQ%{self.name}"), tolerate=True)


def now() -> int:
    return time.time_ns() // 1_000_000


def bodies(messages: list[Json]) -> list[str]:
    return [message["body"] for message in messages]


def is_whole(message: Json, topic: str, identifier: str, body: str, since: int) -> None:
    equal([message[field] for field in ("topic", "id", "tag", "attempt", "body")], [topic, identifier, FIELDS["tag"], 1, body])
    equal(sorted(message["keys"]), FIELDS["keys"])
    equal({key: message["properties"].get(key) for key in FIELDS["properties"]}, FIELDS["properties"])
    # The Python SDK sends whole seconds.
    assert since // 1000 * 1000 <= message["born"] <= now(), f"born at {message['born']}, sent after {since}"
    assert message["born_host"], "no born host"


def normal(c: Case) -> None:
    since = now()
    receipt = c.prepare().send(TEXT, **FIELDS)
    is_whole(c.client("simple").consume(1)[0], c.name, receipt["id"], TEXT, since)


def fifo(c: Case) -> None:
    producer = c.prepare("FIFO", queues=4, fifo=True)
    numbers = [str(n) for n in range(10)]
    for number in numbers:
        for group in "abc":
            producer.send(number, message_group=group)
    messages = c.client("simple").consume(30)
    for group in "abc":
        equal(bodies([message for message in messages if message["message_group"] == group]), numbers)


def priorities(c: Case) -> None:
    producer = c.prepare("PRIORITY", queues=4)
    for priority in (2, 9, 1):
        producer.send(str(priority), priority=priority)
    equal(bodies(c.client("simple").consume(3)), ["9", "2", "1"])


def timed(c: Case) -> None:
    producer, consumer = c.prepare("DELAY"), c.client("simple")
    due = (now() // 1000 + 5) * 1000
    producer.send("timed", due=due)
    message = consumer.take()
    assert now() >= due, f"{due - now()} ms early"
    equal((message["body"], message["due"]), ("timed", due))


def recall(c: Case) -> None:
    producer = c.prepare("DELAY")
    due = (now() // 1000 + 20) * 1000
    receipt = producer.send("recalled", due=due)
    equal(producer.call("recall", handle=receipt["handle"]), receipt["id"])
    producer.send("kept", due=due + 2000)
    equal(c.client("simple").take()["body"], "kept")


def transaction(c: Case) -> None:
    producer = c.prepare("TRANSACTION")
    producer.send("open", transaction=True)
    for end in ("rollback", "commit"):
        producer.call(end, handle=producer.send(end, transaction=True)["handle"])
    equal(c.client("simple").take()["body"], "commit")


def check_back(c: Case) -> None:
    producer, since = c.prepare("TRANSACTION"), now()
    for body in ("rollback", "commit"):
        receipt = producer.send(body, transaction=True, **FIELDS)
        # The broker repeats its question until it has the answer.
        while (asked := producer.take())["id"] != receipt["id"]:
            producer.finish(asked, success=False)
        is_whole(asked, c.name, receipt["id"], body, since)
        producer.finish(asked, success=body == "commit")
    equal(c.client("simple").take()["body"], "commit")


def simple_redelivery(c: Case) -> None:
    producer, consumer = c.prepare(), c.client("simple")
    producer.send("acknowledged")
    consumer.finish(consumer.take(seconds=10))
    receipt, since = producer.send("left"), now()
    first, second = consumer.take(seconds=10), consumer.take()
    assert now() - since >= 10_000, f"came again after {now() - since} ms"
    equal([(message["id"], message["attempt"]) for message in (first, second)], [(receipt["id"], 1), (receipt["id"], 2)])
    consumer.finish(second)


def simple_change(c: Case) -> None:
    producer, consumer = c.prepare(), c.client("simple")
    producer.send("longer")
    longer = consumer.take(seconds=10)
    consumer.call("change", handle=longer["handle"], seconds=600)
    producer.send("shorter")
    consumer.call("change", handle=consumer.take(seconds=600)["handle"], seconds=12)
    again = consumer.take()
    equal((again["body"], again["attempt"]), ("shorter", 2))
    consumer.finish(longer)


def push(c: Case) -> None:
    producer, consumer = c.prepare(queues=4), c.client("push")
    sent = [producer.send(str(n))["id"] for n in range(50)]
    equal(sorted(message["id"] for message in consumer.consume(50)), sorted(sent))


def push_retry(c: Case) -> None:
    producer, consumer = c.prepare(retries=2), c.client("push")
    for body, results in (("recovers", [False, True]), ("fails", [False] * 3)):
        receipt, failed = producer.send(body), 0
        for attempt, success in enumerate(results, 1):
            message = consumer.take()
            equal((message["id"], message["attempt"]), (receipt["id"], attempt))
            assert now() - failed >= 1000, f"attempt {attempt} came after {now() - failed} ms, before the group's pause had ended"
            failed = now()
            consumer.finish(message, success)
    c.dead_letter(receipt)
    equal(consumer.poll(), [])


def push_fifo(c: Case) -> None:
    producer = c.prepare("FIFO", fifo=True, retries=2)
    receipts = {body: producer.send(body, message_group="a") for body in ("first", "recovers", "fails", "last")}
    consumer = c.client("push")
    for body, success in [("first", True), ("recovers", False), ("recovers", True), *[("fails", False)] * 3, ("last", True)]:
        message = consumer.take()
        equal(message["body"], body)
        consumer.finish(message, success)
    c.dead_letter(receipts["fails"])


def push_holds(c: Case) -> None:
    producer, consumer = c.prepare(), c.client("push")
    producer.send("held")
    held = consumer.take()
    # Our broker renews in steps of 20 s.
    end = now() + 30_000
    while now() < end:
        equal(consumer.poll(), [])
    consumer.finish(held)


def tags(c: Case) -> None:
    producer = c.prepare()
    # "Aa" and "BB" have the same hash.
    for tag in ("Aa", "BB", "Other", "Last"):
        producer.send(tag, tag=tag)
    equal(bodies(c.client("simple", tags="Aa || Last").consume(2)), ["Aa", "Last"])


def sql(c: Case) -> None:
    producer = c.prepare()
    for price, region in (("5", "eu"), ("20", "eu"), ("25", "us"), ("30", "eu")):
        producer.send(price, properties={"price": price, "region": region})
    equal(bodies(c.client("simple", sql="price > 10 AND region = 'eu'").consume(2)), ["20", "30"])


def to_classic(c: Case) -> None:
    since = now()
    receipt = c.prepare().send(TEXT * 1000, **FIELDS)
    is_whole(c.classic("classic-read")[0], c.name, receipt["id"], TEXT * 1000, since)


def from_classic(c: Case) -> None:
    c.cluster.topic(c.name)
    c.cluster.group(c.name)
    consumer, since = c.client("simple"), now()
    for body in (TEXT, TEXT * 1000):
        identifier = c.classic("classic-send", body=body, **FIELDS)
        is_whole(consumer.consume(1)[0], c.name, identifier, body, since)


def first_use(c: Case) -> None:
    receipt = c.client("producer").send("first")
    equal(c.client("simple").take()["id"], receipt["id"])


def connections(c: Case) -> None:
    c.prepare().send("hello")
    consumer = c.client("simple")
    consumer.consume(1)

    def shown(*words: str) -> bool:
        return bool(re.search(LANGUAGES[c.driver.sdk], c.cluster.admin(*words, "-g", c.name)))

    until("the consumer is shown", lambda: shown("consumerConnection"), tolerate=True)
    until("the producer is shown", lambda: shown("producerConnection", "-t", c.name), tolerate=True)
    consumer.call("close")


def deployed_filter(c: Case) -> None:
    producer = c.prepare()
    c.cluster.admin("filter", "deploy", c.name, str(REPOSITORY / "filtersrv/examples/limit.wat"))
    attach = f"filter attach {c.name} -g {c.name} -t {c.name} --param limit=20".split()
    until("the filter is attached", lambda: c.cluster.admin(*attach), tolerate=True)
    for price in ("30", "20", "25", "10"):
        producer.send(price, properties={"price": price})
    equal(bodies(c.client("simple").consume(2)), ["20", "10"])


def refused(what: str, action: Callable[[], object], reason: str = "40100") -> None:
    try:
        action()
    except CallFailed as error:
        assert re.search(reason, str(error)), f"{what}: {error}"
    else:
        raise AssertionError(f"{what} is not refused")


def refused_start(c: Case) -> None:
    c.prepare()
    # The push consumer for Python only logs why its settings were refused.
    for kind in ["simple"] if c.driver.sdk == "python" else ["simple", "push"]:
        refused("a bad filter", partial(first_poll, c, kind, sql="colour >"), "40010")
        refused("a long group", partial(first_poll, c, kind, group="g" * 121), "at most 120")


def first_poll(c: Case, kind: str, **options: object) -> None:
    c.client(kind, **options).poll()


def namespaces(c: Case) -> None:
    for namespace in ("trial", "live"):
        c.cluster.topic(f"{namespace}%{c.name}", "MIXED")
        producer = c.client("producer", namespace=namespace)
        producer.send(namespace)
    for kind, namespace in (("simple", "trial"), ("push", "live")):
        consumer = c.client(kind, namespace=namespace)
        message = consumer.consume(1)[0]
        equal((message["topic"], message["body"]), (c.name, namespace))
        assert message["id"] in c.cluster.admin("printMsg", "-t", f"{namespace}%{c.name}")
    producer.send("checked", transaction=True)
    equal(producer.consume(1)[0]["topic"], c.name)
    equal(bodies(consumer.consume(1)), ["checked"])


def stock_consumer_status(processes: Processes, cluster: Cluster, drivers: dict[str, Driver]) -> None:
    stock = StockAdmin(processes, cluster, "any-user", "any-secret")
    for sdk, driver in drivers.items():
        c = Case(cluster, driver, drivers["java"], f"status-{sdk}")
        c.prepare().send("hello")
        c.client("simple" if sdk == "node" else "push").consume(1)
        until("consumerStatus", partial(stock.run, f"consumerStatus -g {c.name}", "Rebalance OK", scope=""), tolerate=True)


def access_control(c: Case) -> None:
    """The cluster has the accounts of accounts.yml."""
    user = {"key": "SdkUser", "secret": "sdk-user-secret"}
    c.cluster.topic("ReadOnly")
    c.cluster.topic(c.name)
    producer = c.client("producer", **user)
    receipt = producer.send("allowed")
    equal(c.client("simple", **user).consume(1)[0]["id"], receipt["id"])
    # The Python SDK only logs why it got no route.
    no_route = "failed to fetch topic" if c.driver.sdk == "python" else "40100"
    refused("a wrong secret", lambda: c.client("producer", key="SdkUser", secret="wrong-secret").send("no"), no_route)
    refused("no account, from an address of the white list", lambda: c.client("producer").send("no"), no_route)
    refused("a send without permission", lambda: producer.send("no", topic="ReadOnly"))
    refused("a group without permission", lambda: c.client("simple", group="Forbidden", **user).poll())


def users(processes: Processes, drivers: dict[str, Driver]) -> None:
    """The stock tool manages a user and its ACL, and every SDK obeys each change at once."""
    root = 'initAuthenticationUser={"username":"root","password":"root-secret"}'
    cluster = Ours(processes, "users", "authenticationEnabled=true", "authorizationEnabled=true", root)
    stock = StockAdmin(processes, cluster, "root", "root-secret")
    until("the stock tool", lambda: stock.run("listUser", "root .*Super"), tolerate=True)
    stock.run("createUser -u app -p first-secret")
    stock.run("updateUser -u app -p app-secret")
    stock.run("createAcl -s User:app -r Topic:App-*,Group:App-* -a Pub,Sub -d Allow -i 127.0.0.0/8")
    assert "secret" not in stock.run("getUser -u app", "app .*Normal +enable")
    stock.run("getAcl -s User:app", r"Custom +Group:App-\* +\[Pub, Sub\] +\[127.0.0.0/8\] +Allow")
    stock.run("listAcl -r Topic", "User:app +Custom +Topic:App-")
    user = {"key": "app", "secret": "app-secret"}
    producers = []
    for sdk, driver in drivers.items():
        c = Case(cluster, driver, drivers["java"], f"App-{sdk}")
        stock.run(f"updateTopic -t {c.name} -r 1 -w 1")
        producers.append(c.client("producer", **user))
        receipt = producers[-1].send("allowed")
        equal(c.client("simple", **user).consume(1)[0]["id"], receipt["id"])
    for change, may_send in [
        ("updateAcl -s User:app -r Topic:App-* -a Sub -d Allow", False),
        ("createAcl -s User:app -r Topic:* -a All -d Allow", True),
        ("updateUser -u app -s disable", False),
        ("updateUser -u app -s enable", True),
        ("deleteAcl -s User:app -r Topic:*", False),
        ("updateUser -u app -t Super", True),
        ("deleteUser -u app", False),
    ]:
        stock.run(change)
        for producer in producers:
            if may_send:
                producer.send("allowed")
            else:
                refused(f"{producer.driver.sdk} after {change}", partial(producer.send, "no"))


PORTABLE = [push_holds, recall, simple_redelivery, simple_change, push_retry, push_fifo, push, timed, check_back, transaction]
PORTABLE += [normal, fifo, tags, sql, to_classic, from_classic]
OURS_ONLY = [refused_start, namespaces, connections, first_use, deployed_filter, priorities]


class Traffic:
    """A producer, a push consumer and a simple consumer of one SDK, which go on whatever fails."""

    def __init__(self, c: Case, sending: Event, consuming: Event) -> None:
        self.name = c.name
        self.acknowledged: list[str] = []
        self.arrived: dict[str, set[str]] = {"push": set(), "simple": set()}
        self.sender = repeat(sending, partial(self.send, c.prepare(queues=4)))
        for kind in self.arrived:
            c.cluster.group(f"{c.name}-{kind}")
            repeat(consuming, partial(self.consume, c.client(kind, group=f"{c.name}-{kind}")))

    def send(self, producer: Client) -> None:
        self.acknowledged.append(producer.send("hello")["id"])
        time.sleep(0.1)

    def consume(self, consumer: Client) -> None:
        for message in consumer.poll(seconds=10):
            self.arrived[consumer.kind].add(message["id"])
            consumer.finish(message)

    def flows(self, when: str) -> None:
        count = len(self.acknowledged) + 10
        until(f"{self.name} sends {when}", lambda: len(self.acknowledged) >= count)
        self.all_arrive(when)

    def all_arrive(self, when: str) -> None:
        so_far = list(self.acknowledged)
        for kind, arrived in self.arrived.items():
            until(f"the {kind} consumer of {self.name} has all messages {when}", partial(arrived.issuperset, so_far))


def repeat(wanted: Event, step: Callable[[], None]) -> Thread:
    def loop() -> None:
        # The driver may end while a last receive is waiting.
        with suppress(EOFError):
            while wanted.is_set():
                try:
                    step()
                except CallFailed:
                    time.sleep(0.25)

    thread = Thread(target=loop)
    thread.start()
    return thread


def failover(processes: Processes, drivers: dict[str, Driver]) -> None:
    cluster = Ours(processes, "failover", elected=True)

    def in_sync() -> int:
        return len(re.findall(r"(?m)^InSyncReplica.*alive=true", cluster.admin("getSyncStateSet", "-b", "broker-a")))

    def flows(when: str) -> None:
        since = now()
        for traffic in all_traffic:
            traffic.flows(when)
        print(f"failover: all SDKs send and have all messages {(now() - since) / 1000:.0f} s {when}\n", end="")

    until("three replicas in sync", lambda: in_sync() == 3, tolerate=True)
    sending, consuming = Event(), Event()
    sending.set()
    consuming.set()
    try:
        all_traffic = [Traffic(Case(cluster, driver, drivers["java"], f"failover-{sdk}"), sending, consuming) for sdk, driver in drivers.items()]
        flows("after their start")
        master = re.findall(r'\b0"?: ?"(127[0-9.:]+)"', cluster.admin("topicRoute", "-t", all_traffic[0].name))[0]
        cluster.brokers[master].kill()
        flows("after the master was killed")
        cluster.proxy.kill()
        cluster.proxy.wait()
        cluster.start_proxy()
        flows("after the proxy was restarted")
        sending.clear()
        for traffic in all_traffic:
            traffic.sender.join()
            traffic.all_arrive("at the end")
    finally:
        sending.clear()
        consuming.clear()


def first_steps(processes: Processes, sdk: str) -> None:
    language, suffix = ("python", "py") if sdk == "python" else ("js", "mjs")
    interpreter = PYTHON if sdk == "python" else ["node"]
    name = f"first-steps-{sdk}"
    full_disk = ["--set", "diskSpaceWarningLevelRatio=100"]
    processes.serve(name, BIN / "minimq", "--memory", "--port", str(processes.free_ports()), *full_disk, ready="Stop it")
    endpoint = re.findall(r"(?m)^  proxy +(\S+)", processes.log(name))[0]
    folder = processes.folder / name
    folder.mkdir()
    (folder / "node_modules").symlink_to(INSTALLED / "node/node_modules")
    blocks = re.findall(f"(?s)```{language}\n(.*?)```", (REPOSITORY / "docs/develop/clients.md").read_text())
    for role, block in zip(("producer", "consumer"), blocks, strict=True):
        assert "127.0.0.1:8081" in block, f"the {role} has another address"
        (folder / f"{role}.{suffix}").write_text(block.replace("127.0.0.1:8081", endpoint))
    producer = processes.serve(f"{name}-producer", *interpreter, folder / f"producer.{suffix}", ready="stored as")
    equal(producer.wait(LIMIT), 0)
    identifier = re.findall(r"stored as (\w+)", processes.log(f"{name}-producer"))[0]
    processes.serve(f"{name}-consumer", *interpreter, folder / f"consumer.{suffix}", ready=f"{identifier} hello")
