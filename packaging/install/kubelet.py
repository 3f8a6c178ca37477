"""Stands in for the scheduler, the kubelets and the Services of one namespace. Pods run the real programs, each on a host of its own."""

import base64
import random
import re
import threading
import time
from contextlib import suppress
from http.client import HTTPException
from typing import Any

from control_plane import ApiError, ControlPlane
from engine import HUB, Container, Engine, Host, forward, passes, run

MISSING_IMAGE = "minimq:missing"


class Pod:
    def __init__(self, kubelet: "Kubelet", manifest: Any) -> None:
        self.kubelet, self.metadata, self.spec = kubelet, manifest["metadata"], manifest["spec"]
        self.name: str = self.metadata["name"]
        [self.container] = self.spec["containers"]
        self.host = Host()
        self.ipv6 = self.host.add_ipv6()
        self.first_ready_at: float | None = None
        self.stopped_at: float | None = None
        self.is_deleted = False
        self.reported_phase, self.is_reported_ready, self.is_ready = "Pending", False, False
        if "subdomain" in self.spec:
            kubelet.engine.name(f"{self.name}.{self.spec['subdomain']}", self.host.ip)
        volumes = {volume["name"]: self.provide(volume) for volume in self.spec["volumes"]}
        mounts = {mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]}
        self.data = kubelet.engine.folder / "volumes" / mounts["/data"]
        command = [self.expand(word, mounts) for word in self.container["command"]]
        if kubelet.has_small_disks:
            # Under its bare name, the engine would tell the node not to mind how full its disk is.
            command[0] = str(kubelet.engine.home / "libexec" / command[0])
        container = Container(kubelet.engine, self.name, self.host, mounts["/data"], {})
        self.process = None if self.container["image"] == MISSING_IMAGE else container.start(command)
        if self.process and "readinessProbe" in self.container:
            threading.Thread(target=self.probe, daemon=True).start()

    def provide(self, volume: Any) -> str:
        """Returns the name of the engine's volume. A claim that is made again gets an empty one."""
        if "secret" in volume:
            source = self.kubelet.call("GET", f"secrets/{volume['secret']['secretName']}")
        else:
            source = self.kubelet.call("GET", f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}")
        folder = self.kubelet.engine.folder / "volumes" / str(source["metadata"]["uid"])
        if not folder.exists():
            folder.mkdir(parents=True)
            if self.kubelet.has_small_disks and "secret" not in volume:
                run("mount", "-t", "tmpfs", "-o", "size=512m", "tmpfs", folder)
            for name, content in source.get("data", {}).items():
                (folder / name).write_bytes(base64.b64decode(content))
        return folder.name

    def expand(self, word: str, mounts: dict[str, str]) -> str:
        for variable in self.container.get("env", []):
            field = variable["valueFrom"]["fieldRef"]["fieldPath"].removeprefix("metadata.")
            word = word.replace(f"$({variable['name']})", self.metadata[field])
        return re.sub(f"({'|'.join(mounts)})/", lambda found: f"{self.kubelet.engine.folder}/volumes/{mounts[found[1]]}/", word)

    def phase(self) -> str:
        if not self.process:
            return "Pending"
        if self.process.poll() is None or self.spec["restartPolicy"] == "Always":
            return "Running"
        return "Failed" if self.process.returncode else "Succeeded"

    def probe(self) -> None:
        probe, failures = self.container["readinessProbe"], 0
        while self.process and self.process.poll() is None:
            due = time.monotonic() + probe["periodSeconds"]
            try:
                self.is_ready, failures = passes(self.container, "readinessProbe", self.ipv6), 0
            except (AssertionError, OSError, HTTPException):
                failures += 1
                self.is_ready &= failures < probe["failureThreshold"]
            time.sleep(max(0, due - time.monotonic()))
        self.is_ready = False

    def report(self) -> None:
        phase, is_ready = self.phase(), self.is_ready
        if (phase, is_ready) != (self.reported_phase, self.is_reported_ready):
            now = time.time()
            condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime(now))}
            self.kubelet.call("PATCH", f"pods/{self.name}/status", {"status": {"phase": phase, "conditions": [condition]}})
            self.reported_phase, self.is_reported_ready = phase, is_ready
            if is_ready and not self.first_ready_at:
                self.first_ready_at = now

    def terminate(self) -> None:
        if not self.stopped_at:
            self.stopped_at = time.time()
            if self.process:
                self.process.terminate()
        if not self.process or self.process.poll() is not None:
            self.kubelet.call("DELETE", f"pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}})
            self.is_deleted = True


class Kubelet:
    def __init__(self, engine: Engine, plane: ControlPlane, namespace: str, has_small_disks: bool = False) -> None:
        self.engine, self.plane, self.namespace, self.has_small_disks = engine, plane, namespace, has_small_disks
        # The latest pod of each name.
        self.pods: dict[str, Pod] = {}
        # The names of pods that no host takes.
        self.unschedulable: set[str] = set()
        # Without a MAC address of its own, the bridge would change it when a host is added.
        run(*"ip link set hub address 02:00:00:00:00:01".split())
        threading.Thread(target=self.follow, daemon=True).start()

    def call(self, method: str, path: str, body: object = None) -> Any:
        return self.plane.call(method, f"{self.namespace}/{path}", body)

    def follow(self) -> None:
        while True:
            for manifest in self.call("GET", "pods")["items"]:
                # A controller may have deleted the pod meanwhile.
                with suppress(ApiError):
                    self.sync(manifest)
            time.sleep(0.5)

    def sync(self, manifest: Any) -> None:
        name = manifest["metadata"]["name"]
        if "nodeName" not in manifest["spec"]:
            if name not in self.unschedulable:
                self.call("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": f"host-of-{name}"}})
            return
        if name not in self.pods or self.pods[name].metadata["uid"] != manifest["metadata"]["uid"]:
            self.pods[name] = Pod(self, manifest)
        if "deletionTimestamp" in manifest["metadata"]:
            self.pods[name].terminate()
        else:
            self.pods[name].report()

    def targets(self) -> list[object]:
        """What Prometheus discovers with the role `pod`."""
        return [
            {
                "targets": [f"{pod.host.ip}:{port['containerPort']}"],
                "labels": {
                    "__meta_kubernetes_pod_name": pod.name,
                    "__meta_kubernetes_pod_phase": pod.reported_phase,
                    "__meta_kubernetes_pod_label_app": pod.metadata["labels"].get("app", ""),
                    "__meta_kubernetes_pod_container_port_name": port["name"],
                },
            }
            for pod in list(self.pods.values())
            if not pod.is_deleted
            for port in pod.container.get("ports", [])
        ]

    def serve(self, service: str) -> None:
        """Passes each connection to the Service's port at the hub on to a ready pod."""
        spec = self.call("GET", f"services/{service}")["spec"]
        [port] = spec["ports"]

        def endpoint() -> tuple[str, int]:
            selected = [pod for pod in list(self.pods.values()) if spec["selector"].items() <= pod.metadata["labels"].items()]
            takes_all = self.call("GET", f"services/{service}")["spec"].get("publishNotReadyAddresses")
            ready = [pod for pod in selected if takes_all or (pod.is_reported_ready and not pod.stopped_at)]
            if not ready:
                raise ConnectionRefusedError
            return random.choice(ready).host.ip, port["targetPort"]

        forward((HUB, port["port"]), endpoint)
