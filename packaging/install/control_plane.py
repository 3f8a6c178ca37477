"""Kubernetes' own API server and controllers, on the loopback of the namespace that `check` has made."""

import json
import os
import secrets
import ssl
import subprocess
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

from engine import HUB, run, until

PORT = 6443
ETCD = "http://127.0.0.1:2379"
CONTROLLERS = "statefulset,disruption,job,garbagecollector,pvc-protection,serviceaccount,resourcequota"


class ApiError(OSError):
    pass


class ControlPlane:
    def __init__(self, folder: Path) -> None:
        self.folder, self.token = folder, secrets.token_hex()
        self.authority = folder / "certs/apiserver.crt"
        # With this, kubectl and helm know no other cluster.
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": str(folder / "kubeconfig")}
        config = {
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": f"https://127.0.0.1:{PORT}", "certificate-authority": str(self.authority)}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (folder / "kubeconfig").write_text(json.dumps(config))
        (folder / "tokens").write_text(f"{self.token},tester,1,system:masters\n")
        run("openssl", "genrsa", "-out", folder / "accounts.key", "2048")
        self.start(f"etcd --data-dir=etcd --listen-client-urls={ETCD} --advertise-client-urls={ETCD}")
        self.start(
            f"""kube-apiserver --etcd-servers={ETCD} --bind-address=127.0.0.1 --secure-port={PORT} --advertise-address={HUB} --cert-dir=certs
            --token-auth-file=tokens --service-account-key-file=accounts.key --service-account-signing-key-file=accounts.key
            --service-account-issuer=test --service-cluster-ip-range=10.96.0.0/24 --endpoint-reconciler-type=none"""
        )
        until("the API server answers", lambda: self.call("GET", "default"), seconds=180)
        self.start(f"kube-controller-manager --kubeconfig=kubeconfig --controllers={CONTROLLERS} --leader-elect=false --secure-port=0")

    def start(self, line: str) -> None:
        words = line.split()
        with (self.folder / f"{words[0]}.log").open("ab") as log:
            subprocess.Popen(words, cwd=self.folder, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def call(self, method: str, path: str, body: object = None) -> Any:
        """The path begins with a namespace."""
        connection = HTTPSConnection("127.0.0.1", PORT, timeout=30, context=ssl.create_default_context(cafile=self.authority))
        content_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content_type}
        connection.request(method, f"/api/v1/namespaces/{path}", json.dumps(body) if body else None, headers)
        answer = connection.getresponse()
        if answer.status >= 300:
            raise ApiError(f"{method} {path}: {answer.read().decode()}")
        return json.load(answer)
