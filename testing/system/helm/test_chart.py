"""Runs the Helm chart in a real Kubernetes, under producers. The operator makes mistakes, and corrects them.

It follows docs/operations/kubernetes.md. It needs root, `debootstrap`, `micromamba` and `openssl`.
"""

import base64
import json
import re
import socket
import ssl
import subprocess

import pytest

from system.harness.kafka import Kafka, compare, login
from system.harness.lab import Lab
from system.harness.load import Load
from system.harness.network import get
from system.harness.processes import ROOT, output_of, until
from system.helm.kubernetes import Kubernetes

pytestmark = pytest.mark.story

CHART = "/share/packaging/helm/tidelog"
NAMESPACE, RELEASE, OUTSIDE = "streams", "tidelog", "kafka-{node}.example.com"
DOMAIN = f"{RELEASE}.{NAMESPACE}.svc"
# Each has one machine, of the same name.
ZONES = ["east", "west", "north"]
NODES_MAX = 5
# A volume is not used again after the deletion of its claim.
VOLUMES_PER_MACHINE = 8
PASSWORD = "correct horse"
# Longest wait for Kubernetes. A rolling update takes a minute for each pod.
STEP_SECONDS = 400
WRITE_SECONDS_MAX = 5
WRONG_IMAGE = "image.tag=wrong"
WRONG_SETTING = r"settings.kafka\.autocreate=false"
VALUES = {
    "image": {"repository": "tidelog", "tag": "first", "pullPolicy": "Never"},
    "separateMachines": False,
    "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}},
    "zones": ZONES,
    "storage": {"className": "local"},
    "kafka": {"outside": {"enabled": True, "host": OUTSIDE, "port": 19094, "annotations": {"host": OUTSIDE}}},
    "archive": {"url": "file:///archive", "credentialsSecret": "store"},
    "encryption": {"keysSecret": "keys"},
    "extraVolumes": [{"name": "archive", "persistentVolumeClaim": {"claimName": "archive"}}],
    "extraVolumeMounts": [{"name": "archive", "mountPath": "/archive"}],
    # The control plane shares the processors, and a late heartbeat must not cause an election.
    "settings": {"raft.tick_ms": 100, "limits.batch_bytes": 2000000, "admin.hosts": ["console.example.com"]},
}
# The image has no program that prints it.
ENVIRONMENT = r"tr '\0' '\n' < /proc/$(pgrep --exact tidelogd)/environ"
# Values that the chart refuses, and a part of its message.
REFUSED = {
    "replica=5": "replica",
    "replicas=2": "replicas",
    "image.repository=": "image.repository",
    "kafka.inside.security=plaintext": "security",
    "kafka.outside.host=kafka.example.com": "host",
    "removedNodes={2}": "runs it",
    "maintenance={3}": "name nodes from 0 to 2",
    "admins={anonymous}": "admins",
    "settings.peers=0=a:1": "the chart sets itself",
}
# The values that `VALUES` leaves out.
OTHERS = (
    "zones=null,separateMachines=true,kafka.inside.security=tls,kafka.outside.serviceType=ClusterIP,"
    "image.pullSecrets={registry},priorityClassName=high,nodeSelector.disk=fast,tolerations[0].operator=Exists,"
    "podLabels.team=a,podAnnotations.team=a,serviceAccount.annotations.role=a,extraEnv[0].name=A,extraEnv[0].value=b"
)


def load_balancer(node):
    return f"10.80.0.{node + 1}"


class Pod:
    def __init__(self, found):
        self.name, self.uid = found["metadata"]["name"], found["metadata"]["uid"]
        self.machine, self.address = found["spec"].get("nodeName"), found["status"].get("podIP")
        conditions = {one["type"]: one["status"] for one in found["status"].get("conditions", [])}
        self.is_ready = conditions.get("Ready") == "True" and "deletionTimestamp" not in found["metadata"]
        self.conditions = " ".join(one.get("message", "") for one in found["status"].get("conditions", []))
        [status] = found["status"].get("containerStatuses", [{}])
        self.restarts = status.get("restartCount", 0)
        self.waits_for = status.get("state", {}).get("waiting", {}).get("reason")

    def get(self, path):
        """The answer of the port `metrics`. Empty if the request fails."""
        return self.address and get(f"http://{self.address}:7404{path}", may_fail=True, timeout=3) or ""


class Site:
    """The operator sits at the machine of the control plane, in /share."""

    def __init__(self, sandbox, programs):
        self.sandbox, self.lab, self.loads = sandbox, Lab(sandbox, has_tools=True), []
        self.lab.add_programs(programs)
        self.lab.add_names({OUTSIDE.format(node=node): load_balancer(node) for node in range(NODES_MAX)})
        self.kubernetes = Kubernetes(self.lab, ["tidelog:first", "tidelog:second"])
        self.ca = self.lab.share / "ca/hosts/ca.pem"
        (self.lab.share / "values.json").write_text(json.dumps(VALUES))
        self.prepare_namespace()
        self.prepare_machines()

    def prepare_namespace(self):
        create, archive = self.kubernetes.create, {"namespace": NAMESPACE, "name": "archive"}
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        create("Namespace", {"name": NAMESPACE, "labels": labels})
        create("Secret", {"namespace": NAMESPACE, "name": "store"}, stringData={"AWS_REGION": "north"})
        self.run("mkdir", "--mode=777", "archive")
        shared, size = {"accessModes": ["ReadWriteMany"]}, {"storage": "1Gi"}
        volume = {"capacity": size, "hostPath": {"path": "/share/archive"}, "claimRef": archive}
        create("PersistentVolume", {"name": "archive"}, spec=shared | volume)
        create("PersistentVolumeClaim", archive, spec=shared | {"resources": {"requests": size}})

    def prepare_machines(self):
        local = {"provisioner": "kubernetes.io/no-provisioner", "volumeBindingMode": "WaitForFirstConsumer"}
        self.kubernetes.create("StorageClass", {"name": "local"}, "storage.k8s.io/v1", **local)
        for number, zone in enumerate(ZONES, 1):
            self.kubernetes.add_machine(number, zone, zone)
            for volume in range(VOLUMES_PER_MACHINE):
                self.kubernetes.add_volume(zone, f"{zone}-{volume}", "local")
        for condition in "create", "condition=Ready":
            self.kubectl("wait", f"--for={condition}", "--timeout=5m", *(f"node/{zone}" for zone in ZONES))

    def attempt(self, *line, given=""):
        line = ["env", "--chdir=/share", *line]
        return self.kubernetes.control.attempt(*line, given=given, stderr=subprocess.PIPE, timeout=STEP_SECONDS)

    def run(self, *line, given="", refusal=None):
        done = self.attempt(*line, given=given)
        assert not refusal or done.returncode != 0 and refusal in done.stdout + done.stderr, done.stdout + done.stderr
        return refusal or output_of(done)

    def kubectl(self, *arguments, **options):
        return self.run("kubectl", "--namespace", NAMESPACE, "--warnings-as-errors", *arguments, **options)

    def helm(self, *arguments, **options):
        return self.run("helm", "--namespace", NAMESPACE, *arguments, CHART, "--values", "values.json", **options)

    def upgrade(self, *values, flag="--set", seconds=300, **options):
        """Changes only `values`. Returns the notes."""
        flags = ["--reuse-values", f"--timeout={seconds}s", *(f"{flag}={value}" for value in values)]
        return self.run("helm", "--namespace", NAMESPACE, "upgrade", RELEASE, CHART, *flags, **options)

    def follow(self, notes):
        """Runs the command in the notes of Helm that deletes pods."""
        [command] = re.findall(r"kubectl .* delete pod .*", notes)
        self.run(*command.split())

    def set_maintenance(self, *nodes):
        """Only these nodes are in maintenance from their next start on. Returns the notes."""
        return self.upgrade(f"maintenance={list(nodes)}", flag="--set-json")

    def wait_for_maintenance(self, node):
        self.until(f"node {node} in maintenance", lambda: "E2900" in self.log(node))

    def replace_volumes(self, *nodes):
        self.kubectl("delete", *(f"{kind}{RELEASE}-{node}" for kind in ("pvc/data-", "pod/") for node in nodes))

    def volume(self, node):
        return self.read(f"pvc/data-{RELEASE}-{node}")["spec"]["volumeName"]

    def certificates(self, replicas, *outside, folder="ca", **options):
        self.run("packaging/helm/certificates.sh", folder, NAMESPACE, RELEASE, replicas, *outside, **options)

    def add_master_key(self):
        """Returns its id."""
        made = json.loads(self.run("tidelog", "--json", "keys", "generate", "--file", "master.keys"))
        create = ["create", "secret", "generic", "keys", "--from-file=master.keys"]
        secret = self.kubectl(*create, "--dry-run=client", "--output=json")
        self.kubectl("apply", "--server-side", "--filename", "-", given=secret)
        return made["id"]

    def until(self, what, look):
        return until(what, look, STEP_SECONDS, pause_max=2)

    def read(self, *arguments):
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def pods(self):
        """By node."""
        found = self.read("pods", "--selector=app.kubernetes.io/name=tidelog")["items"]
        return {int(one["metadata"]["labels"]["apps.kubernetes.io/pod-index"]): Pod(one) for one in found}

    def uids(self):
        return {pod.uid for pod in self.pods().values()}

    def log(self, node):
        return self.attempt("kubectl", "--namespace", NAMESPACE, "logs", f"{RELEASE}-{node}").stdout

    def in_pod(self, node=0):
        return ["kubectl", "--namespace", NAMESPACE, "exec", "--stdin", f"{RELEASE}-{node}", "--"]

    def tidelog(self, *arguments, **options):
        return self.run(*self.in_pod(), "tidelog", *arguments, **options)

    def report(self, *arguments):
        return json.loads(self.attempt(*self.in_pod(), "tidelog", "--json", *arguments).stdout)

    def findings(self):
        return {finding["kind"] for finding in self.report("health").get("findings", [])}

    def settle(self, count, without=frozenset()):
        """Waits until `count` pods are ready, none of them with a uid in `without`, and until writes go on."""

        def is_settled():
            pods = self.pods().values()
            return len(pods) == count and all(pod.is_ready and pod.uid not in without for pod in pods)

        self.until(f"{count} ready pods", is_settled)
        self.route_load_balancers()
        self.wait_for_writes()

    def route_load_balancers(self):
        for node, pod in self.pods().items():
            self.kubernetes.add_load_balancer(NAMESPACE, f"{RELEASE}-outside-{node}", load_balancer(node), pod.machine)

    def wait_for_writes(self):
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

    def save_logs(self):
        (self.sandbox.folder / "pods.log").write_text(self.kubectl("get", "events,pods", "--output=wide"))
        for node, pod in self.pods().items():
            (self.sandbox.folder / f"{pod.name}.log").write_text(self.log(node))


@pytest.fixture(scope="module")
def site(new_sandbox, programs):
    with new_sandbox() as sandbox:
        site = Site(sandbox, programs)
        yield site
        site.save_logs()


def test_helm_and_the_api_server_accept_the_chart_and_bad_values_are_refused(site):
    site.helm("lint", "--strict", "--set", "metrics.podMonitor.enabled=true")
    version, chart = site.run("tidelog", "--version").split()[1], ROOT / "packaging/helm/tidelog/Chart.yaml"
    assert f"appVersion: {version}\n" in chart.read_text(), f"Chart.yaml lacks version {version}"
    for value, message in REFUSED.items():
        site.helm("template", RELEASE, "--set", value, refusal=message)
    defaults = site.run("helm", "--namespace", NAMESPACE, "template", "other", CHART, "--set", "image.repository=a")
    for objects in defaults, site.helm("template", RELEASE), site.helm("template", RELEASE, "--set", OTHERS):
        site.kubectl("create", "--dry-run=server", "--validate=strict", "--filename", "-", given=objects)
    as_root = site.helm("template", RELEASE, "--set", "podSecurityContext.runAsNonRoot=false")
    site.kubectl("create", "--dry-run=server", "--filename", "-", given=as_root, refusal="PodSecurity")


def test_an_installation_with_a_wrong_image_creates_no_node(site):
    site.certificates(3, OUTSIDE)
    site.add_master_key()
    for secret in "nodes", "hosts":
        assert "ca.key" not in site.read(f"secret/{RELEASE}-{secret}")["data"]
    site.helm("install", RELEASE, "--set", WRONG_IMAGE, "--timeout=10s", refusal="preflight")
    assert not site.read("statefulsets")["items"]


def test_the_correction_of_a_stuck_installation_replaces_all_pods(site):
    """Regression: Kubernetes replaced only the last pod, which cannot become ready alone. Helm said "deployed"."""
    site.helm("upgrade", RELEASE, "--set", f"{WRONG_IMAGE},preflight=false")
    site.until("stuck pods", lambda: [pod.waits_for for pod in site.pods().values()] == ["ErrImageNeverPull"] * 3)
    # The next step needs a pod that waits.
    site.kubectl("cordon", ZONES[2])
    site.follow(site.helm("upgrade", RELEASE))


def test_two_of_three_pods_are_alive_but_found_no_cluster(site):
    site.until("two live pods", lambda: sum(bool(pod.get("/healthz")) for pod in site.pods().values()) == 2)
    [missing] = [node for node, pod in site.pods().items() if not pod.machine]
    waits = re.compile(f"E1281 .* an answer from node {missing}:")
    site.until("both wait for the third", lambda: all(waits.search(site.log(node)) for node in {0, 1, 2} - {missing}))
    assert not any(pod.get("/readyz") for pod in site.pods().values())


def test_the_third_pod_completes_a_cluster_with_one_node_in_each_zone(site):
    site.kubectl("uncordon", ZONES[2])
    site.settle(3)
    placed = {node: pod.machine for node, pod in site.pods().items()}
    assert sorted(placed.values()) == sorted(ZONES)
    assert {node["info"]["node"]: node["info"]["zone"] for node in site.report("health")["nodes"]} == placed
    for node, pod in site.pods().items():
        assert "E2244" not in site.log(node), "other users can read keys or records"
        assert "tidelog_appends_total" in pod.get("/metrics")


def test_the_administrator_sets_a_password_and_reaches_the_console(site):
    site.tidelog("user", "set", "admin", "--password-file", "-", given=PASSWORD)
    for password, status in (PASSWORD, b"200"), ("guess", b"401"):
        # As through `kubectl port-forward`.
        with site.connect((site.pods()[0].address, 7403), "localhost") as connection:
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
        # The producers keep the default timeouts of librdkafka.
        site.loads.append(Load(site.sandbox, kafka, topic, partitions=4, pause=0.1, times={}))
        brokers = {one.id: f"{one.host}:{one.port}" for one in kafka.admin.list_topics(timeout=30).brokers.values()}
        assert brokers == {node: broker.format(node=node) for node in range(3)}
    site.wait_for_writes()


def test_a_rolling_update_waits_for_the_dns_of_the_clients(site):
    """Regression: a new pod led after 5 s, while clients still got its old address. They waited for 28 s."""
    before = site.uids()
    for load in site.loads:
        load.longest_wait = 0
    assert "delete pod" not in site.upgrade("image.tag=second")

    def is_done():
        ready = [pod for pod in site.pods().values() if pod.is_ready]
        assert len(ready) >= 2, "two pods are not ready"
        return len(ready) == 3 and not any(pod.uid in before for pod in ready)

    site.until("three new pods", is_done)
    # The last pod gets its leaderships back only now.
    site.tidelog("cluster", "rebalance", "--wait")
    site.wait_for_writes()
    waits = {load.topic: round(load.longest_wait, 1) for load in site.loads}
    print(f"the longest writes took {waits} s")
    assert max(waits.values()) <= WRITE_SECONDS_MAX


def test_helm_refuses_a_wrong_image_and_a_wrong_setting_before_they_reach_a_node(site):
    before = site.read(f"statefulset/{RELEASE}")["spec"]
    site.upgrade(WRONG_IMAGE, seconds=10, refusal="preflight")
    site.upgrade(WRONG_SETTING, refusal="E2201")
    assert site.read(f"statefulset/{RELEASE}")["spec"] == before
    site.settle(3)


def test_without_the_preflight_a_wrong_image_stops_only_the_last_pod(site):
    before = site.pods()
    site.upgrade(WRONG_IMAGE, "preflight=false")
    site.until("a stuck pod", lambda: any(pod.waits_for == "ErrImageNeverPull" for pod in site.pods().values()))
    site.wait_for_writes()
    assert site.uids() > {before[0].uid, before[1].uid}


def test_a_wrong_setting_reaches_no_old_pod_whose_machine_boots(site):
    """Regression: all revisions shared one ConfigMap. So a misspelt setting and a boot stopped all pods."""
    site.upgrade("image.tag=second", WRONG_SETTING)
    site.until("the refusal of the last pod", lambda: "E2201" in site.log(2))
    old = site.pods()[0]
    site.kubernetes.machines[old.machine].reboot()
    site.until("the old pod serves", lambda: (pod := site.pods()[0]).restarts > old.restarts and pod.is_ready)
    site.wait_for_writes()


def test_the_correction_replaces_only_the_stuck_pod(site):
    before = site.pods()
    site.helm("upgrade", RELEASE, "--set", "image.tag=second")
    site.settle(3, without={before[2].uid})
    assert site.uids() > {before[0].uid, before[1].uid}


def test_while_one_pod_is_in_maintenance_no_eviction_and_no_upgrade_stops_another(site):
    before = site.pods()
    site.follow(site.set_maintenance(1))
    site.wait_for_maintenance(1)
    site.run(*site.in_pod(1), "tidelog", "segment", "verify", "/var/lib/tidelog/data")
    site.wait_for_writes()
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": before[2].name}})
    path = f"/api/v1/namespaces/{NAMESPACE}/pods/{before[2].name}/eviction"
    site.kubectl("create", "--raw", path, "--filename=-", given=eviction, refusal="disruption budget")
    site.upgrade("settings.stop_seconds=30", refusal="only 2 of 3 pods are ready")
    site.follow(site.set_maintenance())
    site.settle(3)
    assert site.uids() > {before[0].uid, before[2].uid}


def test_all_pods_restart_at_once_with_new_addresses(site):
    before = site.pods().values()
    site.kubectl("delete", "pods", "--all", "--wait=false")
    site.settle(3, without={pod.uid for pod in before})
    assert not {pod.address for pod in before} & {pod.address for pod in site.pods().values()}


def test_a_pod_with_an_empty_volume_returns_in_its_zone(site):
    old, volume = site.pods()[0], site.volume(0)
    site.replace_volumes(0)
    site.settle(3, without={old.uid})
    assert site.volume(0) != volume and site.pods()[0].machine == old.machine


def test_an_empty_pod_that_took_the_zone_of_an_absent_one_gives_it_back(site):
    """The operator replaces a volume while another pod stops. Follows "A pod waits for its zone"."""
    before = site.pods()
    finalizers = ["patch", f"pod/{before[1].name}", "--type=merge", "--patch"]
    site.kubectl(*finalizers, json.dumps({"metadata": {"finalizers": ["example.com/slow"]}}))
    site.kubectl("delete", f"pod/{before[1].name}", "--wait=false")
    # Otherwise the scheduler could choose either of the two free zones.
    site.kubectl("cordon", before[0].machine)
    site.replace_volumes(0)
    site.until("pod 0 in the zone of pod 1", lambda: 0 in (pods := site.pods()) and pods[0].machine == pods[1].machine)
    site.kubectl("uncordon", before[0].machine)
    site.kubectl(*finalizers, json.dumps({"metadata": {"finalizers": None}}))
    site.until("pod 1 waits", lambda: 1 in (pods := site.pods()) and "topology spread" in pods[1].conditions)

    # Without the kind, the pod would not get the label of its zone.
    target = {"kind": "Node", "name": before[1].machine}
    binding = json.dumps({"metadata": {"name": before[1].name}, "target": target})
    path = f"/api/v1/namespaces/{NAMESPACE}/pods/{before[1].name}/binding"
    site.kubectl("create", "--raw", path, "--filename=-", given=binding)
    site.settle(3)
    site.until("the finding", lambda: "zone_majority" in site.findings())
    misplaced = site.pods()[0]
    site.replace_volumes(0)
    site.settle(3, without={misplaced.uid})
    assert {node: pod.machine for node, pod in site.pods().items()} == {n: pod.machine for n, pod in before.items()}
    site.until("the end of the finding", lambda: "zone_majority" not in site.findings())


def test_the_cluster_grows_to_five_and_renews_its_certificates_without_a_restart(site):
    before, old = site.uids(), [site.served_certificate(node) for node in range(3)]
    site.run("tidelog", "certs", "create", "--dir", "other/nodes")
    site.certificates(5, folder="other", refusal="name the DIR of the first run")
    site.certificates(5)
    site.upgrade("replicas=5")
    site.until("five machines", lambda: sum(bool(pod.machine) for pod in site.pods().values()) == 5)
    site.route_load_balancers()
    site.settle(5)
    # That of the node, that for Kafka clients, and that of the console.
    renewed = "tidelog_certificate_renewals_total 3\n"
    site.until("the new certificates", lambda: all(renewed in site.pods()[node].get("/metrics") for node in range(3)))
    assert all(site.served_certificate(node) != old[node] for node in range(3))
    assert before < site.uids(), "a pod has restarted"
    assert len(site.report("health")["nodes"]) == 5


def test_the_cluster_shrinks_to_three_only_after_the_removal_of_the_nodes(site):
    site.upgrade("replicas=3", refusal="first run `tidelog cluster remove-node 3`")
    site.certificates(3, refusal="name at least 5")
    for node in 4, 3:
        site.tidelog("cluster", "remove-node", node)
    site.upgrade("replicas=3", "removedNodes={3,4}")
    site.settle(3)


def test_no_record_is_plain_and_the_master_key_rotates_without_a_restart(site):
    status, before, new = site.report("keys", "status"), site.uids(), site.add_master_key()
    assert status["current"] and not status["plain_channels"]
    site.until("the rotation", lambda: site.report("keys", "rotate", "--to", new).get("current") == new)
    site.tidelog("keys", "retire", status["current"])
    site.settle(3)
    assert site.uids() == before


def test_the_archive_restores_a_channel(site):
    assert "AWS_REGION=north" in site.kubernetes.machines[site.pods()[0].machine].shell(ENVIRONMENT)
    for load in site.loads:
        load.stop()
    site.tidelog("backup", "--name", "first")
    site.tidelog("restore", "--backup", "first", "--channel", "inside", "--as", "copy")
    copied, original = (sorted(site.tidelog("consume", channel).splitlines()) for channel in ["copy", "inside"])
    assert len(copied) >= len(site.loads[0].acknowledged)
    compare(copied, original)


def verify(site):
    site.tidelog("cluster", "compare")
    print(f"{sum(load.verify() for load in site.loads)} records")


def test_every_acknowledged_record_is_there_and_the_cluster_is_healthy(site):
    site.until("a healthy cluster", lambda: site.report("health").get("level") == "healthy")
    verify(site)


def test_the_cluster_continues_with_one_volume_of_three(site):
    """Follows "In Kubernetes" of docs/operations/lost-quorum.md.

    Regression: the page deleted the lost claims first, and then all pods. An empty pod could then take the zone of the
    only volume with data, whose pod could not start.
    """
    for node in 1, 2:
        site.kubernetes.lose_volume(site.pods()[node].machine, site.volume(node))
    site.follow(site.set_maintenance(0, 1, 2))
    site.wait_for_maintenance(0)
    recover = ["cluster", "recover", "--data-dir", "/var/lib/tidelog/data", "--lost-node", "1", "--lost-node", "2"]
    site.tidelog(*recover, "--accept-loss", "--yes")
    site.follow(site.set_maintenance(1, 2))
    site.until("node 0 leads", lambda: 0 in (pods := site.pods()) and pods[0].get("/readyz"))
    site.set_maintenance()
    site.replace_volumes(1, 2)
    site.until("three ready pods", lambda: sum(pod.is_ready for pod in site.pods().values()) == 3)
    assert sorted(pod.machine for pod in site.pods().values()) == sorted(ZONES)


def test_it_still_has_every_record_and_the_verdict_names_the_recovery(site):
    """The producers had stopped before the loss. The cluster cannot know that."""
    verify(site)
    assert site.findings() == {"records_lost"}
