"""Sends to a stream with three replicas and consumes it, with the defaults of NATS's Python client."""

import asyncio
import time

import nats  # type: ignore[import-not-found, unused-ignore]

from machines import MACHINES, address


def note(what: str) -> None:
    print(f"{what} 0 {time.time() * 1000:.0f}", flush=True)


async def consume(_message: object) -> None:
    note("consuming")


async def main() -> None:
    stream = (await nats.connect([f"nats://{address(machine)}:4222" for machine in MACHINES])).jetstream()
    await stream.add_stream(name="Failover", subjects=["failover"], num_replicas=len(MACHINES))
    await stream.subscribe("failover", durable="steady", cb=consume)
    while True:
        await asyncio.sleep(0.05)
        try:
            await stream.publish("failover", b"nats")
            note("sending")
        except Exception:
            note("failed")


asyncio.run(main())
