"""Takes the Helm chart through the life of a cluster, with the commands of the manual. `check chart` runs this."""

import argparse
import os
import shutil
import socket
import ssl
import subprocess
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import yaml

from application import Application, classic_java
from control_plane import ControlPlane
from engine import HUB, Engine, Host, Process, code_block, run, run_cases, says, until
from kubelet import MISSING_IMAGE, Kubelet

INSTALL, REFERENCE = "start/install.md", "reference/kubernetes.md"
OUTSIDE = "mq.example.com:9000"
UPGRADE = "helm -n mq upgrade minimq kubernetes/chart -f values.yaml"
ROLL = "bash kubernetes/chart/roll mq minimq"
MIN_READY_SECONDS = 30


class Cases:
    def __init__(self, engine: Engine) -> None:
        self.engine, self.plane = engine, ControlPlane(engine.folder)
        self.kubelet = Kubelet(engine, self.plane, "mq")
        self.env = self.plane.env | {"PATH": f"{engine.home / 'libexec'}:{os.environ['PATH']}"}
        self.values = yaml.safe_load(code_block(INSTALL, "With Kubernetes", "yaml"))
        self.set_values(outside={"address": OUTSIDE}, certNames=["other.example.com"], keys={"maxMessageSize": 8388608})
        shutil.copytree(engine.home / "kubernetes", "kubernetes")
        engine.name(OUTSIDE.split(":")[0], HUB)
        self.outsider = Host()
        self.outsider.reach_only(HUB)

    def shell(self, script: str, status: int = 0) -> str:
        return run("bash", "-ec", script, env=self.env, status=status)

    def set_values(self, **values: object) -> None:
        self.values |= values
        Path("values.yaml").write_text(yaml.safe_dump(self.values))

    def admin(self, words: str) -> str:
        line = f"mqadmin {words} -n {OUTSIDE} --credentials cluster.admin.yml --tls-ca cluster.ca.pem"
        return run(*self.outsider.enter, *line.split(), env=self.env)

    def roll_until_it_waits_for(self, pod: str) -> Process:
        log = Path("roll.log")
        with log.open("wb") as file:
            roll = subprocess.Popen(ROLL.split(), env=self.env, stdout=file, stderr=file)
        until(f"roll waits for {pod}", partial(says, log, f"waiting for {pod} to be ready"), seconds=120)
        return roll

    def rendered(self, values: str) -> dict[str, Any]:
        """What the API server makes of the chart's manifests."""
        text = self.shell(f"helm template other kubernetes/chart --set {values} | kubectl create --dry-run=server -f - -o yaml")
        return {f"{item['kind']}/{item['metadata']['name']}": item["spec"] for item in yaml.safe_load_all(text)}

    def values_count_or_are_refused(self) -> None:
        found = self.rendered(
            "storage.size=7Gi,storage.class=fast,resources.limits.memory=3Gi,tlsSecret=own,trustedProxies={10.1.0.0/16},imagePullSecrets={pull},"
            "nodeSelector.disk=ssd,tolerations[0].operator=Exists,options={--no-console},outside.address=10.2.0.1:30081,outside.type=NodePort,"
            "backup.to=s3://bucket/path,backup.s3Secret=aws"
        )
        [claim], pod = found["StatefulSet/other"]["volumeClaimTemplates"], found["StatefulSet/other"]["template"]["spec"]
        [node] = pod["containers"]
        assert (claim["spec"]["storageClassName"], claim["spec"]["resources"]["requests"]["storage"]) == ("fast", "7Gi")
        assert node["resources"]["limits"] == {"memory": "3Gi"} and pod["nodeSelector"] and pod["tolerations"] and pod["imagePullSecrets"]
        assert {"--set=trustedProxies=127.0.0.1,::1,10.1.0.0/16", "--no-console", "--proxy-cert=/etc/minimq-tls/tls.crt"} <= set(node["command"])
        assert found["Service/other-outside"]["ports"][0]["nodePort"] == 30081
        [job] = found["CronJob/other-backup"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
        assert job["envFrom"] == [{"secretRef": {"name": "aws"}}] and "PersistentVolumeClaim/other-backup" not in found
        assert "CronJob/other-backup" not in self.rendered("backup.enabled=false")
        for wrong, words in {
            "replicas=5": "replicas",
            "nodes=2": "nodes",
            "outside.address=mq.example.com": "HOST:PORT",
            "backup.to=/backups": "cannot hold a backup",
            "restore.until=13:00": "needs restore.from",
        }.items():
            assert words in self.shell(f"helm template kubernetes/chart --set {wrong}", status=1)

    def plain_manifests_replace_those_with_rolling_updates(self) -> None:
        for file in ("nodes/nodes", "broker", "namesrv"):
            self.shell(f"grep -v updateStrategy kubernetes/{file}.yaml | kubectl apply -f -")
        self.shell("kubectl apply -f kubernetes -f kubernetes/nodes")
        assert self.shell("kubectl get statefulsets -o jsonpath={..updateStrategy.type}").split() == ["OnDelete"] * 3
        self.shell("kubectl rollout restart statefulset minimq")

    def install(self) -> None:
        self.shell(code_block(INSTALL, "Keep nodes running"))
        self.shell(code_block(INSTALL, "With Kubernetes"))
        assert "Warning" not in self.shell("kubectl label namespace mq pod-security.kubernetes.io/enforce=restricted")
        for service in ("minimq-grpc", "minimq-outside"):
            self.kubelet.serve(service)
        context = ssl.create_default_context(cafile="cluster.ca.pem")
        for name in (
            "minimq-grpc",
            "minimq-grpc.mq",
            "minimq-grpc.mq.svc",
            "minimq-grpc.mq.svc.cluster.local",
            "mq.example.com",
            "other.example.com",
        ):
            context.wrap_socket(socket.create_connection((HUB, 8081)), server_hostname=name).close()
        self.admin("topic create Orders")
        self.admin("topic produce Orders first")

    def start_classic_client_outside(self) -> Application:
        self.admin("user create shop -p secret-of-shop")
        self.admin("user grant shop Pub,Sub Topic:Orders Group:*")
        client = Application(self.engine.folder, "java", [*self.outsider.enter, *classic_java(self.engine.folder, OUTSIDE)], self.env)
        client.wait_for_sends()
        return client

    def a_wrong_image_stops_one_node(self) -> None:
        before = dict(self.kubelet.pods)
        self.shell(f"{UPGRADE} --set image={MISSING_IMAGE}")
        roll = self.roll_until_it_waits_for("minimq-2")
        until("the pod is replaced", lambda: self.kubelet.pods["minimq-2"].container["image"] == MISSING_IMAGE)
        roll.terminate()
        self.shell(f"helm -n mq rollback minimq && {ROLL}")
        assert [name for name, pod in before.items() if pod.stopped_at] == ["minimq-2"]

    def an_update_waits_for_a_node_that_is_down(self) -> None:
        before = dict(self.kubelet.pods)
        client = self.start_classic_client_outside()
        self.kubelet.unschedulable.add("minimq-0")
        self.shell("kubectl -n mq delete pod minimq-0")
        self.set_values(image="minimq:next")
        assert code_block(REFERENCE, "Update") == f"{UPGRADE}\n{ROLL}\n"
        self.shell(UPGRADE)
        roll = self.roll_until_it_waits_for("minimq-0")
        self.admin("topic produce Orders meanwhile")
        assert [name for name, pod in before.items() if pod.stopped_at] == ["minimq-0"]

        self.kubelet.unschedulable.clear()
        assert roll.wait(400) == 0
        assert {pod.container["image"] for pod in self.kubelet.pods.values()} == {"minimq:next"}
        for earlier, later in pairwise(("minimq-0", "minimq-2", "minimq-1")):
            ready, stopped = self.kubelet.pods[earlier].first_ready_at, before[later].stopped_at
            # Kubernetes keeps whole seconds.
            assert ready and stopped and stopped - ready > MIN_READY_SECONDS - 1
        client.wait_for_sends()
        client.wait_until_it_gets(client.bodies("acked"))
        client.process.kill()

    def grow(self) -> None:
        self.set_values(nodes=5)
        self.shell(UPGRADE)
        assert "add --grow" in self.shell(ROLL, status=1)
        until("five nodes are in sync", lambda: self.admin("getSyncStateSet -b broker-a").count("\nInSyncReplica") == 5)
        assert "all 5 pods" in self.shell(f"{ROLL} --grow")
        self.admin("topic produce Orders grown")
        for wrong, words in {"nodes=3": "shrink=true", "nodes=1,shrink=true": "a majority", "restore.from=broker-a": "helm uninstall"}.items():
            assert words in self.shell(f"{UPGRADE} --set {wrong}", status=1)

    def shrink(self) -> None:
        self.set_values(nodes=3)
        assert "all 3 pods" in self.shell(f"{UPGRADE} --set shrink=true && {ROLL}")
        for member in (3, 4):
            self.admin(f"cleanBrokerMetadata --brokerName broker-a -b {member} --yes")

    def back_up_and_restore(self) -> None:
        self.shell(code_block(REFERENCE, "Back up"))
        self.admin("topic delete Orders --yes")
        self.set_values(backup={"to": "after-restore"})
        self.shell(code_block(REFERENCE, "Restore"))
        assert set(self.admin("topic consume Orders --each body").split()) >= {"first", "meanwhile", "grown"}
        self.shell(code_block(REFERENCE, "Back up"))


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("folder", type=Path, help="an empty folder")
    parser.add_argument("home", type=Path, help="an unpacked archive")
    options = parser.parse_args()
    assert os.getpid() == 1, "this must run in namespaces of its own: use `check`"
    os.chdir(options.folder)
    cases = Cases(Engine(options.folder, options.home, None))
    steps = (
        cases.values_count_or_are_refused,
        cases.plain_manifests_replace_those_with_rolling_updates,
        cases.install,
        cases.a_wrong_image_stops_one_node,
        cases.an_update_waits_for_a_node_that_is_down,
        cases.grow,
        cases.shrink,
        cases.back_up_and_restore,
    )
    run_cases(options.folder, steps)


main()
