"""Installs the Helm chart into a real control plane of Kubernetes, and runs its pods as processes.

It follows docs/operations/kubernetes.md. It needs root, `ip` and `openssl`.
"""

import base64
import functools
import json
import os
import re
import socket
import ssl
import urllib.error

import pytest

from system.harness.kafka import Kafka, compare, login
from system.harness.load import Load
from system.harness.processes import ROOT, attempt, output_of, until
from system.helm.control_plane import ControlPlane
from system.helm.kubelet import HOST_ANNOTATION, Kubelet

pytestmark = pytest.mark.story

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
    "encryption": {"keysSecret": "keys"},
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


def disk(name, folder, **more):
    spec = {"capacity": {"storage": "100Gi"}, "hostPath": {"path": str(folder / name)}, **more}
    return {"metadata": {"name": name}, "spec": spec}


class Site:
    def __init__(self, sandbox, programs):
        self.sandbox, self.folder, self.api = sandbox, sandbox.folder, ControlPlane(sandbox)
        self.kubelet = Kubelet(sandbox, self.api, NAMESPACE, programs)
        self.variables = self.api.variables | {"PATH": f"{programs}:{self.api.variables['PATH']}"}
        self.pods, self.ca, self.loads = self.kubelet.pods, self.folder / "ca/hosts/ca.pem", []
        (self.folder / "values.json").write_text(json.dumps(VALUES))
        self.prepare_kubernetes()

    def run(self, *line, given="", refusal=None):
        done = attempt(*line, given=given, env=self.variables, cwd=self.folder)
        assert not refusal or done.returncode != 0 and refusal in done.stderr
        return refusal or output_of(done)

    def kubectl(self, *arguments, **options):
        return self.run("kubectl", "--namespace", NAMESPACE, "--warnings-as-errors", *arguments, **options)

    def helm(self, *arguments, **options):
        return self.run("helm", "--namespace", NAMESPACE, *arguments, CHART, "--values", "values.json", **options)

    def certificates(self, replicas, *outside, folder="ca", **options):
        self.run(
            CHART.parent / "certificates.sh", self.folder / folder, NAMESPACE, RELEASE, replicas, *outside, **options
        )

    def add_master_key(self):
        """Returns its id."""
        made = json.loads(self.run("tidelog", "--json", "keys", "generate", "--file", "master.keys"))
        secret = self.kubectl(
            "create", "secret", "generic", "keys", "--from-file=master.keys", "--dry-run=client", "-ojson"
        )
        self.kubectl("apply", "--server-side", "--filename", "-", given=secret)
        return made["id"]

    def until(self, what, look):
        return until(what, lambda: self.kubelet.step() or look())

    def pod(self, node):
        return self.pods[f"{RELEASE}-{node}"]

    def tidelog(self, *arguments, **options):
        return self.run(*self.pod(0).command(["tidelog", *arguments]), **options)

    def report(self, *arguments):
        return json.loads(attempt(*self.pod(0).command(["tidelog", "--json", *arguments])).stdout)

    def uids(self):
        return {pod.uid for pod in self.pods.values()}

    def ready(self):
        return [pod for pod in self.pods.values() if pod.is_ready]

    def settle(self, count, without=frozenset()):
        """Waits until `count` pods are ready, none of them with a uid in `without`, and until writes go on."""
        self.until(
            f"{count} ready pods", lambda: len(self.ready()) == len(self.pods) == count and not self.uids() & without
        )
        for load in self.loads:
            load.wait_for_progress()

    def connect(self, address, name):
        context = ssl.create_default_context(cafile=self.ca)
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        return context.wrap_socket(socket.create_connection(address, 30), server_hostname=name)

    def served_certificate(self, node):
        host = f"{RELEASE}-{node}.{DOMAIN}"
        with self.connect((host, 9092), host) as connection:
            return connection.getpeercert(binary_form=True)

    def prepare_kubernetes(self):
        """Two machines in each zone, and two in a zone that the chart does not name. Each has two disks."""
        post = functools.partial(self.api.call, "POST")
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
                more = {
                    "accessModes": ["ReadWriteOnce"],
                    "storageClassName": "local",
                    "nodeAffinity": {"required": here},
                }
                post("/api/v1/persistentvolumes", disk(name, self.folder, **more))
        owner = {"namespace": NAMESPACE, "name": "archive"}
        post("/api/v1/persistentvolumes", disk("archive", self.folder, accessModes=["ReadWriteMany"], claimRef=owner))
        claim = {
            "accessModes": ["ReadWriteMany"],
            "resources": {"requests": {"storage": "1Gi"}},
            "volumeName": "archive",
        }
        post(f"{self.kubelet.objects}/persistentvolumeclaims", {"metadata": {"name": "archive"}, "spec": claim})
        post(f"{self.kubelet.objects}/secrets", {"metadata": {"name": "store"}, "stringData": {"AWS_REGION": "north"}})


@pytest.fixture(scope="module")
def site(new_sandbox, programs):
    os.umask(0o022)
    with new_sandbox() as sandbox:
        yield Site(sandbox, programs)


def test_helm_and_the_api_server_accept_the_chart_and_bad_values_are_refused(site):
    site.helm("lint", "--strict", "--set", "metrics.podMonitor.enabled=true")
    version = site.run("tidelog", "--version").split()[1]
    assert f"appVersion: {version}\n" in (CHART / "Chart.yaml").read_text(), f"Chart.yaml lacks version {version}"
    for value, message in REFUSED.items():
        site.helm("template", RELEASE, "--set", value, refusal=message)
    defaults = site.run("helm", "--namespace", NAMESPACE, "template", "other", CHART, "--set", "image.repository=a")
    for objects in defaults, site.helm("template", RELEASE), site.helm("template", RELEASE, "--set", OTHERS):
        site.kubectl("create", "--dry-run=server", "--validate=strict", "--filename", "-", given=objects)
    as_root = site.helm("template", RELEASE, "--set", "podSecurityContext.runAsNonRoot=false")
    site.kubectl("create", "--dry-run=server", "--filename", "-", given=as_root, refusal="PodSecurity")


def test_two_of_three_pods_are_alive_but_found_no_cluster(site):
    site.certificates(3, OUTSIDE)
    site.add_master_key()
    for secret in "nodes", "hosts":
        assert "ca.key" not in site.kubelet.files("secrets", f"{RELEASE}-{secret}")
    site.kubelet.held = {f"{RELEASE}-2"}
    site.helm("install", RELEASE)
    site.until("two live pods", lambda: sum(pod.passes("livenessProbe") for pod in site.pods.values()) == 2)
    site.until("both wait for node 2", lambda: all(WAITS.search(pod.process.output()) for pod in site.pods.values()))
    assert not site.ready()


def test_the_third_pod_completes_a_cluster_with_one_node_in_each_zone(site):
    site.kubelet.held = set()
    site.settle(3)
    placed = {node: site.pod(node).spec["nodeName"].split("-")[0] for node in range(3)}
    assert sorted(placed.values()) == sorted(ZONES)
    known = {node["info"]["node"]: node["info"]["zone"] for node in site.report("health")["nodes"]}
    assert known == placed
    for pod in site.pods.values():
        assert "E2244" not in pod.process.output(), "other users can read keys or records"
        assert "tidelog_appends_total" in pod.get("/metrics", "metrics")


def test_the_administrator_sets_a_password_and_reaches_the_console(site):
    site.tidelog("user", "set", "admin", "--password-file", "-", given=PASSWORD)
    for password, status in (PASSWORD, b"200"), ("guess", b"401"):
        # As through `kubectl port-forward`.
        with site.connect((site.pod(0).address, 7403), "localhost") as connection:
            basic = base64.b64encode(f"admin:{password}".encode()).decode()
            connection.sendall(
                f"GET /v1/users HTTP/1.0\r\nHost: localhost:7403\r\nAuthorization: Basic {basic}\r\n\r\n".encode()
            )
            assert connection.recv(100).split()[1] == status


def test_kafka_clients_write_inside_and_outside(site):
    for topic, bootstrap, broker in [
        ("inside", f"{DOMAIN}:9092", f"{RELEASE}-{{node}}.{DOMAIN}:9092"),
        ("outside", f"{OUTSIDE.format(node=1)}:19094", f"{OUTSIDE}:19094"),
    ]:
        kafka = Kafka(bootstrap, login("SCRAM-SHA-512", "admin", PASSWORD, site.ca))
        site.loads.append(Load(site.sandbox, kafka, topic, partitions=3))
        brokers = {one.id: f"{one.host}:{one.port}" for one in kafka.admin.list_topics(timeout=30).brokers.values()}
        assert brokers == {node: broker.format(node=node) for node in range(3)}
    site.settle(3)


def test_while_one_pod_is_down_no_eviction_and_no_upgrade_stops_another(site):
    def evict(pod):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod.name}}
        site.api.call("POST", f"{pod.path}/eviction", eviction)

    budget = f"/apis/policy/v1/namespaces/{NAMESPACE}/poddisruptionbudgets/{RELEASE}"
    site.until("the budget", lambda: site.api.call("GET", budget)["status"]["disruptionsAllowed"] == 1)
    evict(site.pod(1))
    with pytest.raises(urllib.error.HTTPError, match="HTTP Error 429"):
        evict(site.pod(2))
    site.kubelet.held = {site.pod(1).name}
    status = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{RELEASE}"
    site.until("a pod is down", lambda: len(site.pods) == site.api.call("GET", status)["status"]["readyReplicas"] == 2)
    site.helm("upgrade", RELEASE, "--set", "settings.stop_seconds=30", refusal="only 2 of 3 pods are ready")
    site.kubelet.held = set()
    site.settle(3)


def test_an_upgrade_restarts_one_pod_after_the_other(site):
    before = site.uids()
    site.helm("upgrade", RELEASE, "--set", "settings.stop_seconds=30")

    def is_done():
        assert len(site.ready()) >= 2, "two pods are not ready"
        return len(site.ready()) == 3 and not site.uids() & before

    site.until("three new pods", is_done)
    site.settle(3)


def test_all_pods_restart_at_once_with_new_addresses(site):
    addresses = {pod.address for pod in site.pods.values()}
    site.kubectl("delete", "pods", "--all", "--wait=false")
    site.settle(3, without=site.uids())
    assert not addresses & {pod.address for pod in site.pods.values()}


def test_a_pod_with_an_empty_volume_returns(site):
    old = site.pod(0)
    site.kubectl("delete", f"pvc/data-{old.name}", f"pod/{old.name}", "--wait=false")
    site.settle(3, without={old.uid})
    assert site.pod(0).volumes["data"] != old.volumes["data"]


def test_the_cluster_grows_and_renews_its_certificates_without_a_restart(site):
    before, old = site.uids(), [site.served_certificate(node) for node in range(3)]
    site.run("tidelog", "certs", "create", "--dir", site.folder / "other/nodes")
    site.certificates(4, folder="other", refusal="name the DIR of the first run")
    site.certificates(4)
    site.helm("upgrade", RELEASE, "--reuse-values", "--set", "replicas=4")
    site.settle(4)
    # That of the node, that for Kafka clients, and that of the console.
    renewed = "tidelog_certificate_renewals_total 3\n"
    site.until(
        "the new certificates", lambda: all(renewed in site.pod(one).get("/metrics", "metrics") for one in range(3))
    )
    assert all(site.served_certificate(node) != old[node] for node in range(3))
    assert before < site.uids(), "a pod has restarted"
    assert len(site.report("health")["nodes"]) == 4


def test_the_cluster_shrinks_only_after_the_removal_of_the_node(site):
    shrink = ["upgrade", RELEASE, "--reuse-values", "--set", "replicas=3"]
    site.helm(*shrink, refusal="first run `tidelog cluster remove-node 3`")
    site.certificates(3, refusal="name at least 4")
    site.tidelog("cluster", "remove-node", "3")
    site.helm(*shrink, "--set", "removedNodes={3}")
    site.settle(3)


def test_no_record_is_plain_and_the_master_key_rotates_without_a_restart(site):
    status, before, new = site.report("keys", "status"), site.uids(), site.add_master_key()
    assert status["current"] and not status["plain_channels"]
    site.until("the rotation", lambda: site.report("keys", "rotate", "--to", new).get("current") == new)
    site.tidelog("keys", "retire", status["current"])
    site.settle(3)
    assert site.uids() == before


def test_the_archive_restores_a_channel(site):
    assert site.pod(0).variables["AWS_REGION"] == "north"
    for load in site.loads:
        load.stop()
    site.tidelog("backup", "--name", "first")
    site.tidelog("restore", "--backup", "first", "--channel", "inside", "--as", "copy")
    copied, original = (sorted(site.tidelog("consume", channel).splitlines()) for channel in ["copy", "inside"])
    assert len(copied) >= len(site.loads[0].acknowledged)
    compare(copied, original)


def test_every_acknowledged_record_is_there_and_the_cluster_is_healthy(site):
    print(f"{sum(load.verify() for load in site.loads)} records")
    site.tidelog("cluster", "compare")
    site.until("a healthy cluster", lambda: site.report("health").get("level") == "healthy")
