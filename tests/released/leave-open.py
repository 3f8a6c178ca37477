"""The steps of `record` that mqadmin has no command for. Usage: leave-open.py PORT-OF-THE-BROKER. Prints notes for the test."""

import json
import socket
import struct
import sys
import time

SEND, END_TRANSACTION, RECEIVE, ACKNOWLEDGE = 10, 37, 200050, 200051
stream = socket.create_connection(("127.0.0.1", int(sys.argv[1])), timeout=20).makefile("rwb")


def call(code, body=b"", **fields):
    texts = {name: str(value) for name, value in fields.items()}
    head = json.dumps({"code": code, "language": "OTHER", "version": 409, "opaque": 1, "flag": 0, "extFields": texts}).encode()
    stream.write(struct.pack(">II", 4 + len(head) + len(body), len(head)) + head + body)
    stream.flush()
    length, head_length = struct.unpack(">II", stream.read(8))
    answer = json.loads(stream.read(length - 4)[:head_length])
    assert answer["code"] == 0, answer
    return answer.get("extFields")


def begin_transaction(body):
    sent = call(SEND, body.encode(), producerGroup="payers", topic="Paid", defaultTopic="TBW102", defaultTopicQueueNums=1, queueId=0,
                sysFlag=4, bornTimestamp=int(time.time() * 1000), flag=0,
                properties=f"TRAN_MSG\x01true\x02PGROUP\x01payers\x02UNIQ_KEY\x01{body}")
    return {"producerGroup": "payers", "tranStateTableOffset": sent["queueOffset"], "commitLogOffset": int(sent["msgId"][-16:], 16),
            "commitOrRollback": 8, "msgId": body}


got = call(RECEIVE, consumerGroup="workers", topic="Jobs", queueId=0, maxMsgNums=4, invisibleTime=3_600_000, pollTime=0, initMode=0)


def receipt(offset):
    handle = f"{offset} {got['popTime']} {got['invisibleTime']} {got['reviveQid']} 0 broker-a 0 {offset}"
    return {"consumerGroup": "workers", "topic": "Jobs", "queueId": 0, "offset": offset, "extraInfo": handle}


call(ACKNOWLEDGE, **receipt(1))
committed, still_open = begin_transaction("committed"), begin_transaction("open")
call(END_TRANSACTION, **committed)
json.dump({"time": int(time.time() * 1000), "receipt": receipt(0), "committed": committed, "open": still_open}, sys.stdout, indent=1)
