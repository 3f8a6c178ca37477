"""A table of tests: what does `mqadmin cluster health` say of a stock consumer? Its rows are clients, and its columns their states.

`tests/mqadmin/health_findings.rs` has the row of our own client.
"""

import json
import os
import re
import shutil
import signal
import tempfile
import traceback
from contextlib import suppress
from pathlib import Path

from harness import Driver, Ours, Processes, equal, numbers, until

# The kinds of the Java driver's members.
ROWS = ["push", "sdk"]
# Each state with its findings.
COLUMNS = {
    "sound": [],
    "slow": ["group stays behind"],
    "hung": ["blocked queue"],
    "failing": ["dead letters"],
    "stopped": ["group without consumers"],
    "paused": ["group paused"],
    "missing": ["subscribed topic missing"],
}


def prepare(cluster: Ours, driver: Driver, row: str, state: str) -> None:
    """The group and its topic have one name."""
    name, member = f"{row}_{state}", f"member{next(numbers)}"
    cluster.topic(name, queues=8)
    cluster.group(name, retries=1)
    cluster.admin("group", "seek", name, "-t", name, "--to", "start")
    place = {"namesrv": cluster.namesrv, "endpoint": cluster.endpoint, "topics": [name]}

    def join() -> bool:
        driver.call("join", client=member, kind=row, group=name, handler=state, commit_ms=1000, **place)
        return True

    until("a member starts", join, tolerate=row == "sdk")
    cluster.admin("topic", "produce", name, "first")
    until("the first message", lambda: driver.call("got", client=member))
    if state == "stopped":
        driver.call("leave", client=member)
    elif state == "paused":
        cluster.admin("group", "pause", name)
    elif state == "missing":
        # An SDK does not start without its topic.
        cluster.admin("topic", "delete", name)
        return
    cluster.admin("topic", "produce", name, "bad", "-k", "order-18")
    cluster.admin("topic", "produce", name, "--count", "6000" if state == "slow" else "40", "--size", "20")


def check(cluster: Ours) -> None:
    wanted = {f"{row}_{state}": kinds for row in ROWS for state, kinds in COLUMNS.items() if kinds}
    seen: dict[str, list[str]] = {}

    def is_as_wanted() -> bool:
        seen.clear()
        for finding in json.loads(cluster.admin("cluster", "health", "--late", "15s", "--json"))["findings"]:
            group = re.search(r"group (\w+)", finding["what"])
            seen.setdefault(group[1] if group else finding["what"], []).append(finding["kind"])
            if finding["kind"] == "blocked queue":
                equal(finding["message"]["keys"], ["order-18"])
        return seen == wanted

    with suppress(TimeoutError):
        until("the findings", is_as_wanted, tolerate=True)
    for group in sorted({*wanted, *seen}):
        print(f"{group:15} {', '.join(seen.get(group, []))}")
    equal(seen, wanted)


def main() -> int:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    # Other scripts may run at the same time.
    processes = Processes(Path(tempfile.mkdtemp(prefix="findings-")), first_port=26000)
    try:
        # Otherwise an SDK would create its missing topic again.
        cluster, driver = Ours(processes, "cluster", "autoCreateTopicEnable=false"), Driver(processes, "java")
        for state in COLUMNS:
            for row in ROWS:
                prepare(cluster, driver, row, state)
        check(cluster)
    except (Exception, KeyboardInterrupt):
        traceback.print_exc()
        print(f"the logs of servers and clients are in {processes.folder}", flush=True)
        return 1
    finally:
        processes.stop()
    shutil.rmtree(processes.folder)
    print("all findings are right", flush=True)
    return 0


if __name__ == "__main__":
    os._exit(main())
