"""A real control plane of Kubernetes on loopback: etcd, the API server, the controllers and the scheduler.

It has no kubelet, because that needs a container runtime. `kubelet.py` takes its place.
"""

import contextlib
import json
import os
import secrets
import shutil
import socket
import ssl
import subprocess
import time
import urllib.error
import urllib.request

PACKAGES = ["kubernetes-helm=4.2.0", "kubernetes-client=1.34.3", "kubernetes-server=1.34.3", "etcd=3.4.16"]
PROGRAMS = ["helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd"]
CONTROLLERS = ["statefulset", "disruption", "endpointslice", "persistentvolume-binder", "pvc-protection"]
PATIENCE = 120


def wait(what, look):
    """Returns the first result of `look` that is true."""
    deadline = time.monotonic() + PATIENCE
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited {PATIENCE} s for {what}"
        time.sleep(0.3)
    return found


def install(folder):
    """Puts the programs on PATH. If one is missing there, it installs the pinned ones below `folder`."""
    if all(map(shutil.which, PROGRAMS)):
        return
    there = folder / "-".join(package.split("=")[1] for package in PACKAGES)
    if not all((there / "bin" / program).exists() for program in PROGRAMS):
        assert shutil.which("micromamba"), f"install micromamba, or put these on PATH: {', '.join(PROGRAMS)}"
        create = ["micromamba", "create", "--yes", "--quiet", "--prefix", there, "--channel", "conda-forge"]
        subprocess.run([*create, *PACKAGES], check=True)
    os.environ["PATH"] = f"{there / 'bin'}:{os.environ['PATH']}"


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class ControlPlane:
    """While it runs, `kubectl` and `helm` of this process use it, and no other cluster."""

    def __init__(self, folder):
        self.folder, self.token, self.processes = folder, secrets.token_hex(), []

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for process in reversed(self.processes):
            process.kill()
            process.wait()

    def spawn(self, *line):
        with open(self.folder / f"{line[0]}.log", "w") as log:
            self.processes.append(subprocess.Popen(line, cwd=self.folder, stdout=log, stderr=log))

    def start(self):
        self.folder.mkdir()
        client, peer, port = free_ports(3)
        etcd, self.url = f"http://127.0.0.1:{client}", f"https://127.0.0.1:{port}"
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        self.write_credentials()
        self.spawn("etcd", "--data-dir=etcd", "--unsafe-no-fsync", f"--listen-client-urls={etcd}",
                   f"--advertise-client-urls={etcd}", f"--listen-peer-urls=http://127.0.0.1:{peer}")
        self.spawn("kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", f"--secure-port={port}",
                   "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", "--cert-dir=certificates",
                   "--token-auth-file=tokens", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/24",
                   "--service-account-issuer=test", "--service-account-key-file=accounts.key",
                   "--service-account-signing-key-file=accounts.key", "--feature-gates=PodTopologyLabelsAdmission=true",
                   # No controller would take the taint `not-ready` off a new machine.
                   "--disable-admission-plugins=TaintNodesByCondition")
        wait("the API server", self.is_ready)
        alone = ["--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"]
        self.spawn("kube-controller-manager", *alone, "--pvclaimbinder-sync-period=2s",
                   f"--controllers={','.join(CONTROLLERS)}")
        self.spawn("kube-scheduler", *alone)

    def write_credentials(self):
        subprocess.run(["openssl", "genrsa", "-out", self.folder / "accounts.key"], check=True, capture_output=True)
        (self.folder / "tokens").write_text(f"{self.token},test,test,system:masters\n")
        (self.folder / "kubeconfig").write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": self.url, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }))
        (self.folder / "kubeconfig").chmod(0o600)
        for name in [name for name in os.environ if name.startswith("HELM_")]:
            del os.environ[name]
        os.environ.update(KUBECONFIG=str(self.folder / "kubeconfig"), KUBECACHEDIR=str(self.folder / "cache"))

    def is_ready(self):
        """The controller manager ends if the API server is not ready soon after its start."""
        try:
            return self.call("GET", "/readyz")
        except OSError:
            return False

    def call(self, method, path, body=None):
        """Returns the answer, or None if there is no such object. Raises `HTTPError` after another refusal."""
        assert all(process.poll() is None for process in self.processes), f"a program has ended: see {self.folder}"
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), headers, method=method)
        try:
            with urllib.request.urlopen(request, context=self.tls, timeout=30) as answer:
                return json.load(answer) if "json" in answer.headers["Content-Type"] else answer.read()
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return None
            error.msg = error.read().decode()
            raise
