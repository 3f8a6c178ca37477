"""Real HTTP clients against a plain `minimq`. `../http.sh` starts it."""

import json
import re
import resource
import socket
import tempfile
from contextlib import ExitStack
from pathlib import Path

from harness import BIN, INSTALLED, LIMIT, REPOSITORY, Cluster, Processes, equal, run, until

GUIDE = "docs/develop/http.md"
# Bodies and names have rules that no schema can state, so a refusal of generated data is no fault. Nor is the acceptance of
# any body, or of a request without credentials by a cluster without users.
UNFIT_CHECKS = "positive_data_acceptance,negative_data_rejection,ignored_auth"
# The default of grpcMaxConnections.
CONNECTIONS = 10_000
MAX_KIB_PER_RECEIVE = 64


def example(page: str, language: str, address: str, topic: str = "") -> str:
    blocks: list[str] = re.findall(rf"(?s)```{language}\n(.*?)```", (REPOSITORY / page).read_text())
    (block,) = (block for block in blocks if f"localhost:8081/v1/topics/{topic}" in block)
    return block.replace("localhost:8081", address)


def check_examples(folder: Path, address: str) -> None:
    sent, acknowledged = run(folder, "bash", "-ec", example(GUIDE, "bash", address, "Orders")).splitlines()
    equal((json.loads(sent)["duplicate"], acknowledged), (False, "{}"))
    sent, received = run(folder, "bash", "-ec", example("README.md", "bash", address)).splitlines()
    (message,) = json.loads(received)["messages"]
    equal((message["id"], message["body"], message["keys"]), (json.loads(sent)["id"], '{"total":250}', ["order-17"]))
    for language, name, program in [("python", "job.py", "python3"), ("js", "job.mjs", "node"), ("php", "job.php", "php")]:
        (folder / name).write_text(example(GUIDE, language, address, "Jobs"))
        equal(run(folder, program, name), "hello\n")
    check_autoscaling(folder, address)
    (folder / "hook.py").write_text(example(GUIDE, "python", address, "Hooks"))
    equal(run(folder, "python3", "hook.py"), "hello\n")


def check_autoscaling(folder: Path, address: str) -> None:
    """KEDA's scaler makes a GET to the trigger's `url`, and reads the number at `valueLocation`."""
    guide = (REPOSITORY / GUIDE).read_text()
    (path,), (field,) = re.findall(r"url: https://mq1:8081(\S+)", guide), re.findall(r"valueLocation: (\S+)", guide)
    run(folder, "curl", "-sf", f"{address}/v1/topics/Jobs/messages", "-d", "unread")
    until("the job is counted", lambda: json.loads(run(folder, "curl", "-sfk", f"https://{address}{path}"))[field] == 1)
    equal(json.loads(run(folder, "bash", "-ec", example(GUIDE, "bash", address, "Jobs")))["waiting"], 1)


def check_versions(folder: Path, address: str) -> None:
    """Each version of HTTP, with and without TLS. The body is so large that curl asks before it sends."""
    (folder / "large").write_bytes(bytes(range(256)) * 8192)
    (folder / "too-large").write_bytes(bytes(20 << 20))
    for scheme, option, version in [
        ("http", "--http1.1", "1.1"),
        ("http", "--http2-prior-knowledge", "2"),
        ("https", "--http1.1", "1.1"),
        ("https", "--http2", "2"),
    ]:
        # The certificate is one that `minimq` has made up.
        curl = ["curl", "-sk", option, "-w", "%{http_code} %{http_version}", "--data-binary", "@large"]
        equal(run(folder, *curl, f"{scheme}://{address}/v1/topics/Large/messages").splitlines()[-1], f"200 {version}")
        equal(run(folder, *curl[:-2], f"{scheme}://{address}/v1/topics/Large/groups/all/status").splitlines()[-1], f"200 {version}")
        # A refusal must reach curl even if it is decided before the body has arrived.
        for body in ("x", "@large"):
            assert "no such route" in run(folder, *curl[:-1], body, f"{scheme}://{address}/elsewhere")
        refusal = run(folder, *curl[:-1], "@too-large", f"{scheme}://{address}/v1/topics/Large/messages")
        equal(refusal.splitlines()[-1], f"413 {version}")


def check_description(folder: Path, address: str) -> None:
    # Without this, each generated receive would wait for 20 s.
    (folder / "schemathesis.toml").write_text('[[operations]]\ninclude-operation-id = "receive"\nparameters = { "query.wait" = "0s" }\n')
    options = ["--seed", "1", "--max-examples", "40", "--generation-database", "none", "--checks", "all", "--exclude-checks", UNFIT_CHECKS]
    print(run(folder, INSTALLED / "bin/schemathesis", "run", f"http://{address}/v1/openapi.json", *options)[-1500:])


def resident_kib(pid: int) -> int:
    return int(re.findall(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0])


def check_waiting(folder: Path, cluster: Cluster, pid: int) -> None:
    """All connections that the proxy allows wait for a message."""
    host, port = cluster.endpoint.split(":")
    cluster.topic("Rare")
    before = resident_kib(pid)
    with ExitStack() as stack:
        waiting = []
        for _ in range(CONNECTIONS):
            waiting.append(stack.enter_context(socket.create_connection((host, int(port)), timeout=LIMIT)))
            waiting[-1].sendall(b"POST /v1/topics/Rare/groups/patient/receive?invisible=1h HTTP/1.1\r\nHost: mq\r\n\r\n")
        assert "grpcMaxConnections" in run(folder, "curl", "-s", f"{cluster.endpoint}/v1/topics/Rare/messages", "-d", "x")
        cluster.admin("topic", "produce", "Rare", "found")
        kib_each = (resident_kib(pid) - before) / CONNECTIONS
        answers = [connection.recv(4096) for connection in waiting]
    equal([answer for answer in answers if not answer.startswith(b"HTTP/1.1 200")][:1], [])
    equal(sum(b'"body":"found"' in answer for answer in answers), 1)
    print(f"ok: {CONNECTIONS} waiting receives take {kib_each:.0f} KiB each")
    assert kib_each < MAX_KIB_PER_RECEIVE


def main() -> None:
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        processes = Processes(folder, first_port=27000)
        try:
            first = processes.free_ports()
            keys = ["diskSpaceWarningLevelRatio=100"]
            options = ["--port", str(first), "--no-console", *(f"--set={key}" for key in keys)]
            server = processes.serve("minimq", BIN / "minimq", *options, ready="is ready")
            for check in (check_examples, check_versions, check_description):
                check(folder, f"127.0.0.1:{first + 4}")
                print(f"ok: {check.__name__}")
            check_waiting(folder, Cluster(f"127.0.0.1:{first}", f"127.0.0.1:{first + 4}"), server.pid)
            assert "panicked" not in processes.log("minimq"), processes.log("minimq")
        finally:
            processes.stop()


if __name__ == "__main__":
    main()
