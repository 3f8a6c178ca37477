"""Runs the cases side by side. ../sdks.sh installs the SDKs and starts this."""

import os
import re
import shutil
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import balancers
import cases
from cases import Case
from harness import BIN, HERE, Cluster, Driver, Ours, Processes, until

Checks = dict[str, Callable[[], None]]


def plan(processes: Processes) -> Checks:
    """The checks by name, long ones first."""
    drivers = {sdk: Driver(processes, sdk) for sdk in ("java", "python", "node")}
    java, suffix = drivers["java"], f"{time.time_ns():x}"
    checks: Checks = {}
    if "ENDPOINT" in os.environ:
        cluster, chosen = Cluster(os.environ["NAMESRV"], os.environ["ENDPOINT"]), cases.PORTABLE
    elif "BALANCERS" in os.environ:
        cluster, chosen = Ours(processes, "main"), []
        checks = {case.__name__: partial(case, cluster, drivers) for case in balancers.CASES}
    else:
        cluster = Ours(processes, "main", "transactionTimeOut=1000", "transactionCheckInterval=1000", "transactionCheckMax=1000")
        processes.start("main-filtersrv", BIN / "mqfiltersrv", "--broker", *cluster.brokers, "--listen", "127.0.0.1:0")
        chosen = cases.PORTABLE + cases.OURS_ONLY
        guarded = Ours(processes, "acl", "aclEnable=true", f"aclFile={shutil.copy(HERE / 'accounts.yml', processes.folder)}")
        checks["failover"] = partial(cases.failover, processes, drivers)
        checks["stock_consumer_status"] = partial(cases.stock_consumer_status, processes, cluster, drivers)
        checks["users"] = partial(cases.users, processes, drivers)
        for sdk, driver in drivers.items():
            checks[f"{sdk} access_control"] = partial(cases.access_control, Case(guarded, driver, java, f"Allowed-{sdk}"))
        for sdk in ("python", "node"):
            checks[f"{sdk} first_steps"] = partial(cases.first_steps, processes, sdk)
    for case in chosen:
        for sdk, driver in drivers.items():
            checks[f"{sdk} {case.__name__}"] = partial(case, Case(cluster, driver, java, f"{case.__name__}-{sdk}-{suffix}"))

    # On a busy machine, an SDK's first calls can spend their 3 s on loading code.
    for sdk, driver in drivers.items():
        until(f"a first message of {sdk}", partial(warm_up, Case(cluster, driver, java, f"warm-{sdk}-{suffix}")), tolerate=True)
    return checks


def warm_up(c: Case) -> bool:
    c.prepare().send("warm")
    return bool(c.client("simple").consume(1))


def run(name: str, check: Callable[[], None]) -> bool:
    start = time.monotonic()
    try:
        check()
    except Exception as error:
        lines = [frame.lineno for frame in traceback.extract_tb(error.__traceback__) if frame.filename == cases.__file__]
        print(f"FAILED {name}: {error!r} (cases.py, lines {lines})\n", end="", flush=True)
        return False
    print(f"ok {name} ({time.monotonic() - start:.0f} s)\n", end="", flush=True)
    return True


def main() -> int:
    pattern = sys.argv[1] if len(sys.argv) > 1 else ""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    processes = Processes(Path(tempfile.mkdtemp(prefix="sdks-")))
    threads = ThreadPoolExecutor(20)
    try:
        checks = {name: check for name, check in plan(processes).items() if re.search(pattern, name)}
        results = list(threads.map(run, checks, checks.values()))
    except (Exception, KeyboardInterrupt):
        traceback.print_exc()
        results = [False]
    threads.shutdown(wait=False, cancel_futures=True)
    processes.stop()
    passed = bool(results) and all(results)
    if passed:
        shutil.rmtree(processes.folder)
    else:
        print(f"the logs of servers and SDKs are in {processes.folder}")
    print(f"{results.count(True)} passed, {results.count(False)} failed", flush=True)
    return 0 if passed else 1


if __name__ == "__main__":
    os._exit(main())  # After an interrupt, cases are still waiting for servers that are gone.
