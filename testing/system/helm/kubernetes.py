"""A real Kubernetes on the machines of a lab: the control plane, CoreDNS, and machines with containerd and a kubelet.

It trusts everybody on the bridge. The test stands in for a cloud: it makes the volumes and the load balancers. The
plugin for the network ignores a NetworkPolicy.
"""

import json
import runpy
import secrets

from system.harness.image import build_image
from system.harness.lab import NAME_SERVER, address
from system.harness.processes import ROOT, run, until

ZONE = "topology.kubernetes.io/zone"
DNS_CACHE_SECONDS = 30
SERVER = f"https://{address(NAME_SERVER)}:6443"
KUBECONFIG = "--kubeconfig=/share/kubeconfig"
API_SERVER = f"""
    --etcd-servers=http://127.0.0.1:2379 --advertise-address={address(NAME_SERVER)} --cert-dir=/var/lib/apiserver
    --token-auth-file=/etc/tokens --authorization-mode=RBAC --service-cluster-ip-range=10.79.0.0/24
    --service-account-issuer=test --service-account-key-file=/etc/accounts.key
    --service-account-signing-key-file=/etc/accounts.key --kubelet-preferred-address-types=InternalIP
    --feature-gates=PodTopologyLabelsAdmission=true
"""
# The second block answers for names without the search domain, as a server upstream would.
COREFILE = f"""
. {{
    errors
    kubernetes cluster.local {{
        kubeconfig /share/kubeconfig test
        ttl {DNS_CACHE_SECONDS}
    }}
    cache {DNS_CACHE_SECONDS}
}}
svc example.com {{
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""
CONTAINERD = """
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [address(NAME_SERVER)],
    "clusterDomain": "cluster.local",
    # So a changed Secret soon reaches the pods.
    "syncFrequency": "10s",
    # It gets along with the limits of the host.
    "featureGates": {"KubeletInUserNamespace": True},
    "failSwapOn": False,
    "oomScoreAdj": 0,
    "maxOpenFiles": 20_000,
    # It sees the disk and the memory of the host. So it must not evict pods or collect images because of them.
    "imageGCHighThresholdPercent": 100,
    "evictionHard": dict.fromkeys(
        ["memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available"], "0%"
    ),
    "localStorageCapacityIsolation": False,
}
# The process that holds the namespaces of a pod.
PAUSE = """
mkdir -p /pause/bin
cp /bin/busybox /pause/bin/sleep
tar -C /pause -c . | docker import --change 'ENTRYPOINT ["/bin/sleep", "999999"]' --change 'USER 65535' - pause:1
"""


def start_service(machine, program, flags):
    """It also starts at each boot."""
    start = " ".join([f"/opt/tools/bin/{program}", *flags.split()])
    unit = f"[Service]\nExecStart={start}\nRestart=always\nRestartSec=3\n[Install]\nWantedBy=multi-user.target\n"
    machine.write(f"etc/systemd/system/{program}.service", unit)
    machine.run("systemctl", "enable", "--now", program)


class Kubernetes:
    """`control` has `kubectl`, `helm` and `tidelog`. Each machine has the `images`, all with the lab's programs."""

    def __init__(self, lab, images):
        lab.add_controllers()
        self.lab, self.control, self.machines = lab, lab.machine(NAME_SERVER, "control"), {}
        self.control.install()
        self.write_credentials()
        self.start_control_plane()
        self.save_images(images)

    def write_credentials(self):
        token = secrets.token_hex()
        self.control.write("etc/tokens", f"{token},test,test,system:masters\n")
        self.control.write("etc/accounts.key", run("openssl", "genrsa"))
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        for file in "share/kubeconfig", "root/.kube/config":
            self.control.write(file, json.dumps(config))

    def start_control_plane(self):
        start_service(self.control, "etcd", "--data-dir=/run/etcd")
        start_service(self.control, "kube-apiserver", API_SERVER)
        until("the API server", lambda: self.control.succeeds("curl", "-fsk", f"{SERVER}/readyz"), 300, 2)
        for program in "kube-controller-manager", "kube-scheduler":
            start_service(self.control, program, f"{KUBECONFIG} --leader-elect=false --secure-port=0")
        self.control.write("etc/Corefile", COREFILE)
        start_service(self.control, "coredns", "-conf /etc/Corefile")

    def save_images(self, images):
        context = self.lab.share / "image"
        (context / "share/doc/tidelog").mkdir(parents=True)
        run("cp", "--archive", "--link", self.lab.share / "bin", context)
        runpy.run_path(ROOT / "packaging/build.py")["stage_image"](context)
        build_image(self.control, "/share/image", *images)
        self.control.shell(PAUSE)
        self.control.run("docker", "save", "--output=/share/images.tar", "pause:1", *images)
        self.control.run("systemctl", "stop", "docker.socket", "docker", "containerd")

    def add_machine(self, number, name, zone):
        machine = self.machines[name] = self.lab.machine(number, name)
        addresses = {"type": "host-local", "subnet": f"10.78.{number}.0/24", "routes": [{"dst": "0.0.0.0/0"}]}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp", "ipam": addresses}]}
        machine.write("etc/cni/net.d/pods.conflist", json.dumps(network))
        machine.write("etc/containerd/config.toml", CONTAINERD)
        machine.write("etc/kubelet.json", json.dumps(KUBELET))
        machine.run("systemctl", "enable", "--now", "containerd")
        machine.run("ctr", "--namespace=k8s.io", "images", "import", "/share/images.tar")
        own = f"--node-ip={machine.address} --node-labels={ZONE}={zone}"
        start_service(machine, "kubelet", f"{KUBECONFIG} {own} --config=/etc/kubelet.json --housekeeping-interval=60s")
        proxy = "--conntrack-max-per-core=0 --oom-score-adj=0 --cluster-cidr=10.78.0.0/16"
        start_service(machine, "kube-proxy", f"{KUBECONFIG} {proxy}")

    def create(self, kind, metadata, version="v1", **fields):
        given = json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata, **fields})
        self.control.run("kubectl", "create", "--filename=-", given=given)

    def add_volume(self, machine, name, storage_class):
        """It has the type `local`, because a kubelet applies no `fsGroup` to a `hostPath`."""
        self.machines[machine].run("mkdir", "-p", f"/volumes/{name}/lost+found")
        here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine]}
        spec = {
            "capacity": {"storage": "100Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": storage_class,
            "local": {"path": f"/volumes/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        }
        self.create("PersistentVolume", {"name": name}, spec=spec)

    def lose_volume(self, machine, name):
        """No new pod can mount it."""
        self.machines[machine].run("mv", f"/volumes/{name}", f"/volumes/{name}.lost")

    def add_load_balancer(self, namespace, service, outside, machine):
        """Sends the test's packets for the address `outside` to `machine`. There, kube-proxy does the rest."""
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": outside}]}}})
        self.control.run("kubectl", "-n", namespace, "patch", "service", service, "--subresource=status", "-p", status)
        run("ip", "route", "replace", outside, "via", self.machines[machine].address)
