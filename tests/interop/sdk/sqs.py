"""Amazon's tool and SDKs, and Celery, against a plain `minimq` and against a node. `../sqs.sh` starts it."""

import hashlib
import json
import os
import re
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import boto3
from botocore.exceptions import ClientError

from harness import BIN, INSTALLED, LIMIT, REPOSITORY, Cluster, Processes, equal, run, until

GUIDE = REPOSITORY / "docs/develop/sqs.md"
# As a generated password might be.
PASSWORD = "a/secret+of=workers"


def example(language: str, address: str) -> str:
    (block,) = re.findall(rf"(?s)```{language}\n(.*?)```", GUIDE.read_text())
    return str(block).replace("localhost:8081", address)


def client(endpoint: str, **account: str) -> Any:
    return boto3.Session(**account).client("sqs", endpoint_url=endpoint)


@contextmanager
def refused(code: str, exception: type[Exception] = ClientError) -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        assert issubclass(type(error), exception), repr(error)
        equal(error.response["Error"]["Code"], code)
    else:
        raise AssertionError(f"not refused with {code}")


def check_examples(processes: Processes, address: str) -> None:
    assert '"Body": "hello"' in run(processes.folder, "bash", "-ec", example("bash", address))
    (processes.folder / "tasks.py").write_text(example("python", address))
    worker = processes.serve("celery", "celery", "-A", "tasks", "worker", "--concurrency=1", "--loglevel=info", ready="ready.")
    try:
        run(processes.folder, "python", "-c", "from tasks import greet; greet.delay('world'); greet.apply_async(['later'], countdown=1)")
        until("both tasks", lambda: processes.log("celery").count("succeeded") == 2)
        sqs = client(f"http://{address}")

        def attributes() -> Any:
            return sqs.get_queue_attributes(QueueUrl="celery", AttributeNames=["All"])["Attributes"]

        equal(attributes()["VisibilityTimeout"], "1800")
        until("their deletion", lambda: attributes()["ApproximateNumberOfMessagesNotVisible"] == "0")
    finally:
        # A kill would leave its child behind.
        worker.terminate()
        worker.wait(LIMIT)


def digest_of(attributes: dict[str, Any]) -> str:
    """As Amazon's developer guide defines it. The SDKs for Java, .NET and Ruby refuse any other."""

    def with_length(part: bytes) -> bytes:
        return len(part).to_bytes(4) + part

    digest = hashlib.md5()
    for name, value in sorted(attributes.items()):
        digest.update(with_length(name.encode()) + with_length(value["DataType"].encode()))
        is_binary = "BinaryValue" in value
        digest.update(b"\2" + with_length(value["BinaryValue"]) if is_binary else b"\1" + with_length(value["StringValue"].encode()))
    return digest.hexdigest()


def check_sdks(folder: Path, endpoint: str) -> None:
    sqs = client(endpoint)
    errors = sqs.exceptions
    with refused("AWS.SimpleQueueService.NonExistentQueue", errors.QueueDoesNotExist):
        sqs.get_queue_url(QueueName="orders.fifo")
    queue = {"QueueUrl": sqs.create_queue(QueueName="orders.fifo", Attributes={"FifoQueue": "true"})["QueueUrl"]}
    equal(queue["QueueUrl"], f"{endpoint}/000000000000/orders.fifo")
    with refused("QueueAlreadyExists", errors.QueueNameExists):
        sqs.create_queue(QueueName="orders.fifo", Attributes={"FifoQueue": "true", "VisibilityTimeout": "1"})
    sqs.set_queue_attributes(**queue, Attributes={"ContentBasedDeduplication": "true"})
    equal(sqs.list_queues(QueueNamePrefix="orders")["QueueUrls"], [queue["QueueUrl"]])

    attributes = {
        "city": {"DataType": "String", "StringValue": "Köln"},
        "Total": {"DataType": "Number.cents", "StringValue": "250"},
        "picture": {"DataType": "Binary", "BinaryValue": b"\0\xff"},
    }
    entries = [{"Id": body, "MessageBody": body, "MessageGroupId": "g", "MessageAttributes": attributes} for body in "ab"]
    for sent in sqs.send_message_batch(**queue, Entries=entries)["Successful"]:
        equal(sent["MD5OfMessageAttributes"], digest_of(attributes))
    for body in "ab":
        (message,) = sqs.receive_message(**queue, WaitTimeSeconds=20, MessageAttributeNames=["All"])["Messages"]
        equal((message["Body"], message["MessageAttributes"], message["MD5OfMessageAttributes"]), (body, attributes, digest_of(attributes)))
        equal(sqs.delete_message_batch(**queue, Entries=[{"Id": "a", "ReceiptHandle": message["ReceiptHandle"]}])["Failed"], [])
    with refused("AWS.SimpleQueueService.MessageNotInflight", errors.MessageNotInflight):
        sqs.change_message_visibility(**queue, ReceiptHandle=message["ReceiptHandle"], VisibilityTimeout=0)
    with refused("ReceiptHandleIsInvalid", errors.ReceiptHandleIsInvalid):
        sqs.delete_message(**queue, ReceiptHandle="made up")
    with refused("AWS.SimpleQueueService.UnsupportedOperation", errors.UnsupportedOperation):
        sqs.tag_queue(**queue, Tags={"a": "b"})
    sqs.purge_queue(**queue)
    sqs.delete_queue(**queue)
    run(folder, "node", INSTALLED / "node/sqs.mjs", endpoint)


def check_node(processes: Processes) -> None:
    folder, first = processes.folder, processes.free_ports()
    run(folder, BIN / "minimq", "node", "key", "cluster.key")
    options = ["--peers", "127.0.0.1", "--port", str(first), "--key", "cluster.key", "--data", "node", "--no-console", "--filter-servers", "0"]
    processes.serve("node", BIN / "minimq", "node", *options, "--set=diskSpaceWarningLevelRatio=100", ready="is ready")
    authorities, endpoint = str(folder / "cluster.ca.pem"), f"https://127.0.0.1:{first + 4}"
    admin, password = re.findall(r'Key: "?([^"\s]+)', (folder / "cluster.admin.yml").read_text())
    os.environ.update(AWS_CA_BUNDLE=authorities, NODE_EXTRA_CA_CERTS=authorities, AWS_ACCESS_KEY_ID=admin, AWS_SECRET_ACCESS_KEY=password)
    check_sdks(folder, endpoint)
    # Without an archive, a node keeps messages for 72 hours.
    with refused("InvalidAttributeValue"):
        client(endpoint).create_queue(QueueName="lasting", Attributes={"MessageRetentionPeriod": "345600"})

    for line in (f"user create workers -p {PASSWORD}", "user grant workers Pub,Sub Topic:celery Group:celery"):
        Cluster(f"127.0.0.1:{first}", "").admin(*line.split(), "--credentials", str(folder / "cluster.admin.yml"), "--tls-ca", authorities)
    worker = client(endpoint, aws_access_key_id="workers", aws_secret_access_key=PASSWORD)
    queue = {"QueueUrl": worker.create_queue(QueueName="celery", Attributes={"VisibilityTimeout": "1800"})["QueueUrl"]}
    worker.send_message(**queue, MessageBody="x")
    equal(worker.receive_message(**queue, WaitTimeSeconds=20)["Messages"][0]["Body"], "x")
    with refused("AccessDenied"):
        worker.purge_queue(**queue)
    with refused("AccessDenied"):
        worker.create_queue(QueueName="other")
    with refused("SignatureDoesNotMatch"):
        client(endpoint, aws_access_key_id="workers", aws_secret_access_key="a guess").list_queues()

    # Some SDKs choose HTTP/2, where the signed host is no header.
    curl = ["curl", "-s", "--http2", "--cacert", authorities, "--aws-sigv4", "aws:amz:anywhere:sqs", "--user", f"workers:{PASSWORD}"]
    listed, version = run(folder, *curl, "-H", "X-Amz-Target: AmazonSQS.ListQueues", "-d", "{}", "-w", "%{http_version}", endpoint).splitlines()
    equal((json.loads(listed), version), ({"QueueUrls": [queue["QueueUrl"]]}, "2"))


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        # The SDKs must neither use this machine's own account nor look for one in the network. One that falls back on Amazon's
        # address gets no further than a closed local port.
        for variable in [variable for variable in os.environ if variable.startswith("AWS_") or variable.endswith("_CA_BUNDLE")]:
            del os.environ[variable]
        os.environ.update(HOME=name, PATH=f"{INSTALLED}/python/bin:{os.environ['PATH']}", AWS_EC2_METADATA_DISABLED="true", no_proxy="127.0.0.1")
        os.environ.update(AWS_REGION="eu-west-1", AWS_DEFAULT_REGION="eu-west-1", AWS_ACCESS_KEY_ID="any", AWS_SECRET_ACCESS_KEY="any")
        processes = Processes(folder, first_port=27000)
        try:
            first = processes.free_ports()
            os.environ.update(https_proxy=f"http://127.0.0.1:{first + 19}")
            options = ["--port", str(first), "--no-console", "--set=diskSpaceWarningLevelRatio=100"]
            processes.serve("minimq", BIN / "minimq", *options, ready="is ready")
            check_examples(processes, f"127.0.0.1:{first + 4}")
            check_sdks(folder, f"http://127.0.0.1:{first + 4}")
            check_node(processes)
            for server in ("minimq", "node"):
                assert "panicked" not in processes.log(server) and PASSWORD not in processes.log(server), processes.log(server)
            print("ok: the aws tool, Celery, boto3 and the SDK for Node.js")
        finally:
            processes.stop()


if __name__ == "__main__":
    main()
