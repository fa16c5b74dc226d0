"""Installs the Helm chart into a real control plane of Kubernetes, and runs its pods as processes.

    chart.py PROGRAMS

It follows docs/operations/kubernetes.md, and prints each step. It needs root, `ip` and `openssl`.
After a failure, it keeps its folder with all logs.
"""

import base64
import json
import os
import re
import shutil
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.error
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "xtask/hosts"))

from confluent_kafka.admin import AdminClient
from control_plane import ControlPlane, install, wait
from kubelet import HOST_ANNOTATION, Kubelet, use_own_hosts
from load import Load
from namespaces import Network

CHART = ROOT / "packaging/helm/tidelog"
NAMESPACE, RELEASE, OUTSIDE = "streams", "tidelog", "kafka-{node}.example.com"
DOMAIN = f"{RELEASE}.{NAMESPACE}.svc"
ZONES = ["east", "west", "north"]
ZONE = "topology.kubernetes.io/zone"
PASSWORD = "correct horse"
WAITS = re.compile("E1281 .* an answer from node 2:")
VALUES = {
    "image": {"repository": "registry.example.com/tidelog"},
    "zones": ZONES,
    "storage": {"className": "local"},
    "kafka": {"outside": {"enabled": True, "host": OUTSIDE, "port": 19094, "annotations": {HOST_ANNOTATION: OUTSIDE}}},
    "archive": {"url": "file:///archive", "credentialsSecret": "store"},
    "extraVolumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "archive"}}],
    "extraVolumeMounts": [{"name": "archive", "mountPath": "/archive"}],
    # The control plane shares the processors, and a late heartbeat must not cause an election.
    "settings": {"raft.tick_ms": 100, "limits.batch_bytes": 2000000, "admin.hosts": ["console.example.com"]},
}
# Values that the chart refuses, and a part of its message.
REFUSED = {
    "replica=5": "replica",
    "replicas=2": "replicas",
    "image.repository=": "image.repository",
    "kafka.inside.security=plaintext": "security",
    "kafka.outside.host=kafka.example.com": "host",
    "removedNodes={2}": "runs it",
    "admins={anonymous}": "admins",
    "settings.peers=0=a:1": "the chart sets itself",
}
# The values that `VALUES` leaves out.
OTHERS = (
    "zones=null,separateMachines=false,kafka.inside.security=tls,kafka.outside.serviceType=ClusterIP,"
    "image.pullSecrets={registry},priorityClassName=high,nodeSelector.disk=fast,tolerations[0].operator=Exists,"
    "podLabels.team=a,podAnnotations.team=a,serviceAccount.annotations.role=a,extraEnv[0].name=A,extraEnv[0].value=b"
)


def run(*line, given=None, refusal=None):
    done = subprocess.run([*map(str, line)], input=given, capture_output=True, text=True, timeout=120)
    if refusal:
        assert done.returncode != 0 and refusal in done.stderr, f"{line} is not refused with {refusal}: {done.stderr}"
    else:
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout


def kubectl(*arguments, **options):
    return run("kubectl", "--namespace", NAMESPACE, "--warnings-as-errors", *arguments, **options)


def disk(name, folder, **more):
    spec = {"capacity": {"storage": "100Gi"}, "hostPath": {"path": str(folder / name)}, **more}
    return {"metadata": {"name": name}, "spec": spec}


class Scenario:
    def __init__(self, folder, api, kubelet):
        self.folder, self.api, self.kubelet, self.pods = folder, api, kubelet, kubelet.pods
        self.values = folder / "values.json"
        self.values.write_text(json.dumps(VALUES))
        self.ca, self.loads = folder / "ca/hosts/ca.pem", []

    def helm(self, *arguments, **options):
        return run("helm", "--namespace", NAMESPACE, *arguments, CHART, "--values", self.values, **options)

    def certificates(self, replicas, *outside, folder="ca", **options):
        run(CHART.parent / "certificates.sh", self.folder / folder, NAMESPACE, RELEASE, replicas, *outside, **options)

    def until(self, what, look):
        return wait(what, lambda: self.kubelet.step() or look())

    def pod(self, node):
        return self.pods[f"{RELEASE}-{node}"]

    def tidelog(self, *arguments, **options):
        return run(*self.pod(0).command(["tidelog", *arguments]), **options)

    def report(self, *arguments):
        line = self.pod(0).command(["tidelog", "--json", *arguments])
        return json.loads(subprocess.run(line, capture_output=True, timeout=120).stdout)

    def uids(self):
        return {pod.uid for pod in self.pods.values()}

    def ready(self):
        return [pod for pod in self.pods.values() if pod.is_ready]

    def settle(self, count, without=frozenset()):
        """Waits until `count` pods are ready, none of them with a uid in `without`, and until writes go on."""
        self.until(f"{count} ready pods", lambda: len(self.ready()) == len(self.pods) == count and not self.uids() & without)
        for load in self.loads:
            load.wait_for_progress()

    def client(self):
        return {"security.protocol": "SASL_SSL", "sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "admin",
                "sasl.password": PASSWORD, "ssl.ca.location": str(self.ca)}

    def served_certificate(self, node):
        host, context = f"{RELEASE}-{node}.{DOMAIN}", ssl.create_default_context(cafile=self.ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        with context.wrap_socket(socket.create_connection((host, 9092), 10), server_hostname=host) as connection:
            return connection.getpeercert(binary_form=True)

    def prepare_kubernetes(self):
        """Two machines in each zone, and two in a zone that the chart does not name. Each has two disks."""
        post = lambda path, body: self.api.call("POST", path, body)
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        post("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        local = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        post("/apis/storage.k8s.io/v1/storageclasses", {"metadata": {"name": "local"}, **local})
        for zone, machine in [(zone, f"{zone}-{number}") for zone in [*ZONES, "elsewhere"] for number in (1, 2)]:
            labels = {ZONE: zone, "kubernetes.io/hostname": machine}
            capacity = {"capacity": {"cpu": "8", "memory": "32Gi", "pods": "10"}}
            post("/api/v1/nodes", {"metadata": {"name": machine, "labels": labels}, "status": capacity})
            here = {"nodeSelectorTerms": [{"matchExpressions": [{"key": ZONE, "operator": "In", "values": [zone]}]}]}
            for name in f"{machine}-a", f"{machine}-b":
                more = {"accessModes": ["ReadWriteOnce"], "storageClassName": "local", "nodeAffinity": {"required": here}}
                post("/api/v1/persistentvolumes", disk(name, self.folder, **more))
        owner = {"namespace": NAMESPACE, "name": "archive"}
        post("/api/v1/persistentvolumes", disk("archive", self.folder, accessModes=["ReadWriteMany"], claimRef=owner))
        claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}, "volumeName": "archive"}
        post(f"{self.kubelet.objects}/persistentvolumeclaims", {"metadata": {"name": "archive"}, "spec": claim})
        post(f"{self.kubelet.objects}/secrets", {"metadata": {"name": "store"}, "stringData": {"AWS_REGION": "north"}})

    def helm_and_the_api_server_accept_the_chart_and_bad_values_are_refused(self):
        self.helm("lint", "--strict", "--set", "metrics.podMonitor.enabled=true")
        version = run("tidelog", "--version").split()[1]
        assert f"appVersion: {version}\n" in (CHART / "Chart.yaml").read_text(), f"Chart.yaml lacks version {version}"
        for value, message in REFUSED.items():
            self.helm("template", RELEASE, "--set", value, refusal=message)
        defaults = run("helm", "--namespace", NAMESPACE, "template", "other", CHART, "--set", "image.repository=a")
        for objects in defaults, self.helm("template", RELEASE), self.helm("template", RELEASE, "--set", OTHERS):
            kubectl("create", "--dry-run=server", "--validate=strict", "--filename", "-", given=objects)
        as_root = self.helm("template", RELEASE, "--set", "podSecurityContext.runAsNonRoot=false")
        kubectl("create", "--dry-run=server", "--filename", "-", given=as_root, refusal="PodSecurity")

    def two_of_three_pods_are_alive_but_found_no_cluster(self):
        self.certificates(3, OUTSIDE)
        for secret in "nodes", "hosts":
            assert "ca.key" not in self.kubelet.files("secrets", f"{RELEASE}-{secret}")
        self.kubelet.held = {f"{RELEASE}-2"}
        self.helm("install", RELEASE)
        self.until("two live pods", lambda: sum(pod.passes("livenessProbe") for pod in self.pods.values()) == 2)
        self.until("both wait for node 2", lambda: all(WAITS.search(pod.log.read_text()) for pod in self.pods.values()))
        assert not self.ready()

    def the_third_pod_completes_a_cluster_with_one_node_in_each_zone(self):
        self.kubelet.held = set()
        self.settle(3)
        placed = {node: self.pod(node).spec["nodeName"].split("-")[0] for node in range(3)}
        assert sorted(placed.values()) == sorted(ZONES), placed
        known = {node["info"]["node"]: node["info"]["zone"] for node in self.report("health")["nodes"]}
        assert known == placed, known
        for pod in self.pods.values():
            assert "E2244" not in pod.log.read_text(), "other users can read keys or records"
            assert "tidelog_appends_total" in pod.get("/metrics", "metrics")

    def the_administrator_sets_a_password_and_reaches_the_console(self):
        self.tidelog("user", "set", "admin", "--password-file", "-", given=PASSWORD)
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        for password, status in (PASSWORD, b"200"), ("guess", b"401"):
            # As through `kubectl port-forward`.
            plain = socket.create_connection((self.pod(0).address, 7403), 30)
            with context.wrap_socket(plain, server_hostname="localhost") as connection:
                login = base64.b64encode(f"admin:{password}".encode()).decode()
                connection.sendall(f"GET /v1/users HTTP/1.0\r\nHost: localhost:7403\r\nAuthorization: Basic {login}\r\n\r\n".encode())
                assert connection.recv(100).split()[1] == status

    def kafka_clients_write_inside_and_outside(self):
        for topic, bootstrap, broker in [
            ("inside", f"{DOMAIN}:9092", f"{RELEASE}-{{node}}.{DOMAIN}:9092"),
            ("outside", f"{OUTSIDE.format(node=1)}:19094", f"{OUTSIDE}:19094"),
        ]:
            self.loads.append(Load(bootstrap, topic, self.client(), partitions=3))
            admin = AdminClient(self.loads[-1].config)
            brokers = {one.id: f"{one.host}:{one.port}" for one in admin.list_topics(timeout=30).brokers.values()}
            assert brokers == {node: broker.format(node=node) for node in range(3)}, brokers
        self.settle(3)

    def while_one_pod_is_down_no_eviction_and_no_upgrade_stops_another(self):
        budget = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/{RELEASE}"
        self.until("the budget", lambda: self.api.call("GET", budget)["status"]["disruptionsAllowed"] == 1)
        evict = lambda pod: self.api.call(
            "POST", f"{pod.path}/eviction", {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}})
        evict(self.pod(1))
        try:
            evict(self.pod(2))
            raise AssertionError("Kubernetes has evicted two pods")
        except urllib.error.HTTPError as error:
            assert error.code == 429, error
        self.kubelet.held = {self.pod(1).name}
        status = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{RELEASE}"
        self.until("a pod is down", lambda: len(self.pods) == self.api.call("GET", status)["status"]["readyReplicas"] == 2)
        self.helm("upgrade", RELEASE, "--set", "settings.stop_seconds=30", refusal="only 2 of 3 pods are ready")
        self.kubelet.held = set()
        self.settle(3)

    def an_upgrade_restarts_one_pod_after_the_other(self):
        before = self.uids()
        self.helm("upgrade", RELEASE, "--set", "settings.stop_seconds=30")

        def is_done():
            assert len(self.ready()) >= 2, "two pods are not ready"
            return len(self.ready()) == 3 and not self.uids() & before

        self.until("three new pods", is_done)
        self.settle(3)

    def all_pods_restart_at_once_with_new_addresses(self):
        addresses = {pod.address for pod in self.pods.values()}
        kubectl("delete", "pods", "--all", "--wait=false")
        self.settle(3, without=self.uids())
        assert not addresses & {pod.address for pod in self.pods.values()}

    def a_pod_with_an_empty_volume_returns(self):
        old = self.pod(0)
        kubectl("delete", f"pvc/data-{old.name}", f"pod/{old.name}", "--wait=false")
        self.settle(3, without={old.uid})
        assert self.pod(0).volumes["data"] != old.volumes["data"]

    def the_cluster_grows_and_renews_its_certificates_without_a_restart(self):
        before, old = self.uids(), [self.served_certificate(node) for node in range(3)]
        run("tidelog", "certs", "create", "--dir", self.folder / "other/nodes")
        self.certificates(4, folder="other", refusal="name the DIR of the first run")
        self.certificates(4)
        self.helm("upgrade", RELEASE, "--reuse-values", "--set", "replicas=4")
        self.settle(4)
        # That of the node, that for Kafka clients, and that of the console.
        has_renewed = lambda node: "tidelog_certificate_renewals_total 3\n" in self.pod(node).get("/metrics", "metrics")
        self.until("the new certificates", lambda: all(map(has_renewed, range(3))))
        assert all(self.served_certificate(node) != old[node] for node in range(3))
        assert before < self.uids(), "a pod has restarted"
        assert len(self.report("health")["nodes"]) == 4

    def the_cluster_shrinks_only_after_the_removal_of_the_node(self):
        shrink = ["upgrade", RELEASE, "--reuse-values", "--set", "replicas=3"]
        self.helm(*shrink, refusal="first run `tidelog cluster remove-node 3`")
        self.certificates(3, refusal="name at least 4")
        self.tidelog("cluster", "remove-node", "3")
        self.helm(*shrink, "--set", "removedNodes={3}")
        self.settle(3)

    def the_archive_restores_a_channel(self):
        assert self.pod(0).variables["AWS_REGION"] == "north"
        for load in self.loads:
            load.stop()
        self.tidelog("backup", "--name", "first")
        self.tidelog("restore", "--backup", "first", "--channel", "inside", "--as", "copy")
        records = lambda channel: sorted(self.tidelog("consume", channel).splitlines())
        assert len(copied := records("copy")) >= len(self.loads[0].acknowledged) and copied == records("inside")

    def every_acknowledged_record_is_there_and_the_cluster_is_healthy(self):
        print(f"      {sum(load.verify() for load in self.loads)} records")
        self.tidelog("cluster", "compare")
        self.until("a healthy cluster", lambda: self.report("health").get("level") == "healthy")

    STEPS = [
        prepare_kubernetes,
        helm_and_the_api_server_accept_the_chart_and_bad_values_are_refused,
        two_of_three_pods_are_alive_but_found_no_cluster,
        the_third_pod_completes_a_cluster_with_one_node_in_each_zone,
        the_administrator_sets_a_password_and_reaches_the_console,
        kafka_clients_write_inside_and_outside,
        while_one_pod_is_down_no_eviction_and_no_upgrade_stops_another,
        an_upgrade_restarts_one_pod_after_the_other,
        all_pods_restart_at_once_with_new_addresses,
        a_pod_with_an_empty_volume_returns,
        the_cluster_grows_and_renews_its_certificates_without_a_restart,
        the_cluster_shrinks_only_after_the_removal_of_the_node,
        the_archive_restores_a_channel,
        every_acknowledged_record_is_there_and_the_cluster_is_healthy,
    ]


def main():
    programs = Path(sys.argv[1]).resolve()
    install(Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "helm")
    os.environ["PATH"] = f"{programs}:{os.environ['PATH']}"
    os.umask(0o022)
    folder = Path(tempfile.mkdtemp(prefix="tidelog-helm-"))
    print(f"logs: {folder}", flush=True)
    use_own_hosts(folder / "hosts")
    with ControlPlane(folder / "control-plane") as api, Network("helm", 4) as network:
        scenario = Scenario(folder, api, Kubelet(api, NAMESPACE, network, folder / "pods", programs, folder / "hosts"))
        for step in Scenario.STEPS:
            start = time.monotonic()
            step(scenario)
            print(f"{time.monotonic() - start:3.0f} s {step.__name__.replace('_', ' ')}", flush=True)
    shutil.rmtree(folder)


if __name__ == "__main__":
    main()
