"""Takes the Helm chart through the life of a cluster, with the commands of the manual. `check chart` runs this."""

import argparse
import json
import os
import shutil
import signal
import socket
import ssl
import subprocess
import threading
import time
from functools import partial
from http.client import HTTPConnection
from itertools import pairwise
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import yaml

from application import Application, classic_java
from control_plane import ControlPlane
from engine import HUB, ROOT, Engine, Host, Process, code_block, run, run_cases, says, until
from kubelet import MISSING_IMAGE, Kubelet

INSTALL, REFERENCE = "start/install.md", "reference/kubernetes.md"
OUTSIDE = "mq.example.com:9000"
UPGRADE = "helm -n mq upgrade minimq kubernetes/chart -f values.yaml"
ROLL = "bash kubernetes/chart/roll mq minimq"
MIN_READY_SECONDS = 30
# Its pods lack the labels app.kubernetes.io/*, and as a dependency it has the release's name.
RELEASED = "deb2c91"
LABELS = "app.kubernetes.io/"
PLATFORM_VALUES = """
nameOverride: queue
fullnameOverride: bus
commonLabels: { team: shop, cost-center: 4711 }
commonAnnotations: { owner: shop }
keySecret: own-key
image: { registry: "mirror.example.com:5000", tag: v9, pullPolicy: Always }
imagePullSecrets: [first, { name: second }]
storage: { labels: { snapshot: daily }, annotations: { tier: fast } }
podLabels: { mesh: "off" }
podAnnotations: { inject: false }
priorityClassName: high
serviceAccount: { create: true, annotations: { role: s3 } }
affinity:
  nodeAffinity: { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 1, preference: { matchExpressions: [{ key: a, operator: Exists }] } }] }
  podAffinity: { preferredDuringSchedulingIgnoredDuringExecution: [{ weight: 1, podAffinityTerm: { topologyKey: rack, labelSelector: {} } }] }
topologySpreadConstraints: [{ maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: DoNotSchedule }]
podSecurityContext: { fsGroup: null, runAsUser: 1234 }
securityContext: { readOnlyRootFilesystem: false }
s3Secret: aws
extraEnv: [{ name: AWS_REGION, value: here }]
extraEnvFrom: [{ configMapRef: { name: more } }]
extraVolumes: [{ name: ca, configMap: { name: ca } }]
extraVolumeMounts: [{ name: ca, mountPath: /ca }]
initContainers: [{ name: before, image: before }]
extraContainers: [{ name: beside, image: beside }]
terminationGracePeriodSeconds: 120
startupProbe: { failureThreshold: 11 }
livenessProbe: { failureThreshold: 12 }
readinessProbe: { failureThreshold: 13 }
service: { annotations: { topology: auto }, publishNotReadyAddresses: true }
outside: { address: "mq.example.com:8081", loadBalancerSourceRanges: [10.3.0.0/16], loadBalancerClass: a.b/c, externalTrafficPolicy: Cluster }
backup: { timeZone: Etc/UTC, secret: own-account, storage: { labels: { snapshot: never }, annotations: { tier: slow } } }
extraObjects: [{ apiVersion: v1, kind: ConfigMap, metadata: { name: "{{ .Release.Name }}-more" } }]
"""


def template_of(item: Any) -> Any:
    return item["spec"].get("jobTemplate", item)["spec"]["template"]


class Prometheus:
    """Runs conf/prometheus/kubernetes.yml. Debian's build cannot ask Kubernetes, so it finds the pods in a file."""

    def __init__(self, kubelet: Kubelet) -> None:
        conf = kubelet.engine.home / "conf/prometheus"
        config = yaml.safe_load((conf / "kubernetes.yml").read_text())
        config["global"] = {"scrape_interval": "5s", "evaluation_interval": "5s"}
        [job] = config["scrape_configs"]
        assert job.pop("kubernetes_sd_configs") == [{"role": "pod", "namespaces": {"names": [kubelet.namespace]}}]
        job["file_sd_configs"] = [{"files": ["pods.json"]}]
        Path("prometheus.yml").write_text(yaml.safe_dump(config))
        shutil.copy(conf / "alerts.yml", ".")
        threading.Thread(target=self.discover, args=(kubelet,), daemon=True).start()
        kubelet.plane.start("prometheus --config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address=127.0.0.1:9090")

    def discover(self, kubelet: Kubelet) -> None:
        while True:
            Path("pods.new").write_text(json.dumps(kubelet.targets()))
            Path("pods.new").replace("pods.json")
            time.sleep(1)

    def query(self, expression: str) -> list[dict[str, str]]:
        connection = HTTPConnection("127.0.0.1", 9090, timeout=30)
        connection.request("GET", f"/api/v1/query?{urlencode({'query': expression})}")
        answer = connection.getresponse()
        assert answer.status == 200, answer.read()
        return [series["metric"] for series in json.load(answer)["data"]["result"]]

    def wait_for_three_nodes(self) -> None:
        def jobs() -> set[str]:
            return {series["job"] for series in self.query("sum by (job) (up) == 3 and count by (job) (up) == 3")}

        until("all roles are scraped", lambda: jobs() == {"minimq-broker", "minimq-namesrv", "minimq-filtersrv"})
        until("all brokers are registered", lambda: len(self.query("minimq_nameserver_broker")) == 9)

    def is_quiet(self) -> bool:
        alerts = self.query('ALERTS{alertname!="MinimqBackupMissing"} or count_over_time(ALERTS{alertstate="firing"}[1h])')
        # The disk is this machine's.
        alerts = [alert for alert in alerts if alert["alertname"] != "MinimqDiskAlmostFull" and alert.get("problem_kind") != "disk"]
        assert not alerts, alerts
        return True


class Cases:
    def __init__(self, engine: Engine) -> None:
        self.engine, self.plane = engine, ControlPlane(engine.folder)
        self.kubelet = Kubelet(engine, self.plane, "mq")
        self.env = self.plane.env | {"PATH": f"{engine.home / 'libexec'}:{os.environ['PATH']}"}
        self.values = yaml.safe_load(code_block(INSTALL, "With Kubernetes", "yaml"))
        self.set_values(outside={"address": OUTSIDE}, certNames=["other.example.com"], keys={"maxMessageSize": 8388608})
        shutil.copytree(engine.home / "kubernetes", "kubernetes")
        self.shell(f"mkdir released && git -C {ROOT} archive {RELEASED}:packaging/kubernetes/chart | tar -x -C released")
        engine.name(OUTSIDE.split(":")[0], HUB)
        self.outsider = Host()
        self.outsider.reach_only(HUB)

    def shell(self, script: str, status: int = 0) -> str:
        return run("bash", "-ec", script, env=self.env, status=status)

    def set_values(self, **values: object) -> None:
        self.values |= values
        Path("values.yaml").write_text(yaml.safe_dump(self.values))

    def admin(self, words: str, address: str = OUTSIDE) -> str:
        line = f"mqadmin {words} -n {address} --credentials cluster.admin.yml --tls-ca cluster.ca.pem"
        return run(*self.outsider.enter, *line.split(), env=self.env)

    def roll_until_it_waits_for(self, pod: str) -> Process:
        log = Path("roll.log")
        with log.open("wb") as file:
            roll = subprocess.Popen(ROLL.split(), env=self.env, stdout=file, stderr=file)
        until(f"roll waits for {pod}", partial(says, log, f"waiting for {pod} to be ready"), seconds=120)
        return roll

    def objects(self, options: str) -> dict[str, Any]:
        """What the API server makes of the chart's manifests."""
        text = self.shell(f"helm template other kubernetes/chart {options} | kubectl create --dry-run=server -f - -o yaml")
        return {f"{item['kind']}/{item['metadata']['name']}": item for item in yaml.safe_load_all(text)}

    def rendered(self, values: str) -> dict[str, Any]:
        return {name: item["spec"] for name, item in self.objects(f"--set {values}").items()}

    def get(self, namespace: str, kinds: str) -> dict[str, Any]:
        return {item["metadata"]["name"]: item for item in json.loads(self.shell(f"kubectl -n {namespace} get {kinds} -o json"))["items"]}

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
            "enabled=false": "condition: minimq.enabled",
            "image.name=minimq": "name",
            "readinessProbe.exec.command={true}": "exec",
            "podLabels.app=shop": "podLabels cannot have the label app",
            "backup.podLabels.app=minimq": "backup.podLabels cannot have the label app",
            "extraVolumes[0].name=data": "extraVolumes cannot have the name data",
            "extraEnv[0].name=NAMESPACE": "extraEnv cannot have the name NAMESPACE",
            "serviceAccount.annotations.role=s3": "needs serviceAccount.create",
            "outside.loadBalancerSourceRanges={10.0.0.0/8}": "needs outside.address",
            "podMonitor.enabled=true,backup.enabled=false": "needs podMonitor.caSecret",
        }.items():
            assert words in self.shell(f"helm template kubernetes/chart --set {wrong}", status=1)

    def all_objects_and_pods_get_the_values_of_a_platform(self) -> None:
        Path("platform.yaml").write_text(PLATFORM_VALUES)
        given = yaml.safe_load(PLATFORM_VALUES)
        found = self.objects("-f platform.yaml") | self.objects("-f platform.yaml --set restore.from=old")
        assert found.pop("ConfigMap/other-more")
        common = {"team": "shop", "cost-center": "4711", f"{LABELS}name": "queue", f"{LABELS}instance": "other", f"{LABELS}version": "v9"}
        for item in (*found.values(), found["CronJob/bus-backup"]["spec"]["jobTemplate"]):
            assert common.items() <= item["metadata"]["labels"].items() and item["metadata"]["annotations"]["owner"] == "shop", item

        for name, component in {"StatefulSet/bus": "node", "CronJob/bus-backup": "backup", "Job/bus-restore": "restore"}.items():
            metadata, pod = template_of(found[name])["metadata"], template_of(found[name])["spec"]
            container = pod["containers"][0]
            assert (common | {"mesh": "off", f"{LABELS}component": component}).items() <= metadata["labels"].items()
            assert metadata["labels"].get("app") == ("bus" if component == "node" else None)
            assert metadata["annotations"] == {"owner": "shop", "inject": "false"}
            assert (container["image"], container["imagePullPolicy"]) == ("mirror.example.com:5000/minimq:v9", "Always")
            assert pod["imagePullSecrets"] == [{"name": "first"}, {"name": "second"}]
            assert (pod["serviceAccountName"], pod["priorityClassName"]) == ("bus", "high")
            assert set(pod["affinity"]) == {"nodeAffinity", *(("podAffinity", "podAntiAffinity") if component == "node" else ())}
            assert "fsGroup" not in pod["securityContext"] and {"runAsUser", "runAsNonRoot"} <= set(pod["securityContext"])
            assert not container["securityContext"]["readOnlyRootFilesystem"] and container["securityContext"]["capabilities"]
            assert container["envFrom"] == [{"secretRef": {"name": "aws"}}, *given["extraEnvFrom"]]
            assert given["extraEnv"][0] in container["env"] and given["extraVolumeMounts"][0] in container["volumeMounts"]
            volumes = {volume["name"]: volume for volume in pod["volumes"]}
            secret = "key" if component == "node" else "account"
            assert "ca" in volumes and volumes[secret]["secret"]["secretName"] == f"own-{secret}"

        nodes = template_of(found["StatefulSet/bus"])["spec"]
        assert nodes["topologySpreadConstraints"][0]["labelSelector"] == {"matchLabels": {"app": "bus"}}
        assert [container["name"] for container in nodes["initContainers"] + nodes["containers"]] == ["before", "node", "beside"]
        assert [nodes["containers"][0][f"{kind}Probe"]["failureThreshold"] for kind in ("startup", "liveness", "readiness")] == [11, 12, 13]
        assert nodes["terminationGracePeriodSeconds"] == 120 and found["CronJob/bus-backup"]["spec"]["timeZone"] == "Etc/UTC"
        [claim] = found["StatefulSet/bus"]["spec"]["volumeClaimTemplates"]
        assert claim["metadata"] == {"name": "data"} | given["storage"]
        for name, tags in {
            "PersistentVolumeClaim/data-bus-0": given["storage"],
            "PersistentVolumeClaim/bus-backup": given["backup"]["storage"],
            "ServiceAccount/bus": given["serviceAccount"],
            "Service/bus-grpc": given["service"],
        }.items():
            assert all(tags.get(field, {}).items() <= found[name]["metadata"][field].items() for field in ("labels", "annotations")), name
        del given["outside"]["address"]
        assert (given["outside"] | {"publishNotReadyAddresses": True}).items() <= found["Service/bus-outside"]["spec"].items()

        own = "backup.priorityClassName=low,backup.s3Secret=other,backup.resources.limits.cpu=2,image.repository=own,image.digest=sha256:0a"
        found = self.objects(f"-f platform.yaml --set {own} --set-json backup.extraEnvFrom=[]")
        pod = template_of(found["CronJob/bus-backup"])["spec"]
        [job] = pod["containers"]
        assert (pod["priorityClassName"], job["envFrom"], job["resources"]) == ("low", [{"secretRef": {"name": "other"}}], {"limits": {"cpu": "2"}})
        assert job["image"] == "mirror.example.com:5000/own:v9@sha256:0a"
        assert template_of(found["StatefulSet/bus"])["spec"]["priorityClassName"] == "high"

    def the_pod_monitor_names_the_jobs_of_the_alerts(self) -> None:
        jobs = {"metrics": "minimq-broker", "metrics-namesrv": "minimq-namesrv", "metrics-filter": "minimq-filtersrv"}
        for options, count in {"{--no-console}": 3, "{--filter-servers=0}": 2}.items():
            values = f"podMonitor.enabled=true,podMonitor.labels.release=watch,podMonitor.interval=7s,options={options}"
            found = {item["kind"]: item for item in yaml.safe_load_all(self.shell(f"helm template other kubernetes/chart --set '{values}'"))}
            monitor, pod = found["PodMonitor"], template_of(found["StatefulSet"])
            assert monitor["metadata"]["labels"]["release"] == "watch"
            assert monitor["spec"]["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()
            ends = monitor["spec"]["podMetricsEndpoints"]
            assert [(end["port"], end["relabelings"][-1]["replacement"]) for end in ends] == list(jobs.items())[:count]
            assert {(end["interval"], end["tlsConfig"]["ca"]["secret"]["name"]) for end in ends} == {("7s", "other-backup")}
            assert [port["name"] for port in pod["spec"]["containers"][0]["ports"] if port["name"] in jobs] == list(jobs)[:count]

    def helm_does_not_wait_for_the_first_backup(self) -> None:
        """Nothing binds claims here, as with a class that waits for the first pod."""
        helm = "helm -n waits upgrade --install --create-namespace minimq kubernetes/chart --wait --timeout 30s"
        self.shell(helm)
        before = self.get("waits", "pvc")["minimq-backup"]["metadata"]["uid"]
        self.shell(f"{helm} && helm -n waits uninstall minimq && {helm}")
        assert "backup.storage cannot change" in self.shell(f"{helm} --set backup.storage.class=other", status=1)
        self.plane.call("PATCH", "waits/persistentvolumeclaims/minimq-backup/status", {"status": {"phase": "Bound"}})
        self.shell(f"{helm} --set commonLabels.team=shop")
        assert self.get("waits", "pvc")["minimq-backup"]["metadata"]["labels"]["team"] == "shop"
        self.shell(f"helm -n waits rollback minimq && helm -n waits uninstall minimq && {helm}")
        after = self.get("waits", "pvc")["minimq-backup"]["metadata"]
        assert after["uid"] == before and "deletionTimestamp" not in after
        assert "helm.sh/hook" not in self.shell("helm template kubernetes/chart")

    def a_quota_admits_all_pods(self) -> None:
        self.shell("kubectl create namespace quota && kubectl -n quota create quota all --hard limits.cpu=9,limits.memory=9Gi,requests.cpu=4")
        until("the quota counts", lambda: self.get("quota", "quota")["all"]["status"].get("used"))
        self.shell("helm -n quota install minimq kubernetes/chart --set resources.limits.cpu=2,resources.limits.memory=2Gi")
        self.shell("kubectl -n quota create job now --from cronjob/minimq-backup")
        until("the nodes and the backup have pods", lambda: len(self.get("quota", "pods")) == 4)
        self.rendered("resources.requests.cpu=50m,resources.requests.memory=128Mi,resources.limits.cpu=50m,resources.limits.memory=128Mi")

    def it_is_a_dependency(self) -> None:
        self.shell("helm create shop && cp -r released shop/charts/minimq")
        self.shell("helm -n old install shop ./shop --create-namespace --set fullnameOverride=web")
        self.shell("rm -r shop/charts/minimq && cp -r kubernetes/chart shop/charts/minimq")
        self.shell("helm -n old upgrade shop ./shop --reuse-values && helm -n old upgrade shop ./shop --set fullnameOverride=web")
        assert set(self.get("old", "statefulsets")) == {"shop"}
        assert "set fullnameOverride=shop" in self.shell("helm -n old upgrade shop ./shop --set minimq.fullnameOverride=new", status=1)

        with Path("shop/Chart.yaml").open("a") as file:
            file.write("dependencies: [{name: minimq, version: '*', condition: minimq.enabled}, {name: minimq, version: '*', alias: second}]")
        helm = "helm -n shop upgrade --install --create-namespace shop ./shop --set minimq.enabled="
        self.shell(f"{helm}false")
        assert set(self.get("shop", "services")) == {"shop", "shop-second", "shop-second-grpc"}
        self.shell(f"{helm}true,minimq.podSecurityContext.fsGroup=null")
        assert set(self.get("shop", "services")) == {"shop", "shop-second", "shop-second-grpc", "shop-minimq", "shop-minimq-grpc"}
        pod = template_of(self.get("shop", "statefulsets")["shop-minimq"])["spec"]
        assert pod["containers"][0]["command"][2].startswith("--peers=shop-minimq-0.shop-minimq,") and "fsGroup" not in pod["securityContext"]

    def an_upgrade_keeps_the_pods_and_later_volumes_can_be_larger(self) -> None:
        disks = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "none", "allowVolumeExpansion": True}
        Path("class.json").write_text(json.dumps(disks | {"metadata": {"name": "disks"}}))
        self.shell("kubectl create -f class.json && helm -n larger install minimq ./released --create-namespace --set storage.class=disks")

        def identities() -> set[str]:
            return {item["metadata"]["uid"] for item in self.get("larger", "pods,pvc").values()}

        until("three pods and four claims", lambda: len(identities()) == 7)
        before = identities()
        self.shell("helm -n larger upgrade minimq kubernetes/chart --reuse-values")
        assert template_of(self.get("larger", "statefulsets")["minimq"])["spec"]["securityContext"]["fsGroup"] == 10001
        self.shell("helm -n larger upgrade minimq kubernetes/chart --set storage.class=disks,commonLabels.team=shop")
        for name in self.get("larger", "pvc"):
            self.plane.call("PATCH", f"larger/persistentvolumeclaims/{name}/status", {"status": {"phase": "Bound"}})
        steps = code_block(REFERENCE, "Enlarge the volumes")
        self.shell(steps.replace("-n mq", "-n larger").replace("-f values.yaml", "--set storage.class=disks,storage.size=200Gi"))
        assert identities() == before and self.shell("kubectl -n larger get pvc -o jsonpath={..spec.resources}").count("200Gi") == 3
        self.shell("kubectl -n larger delete pvc data-minimq-1 --wait=false && kubectl -n larger delete pod minimq-1")
        until("the new claim is large", lambda: "200Gi" in self.shell("kubectl -n larger get pvc data-minimq-1 -o jsonpath={.spec.resources}"))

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

    def a_released_lone_node_on_a_full_disk_is_updated_and_serves_consumers(self) -> None:
        address = OUTSIDE.replace(":9000", ":9001")
        kubelet = Kubelet(self.engine, self.plane, "lone", has_small_disks=True)
        self.shell("kubectl create namespace lone && kubectl -n lone create secret generic lone-key --from-file cluster.key")
        self.shell(f"helm -n lone install lone ./released --set nodes=1,outside.address={address} && bash released/roll lone lone")
        kubelet.serve("lone-outside")
        self.admin("topic produce Orders kept", address)
        old = kubelet.pods["lone-0"]
        # The node is writing too, so the free space cannot be measured first.
        assert "No space left" in run("dd", "if=/dev/zero", f"of={old.data}/filler", "bs=1M", "count=512", status=1)
        until("the node is not ready", lambda: not old.is_reported_ready)

        self.shell(f"helm -n lone upgrade lone kubernetes/chart --set nodes=1,outside.address={address}")
        assert self.get("lone", "services")["lone-grpc"]["spec"]["publishNotReadyAddresses"]
        assert "kept" in self.admin("topic consume Orders --each body", address)
        roll = subprocess.Popen("bash kubernetes/chart/roll lone lone".split(), env=self.env, stdout=subprocess.DEVNULL)
        until("roll evicts the pod", lambda: old.stopped_at)
        (old.data / "filler").unlink()
        assert roll.wait(120) == 0
        assert "kept" in self.admin("topic consume Orders --each body", address)
        self.shell("helm -n lone uninstall lone")

    def a_frozen_node_leaves_the_services(self) -> None:
        pod = self.kubelet.pods["minimq-2"]
        assert pod.process and pod.is_reported_ready
        assert not self.get("mq", "services")["minimq-grpc"]["spec"].get("publishNotReadyAddresses")
        pod.process.send_signal(signal.SIGSTOP)
        until("the pod is not ready", lambda: not pod.is_reported_ready, seconds=8)
        pod.process.send_signal(signal.SIGCONT)
        self.shell(ROLL)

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
        prometheus = Prometheus(self.kubelet)
        prometheus.wait_for_three_nodes()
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
        prometheus.wait_for_three_nodes()
        until("no alert has fired, and none is pending", prometheus.is_quiet, seconds=90)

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
        cases.all_objects_and_pods_get_the_values_of_a_platform,
        cases.the_pod_monitor_names_the_jobs_of_the_alerts,
        cases.helm_does_not_wait_for_the_first_backup,
        cases.a_quota_admits_all_pods,
        cases.it_is_a_dependency,
        cases.an_upgrade_keeps_the_pods_and_later_volumes_can_be_larger,
        cases.plain_manifests_replace_those_with_rolling_updates,
        cases.install,
        cases.a_released_lone_node_on_a_full_disk_is_updated_and_serves_consumers,
        cases.a_frozen_node_leaves_the_services,
        cases.a_wrong_image_stops_one_node,
        cases.an_update_waits_for_a_node_that_is_down,
        cases.grow,
        cases.shrink,
        cases.back_up_and_restore,
    )
    run_cases(options.folder, steps)


main()
