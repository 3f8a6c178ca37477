"""As much of both protocols as the load needs. Blocking connections, whose failures are all `OSError`."""

import base64
import hmac
import json
import socket
import ssl
import struct
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from machines import address

TOPIC = "Failover"
BODY = b"x" * 1024
CONNECT_TIMEOUT_SECONDS = 0.5
ANSWER_TIMEOUT_SECONDS = 3
SEND_MESSAGE, GET_ROUTE, GET_CONTROLLER_METADATA = 10, 105, 1005
RESPONSE_FLAG = 1


class Sender(Protocol):
    socket: socket.socket

    def send(self, count: int) -> None: ...

    def read_acknowledgements(self) -> int:
        """Waits for input, and returns how many sends it has acknowledged. A refusal is an error."""


class Account(NamedTuple):
    name: str
    password: str


class Answer(NamedTuple):
    header: dict[str, Any]
    body: bytes


def connect(machine: int, port: int) -> socket.socket:
    connection = socket.create_connection((address(machine), port), CONNECT_TIMEOUT_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.settimeout(ANSWER_TIMEOUT_SECONDS)
    return connection


def receive(connection: socket.socket) -> bytes:
    if not (data := connection.recv(1 << 18)):
        raise ConnectionError("the server has closed the connection")
    return data


class Remoting:
    """A connection to a node, with TLS and signatures."""

    def __init__(self, machine: int, port: int, authorities: Path, account: Account) -> None:
        context = ssl.create_default_context(cafile=authorities)
        self.socket: socket.socket = context.wrap_socket(connect(machine, port), server_hostname=address(machine))
        self.account, self.unread = account, b""
        numbers = dict.fromkeys(("queueId", "sysFlag", "bornTimestamp", "flag"), "0")
        fields = {"producerGroup": "load", "topic": TOPIC, "defaultTopic": "TBW102", "defaultTopicQueueNums": "1", **numbers}
        self.message = self.frame(SEND_MESSAGE, fields, BODY)

    def frame(self, code: int, fields: dict[str, str], body: bytes = b"") -> bytes:
        fields = {**fields, "AccessKey": self.account.name}
        signed = "".join(fields[name] for name in sorted(fields)).encode() + body
        fields["Signature"] = base64.b64encode(hmac.digest(self.account.password.encode(), signed, "sha1")).decode()
        header = json.dumps({"code": code, "language": "JAVA", "version": 409, "opaque": 1, "flag": 0, "extFields": fields}).encode()
        return struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body

    def read_answers(self) -> list[Answer]:
        data, start, answers = self.unread + receive(self.socket), 0, []
        while start + 8 <= len(data):
            length, header_length = struct.unpack_from(">II", data, start)
            body, end = start + 8 + header_length, start + 4 + length
            if end > len(data):
                break
            header = json.loads(data[start + 8 : body])
            if header["flag"] & RESPONSE_FLAG:
                if header["code"] != 0:
                    raise ConnectionError(f"code {header['code']}: {header.get('remark')}")
                answers.append(Answer(header, data[body:end]))
            start = end
        self.unread = data[start:]
        return answers

    def call(self, code: int, fields: dict[str, str]) -> Answer:
        self.socket.sendall(self.frame(code, fields))
        while not (answers := self.read_answers()):
            pass
        return answers[0]

    def route(self) -> str:
        return self.call(GET_ROUTE, {"topic": TOPIC}).body.decode()

    def leading_host(self) -> str:
        return str(self.call(GET_CONTROLLER_METADATA, {}).header["extFields"]["controllerLeaderAddress"]).split(":")[0]

    def send(self, count: int) -> None:
        self.socket.sendall(self.message * count)

    def read_acknowledgements(self) -> int:
        return len(self.read_answers())


class JetStream:
    """A connection to a NATS server."""

    def __init__(self, machine: int) -> None:
        self.socket, self.unread = connect(machine, 4222), b""
        self.inbox = f"_INBOX.{self.socket.getsockname()[1]}"
        # With these options, a send that no stream takes is refused at once.
        options = json.dumps({"verbose": False, "headers": True, "no_responders": True})
        self.socket.sendall(f"CONNECT {options}\r\nSUB {self.inbox} 1\r\n".encode())

    def frame(self, subject: str, body: bytes) -> bytes:
        return f"PUB {subject} {self.inbox} {len(body)}\r\n".encode() + body + b"\r\n"

    def create_stream(self, replicas: int) -> None:
        stream = {"name": TOPIC, "subjects": [TOPIC], "storage": "file", "num_replicas": replicas}
        self.socket.sendall(self.frame(f"$JS.API.STREAM.CREATE.{TOPIC}", json.dumps(stream).encode()))
        while not self.read_acknowledgements():
            pass

    def send(self, count: int) -> None:
        self.socket.sendall(self.frame(TOPIC, BODY) * count)

    def read_acknowledgements(self) -> int:
        *lines, self.unread = (self.unread + receive(self.socket)).split(b"\r\n")
        for line in lines:
            if line == b"PING":
                self.socket.sendall(b"PONG\r\n")
            elif line.startswith((b"-ERR", b"NATS/1.0 503")) or b'"error":' in line:
                raise ConnectionError(line.decode())
        return sum(line.startswith(b"{") for line in lines)
