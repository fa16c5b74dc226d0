"""A real control plane of Kubernetes on loopback: etcd, the API server, the controllers and the scheduler.

It has no kubelet, because that needs a container runtime. `kubelet.py` takes its place.
"""

import contextlib
import json
import os
import secrets
import shutil
import ssl
import urllib.error

from system.harness import install
from system.harness.network import free_ports, request
from system.harness.processes import run, until

PACKAGES = ["kubernetes-helm=4.2.0", "kubernetes-client=1.34.3", "kubernetes-server=1.34.3", "etcd=3.4.16"]
PROGRAMS = ["helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd"]
CONTROLLERS = "statefulset,disruption,endpointslice,persistentvolume-binder,pvc-protection"
# No controller would take the taint `not-ready` off a new machine, so the last flag prevents it.
API_SERVER = """
    --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --cert-dir=certificates
    --token-auth-file=tokens --authorization-mode=RBAC --service-cluster-ip-range=10.96.0.0/24
    --service-account-issuer=test --service-account-key-file=accounts.key
    --service-account-signing-key-file=accounts.key --feature-gates=PodTopologyLabelsAdmission=true
    --disable-admission-plugins=TaintNodesByCondition
"""


class ControlPlane:
    """`kubectl` and `helm` with its `variables` use it, and no other cluster."""

    def __init__(self, sandbox):
        self.sandbox, self.folder, self.token, self.processes = sandbox, sandbox.folder, secrets.token_hex(), []
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("HELM_")}
        self.variables |= {"KUBECONFIG": self.folder / "kubeconfig", "KUBECACHEDIR": self.folder / "cache"}
        if not all(map(shutil.which, PROGRAMS)):
            self.variables["PATH"] = f"{install.conda('kubernetes', *PACKAGES)}:{os.environ['PATH']}"
        client, peer, port = free_ports(3)
        etcd, self.url = f"http://127.0.0.1:{client}", f"https://127.0.0.1:{port}"
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        self.write_credentials()
        urls = f"--listen-client-urls={etcd} --advertise-client-urls={etcd} --listen-peer-urls=http://127.0.0.1:{peer}"
        self.spawn("etcd", f"--data-dir=etcd --unsafe-no-fsync {urls}")
        self.spawn("kube-apiserver", f"--etcd-servers={etcd} --secure-port={port} {API_SERVER}")
        # The controller manager ends if the API server is not ready soon after its start.
        until("the API server", self.is_ready)
        alone = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0"
        self.spawn("kube-controller-manager", f"{alone} --pvclaimbinder-sync-period=2s --controllers={CONTROLLERS}")
        self.spawn("kube-scheduler", alone)

    def spawn(self, program, flags):
        self.processes.append(self.sandbox.spawn(program, program, *flags.split(), env=self.variables))

    def write_credentials(self):
        run("openssl", "genrsa", "-out", self.folder / "accounts.key")
        (self.folder / "tokens").write_text(f"{self.token},test,test,system:masters\n")
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": self.url, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (self.folder / "kubeconfig").write_text(json.dumps(config))
        (self.folder / "kubeconfig").chmod(0o600)

    def is_ready(self):
        with contextlib.suppress(OSError):
            return self.call("GET", "/readyz")

    def call(self, method, path, body=None):
        """Returns the answer, or None if there is no such object. Raises `HTTPError` after another refusal."""
        for process in self.processes:
            process.check()
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        try:
            with request(self.url + path, body, method, headers, self.tls) as answer:
                return json.load(answer) if "json" in answer.headers["Content-Type"] else answer.read()
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return None
            error.msg = error.read().decode()
            raise
