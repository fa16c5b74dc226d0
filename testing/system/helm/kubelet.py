"""Runs the pods that the scheduler has placed, as processes. It stands in for kubelets, DNS and load balancers.

It takes everything from the objects in the API server, so it has no second copy of what the chart says:

| in Kubernetes | here |
|---|---|
| image | a read-only root with the two programs and their libraries, and no shell |
| network of a pod | a network namespace, which gets another address for each new pod |
| Secret, ConfigMap | a folder whose link `..data` changes, as with a kubelet |
| DNS | `/etc/hosts`, from the EndpointSlices |
| load balancer | a relay on a loopback address, with the host name in the annotation `HOST_ANNOTATION` |

It applies no seccomp profile, resource limit or NetworkPolicy. A process that ends by itself fails the test.
"""

import base64
import contextlib
import math
import os
import re
import shlex
import shutil
import time
import urllib.error
from pathlib import Path

from system.harness.namespaces import Network, namespace
from system.harness.network import Relay, get
from system.harness.processes import run

HOST_ANNOTATION = "external-dns.alpha.kubernetes.io/hostname"
HOSTS_BYTES = 4096


def make_image(root, programs):
    """The programs are mounted later, because they are large."""
    libraries = run("ldd", programs / "tidelog", programs / "tidelogd")
    for library in set(re.findall(r"(/\S+) \(0x", libraries)):
        (root / library[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, root / library[1:])
    for folder in "usr/bin", "etc", "proc", "dev":
        (root / folder).mkdir(parents=True, exist_ok=True)
    for file in "usr/bin/tidelog", "usr/bin/tidelogd", "etc/hosts":
        (root / file).touch()


def project(folder, files, mode, group):
    """Replaces all files of a Secret or ConfigMap at once."""
    data = folder / "..data"
    if data.exists() and {path.name: path.read_bytes() for path in data.iterdir()} == files:
        return
    version = folder / f"..{time.monotonic_ns()}"
    version.mkdir(parents=True)
    for name, content in files.items():
        (version / name).write_bytes(content)
        os.chown(version / name, 0, group)
        (version / name).chmod(mode)
    (folder / "..new").symlink_to(version.name)
    (folder / "..new").replace(data)
    for name in files:
        if not (folder / name).is_symlink():
            (folder / name).symlink_to(f"..data/{name}")


class Pod:
    def __init__(self, kubelet, found):
        self.kubelet, self.metadata, self.spec = kubelet, found["metadata"], found["spec"]
        [self.container] = self.spec["containers"]
        self.name, self.uid = self.metadata["name"], self.metadata["uid"]
        self.path = f"{kubelet.objects}/pods/{self.name}"
        self.machine = int(self.metadata["labels"]["apps.kubernetes.io/pod-index"]) + 1
        self.folder, self.user = kubelet.folder / self.uid, self.spec["securityContext"]
        self.is_ready, self.passed, self.stop_by = None, -math.inf, None
        self.address = kubelet.network.readdress(self.machine)
        self.variables = self.read_variables()
        self.volumes = {volume["name"]: self.prepare(volume) for volume in self.spec["volumes"]}
        line = self.command(self.container["command"] + self.container.get("args", []))
        self.process = kubelet.sandbox.spawn(self.name, *line)

    def read_variables(self):
        variables = {}
        for source in self.container.get("envFrom", []):
            secret = self.kubelet.files("secrets", source["secretRef"]["name"])
            variables |= {name: value.decode() for name, value in secret.items()}
        for variable in self.container["env"]:
            source = variable.get("valueFrom", {})
            if field := source.get("fieldRef"):
                value = self.metadata["labels"].get(
                    re.fullmatch(r"metadata.labels\['(.*)'\]", field["fieldPath"])[1], ""
                )
            elif key := source.get("configMapKeyRef"):
                value = self.kubelet.files("configmaps", key["name"])[key["key"]].decode()
            else:
                value = re.sub(r"\$\((\w+)\)", lambda name: variables.get(name[1], name[0]), variable.get("value", ""))
            variables[variable["name"]] = value
        return variables

    def prepare(self, volume):
        """Creates or updates a volume, and returns its folder."""
        folder, group = self.folder / volume["name"], self.user["fsGroup"]
        if secret := volume.get("secret"):
            project(folder, self.kubelet.files("secrets", secret["secretName"]), secret["defaultMode"], group)
        elif found := volume.get("configMap"):
            project(folder, self.kubelet.files("configmaps", found["name"]), found["defaultMode"], group)
        else:
            if claim := volume.get("persistentVolumeClaim"):
                claim = self.kubelet.read(f"persistentvolumeclaims/{claim['claimName']}")
                folder = self.kubelet.disk(claim["spec"]["volumeName"])
            (folder / "lost+found").mkdir(0o700, parents=True, exist_ok=True)
            os.chown(folder, 0, group)
            folder.chmod(0o2770)
        return folder

    def command(self, argv):
        """The command that runs `argv` in the container, as `kubectl exec` does."""
        root, programs = self.kubelet.root, self.kubelet.programs
        mounts = [(root, "", self.container["securityContext"]["readOnlyRootFilesystem"])]
        mounts += [(programs / name, f"/usr/bin/{name}", True) for name in ("tidelog", "tidelogd")]
        mounts += [(self.kubelet.hosts, "/etc/hosts", True)]
        for mount in self.container["volumeMounts"]:
            assert "subPath" not in mount, "a kubelet never updates such a file"
            (root / mount["mountPath"][1:]).mkdir(parents=True, exist_ok=True)
            mounts.append((self.volumes[mount["name"]], mount["mountPath"], mount.get("readOnly")))
        steps = [["mount", "-o", "bind,ro" if ro else "bind", source, f"{root}{to}"] for source, to, ro in mounts]
        steps += [["mount", "--rbind", shared, f"{root}{shared}"] for shared in ("/proc", "/dev")]
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        user = [f"--userspec={self.user['runAsUser']}:{self.user['runAsGroup']}", f"--groups={self.user['fsGroup']}"]
        steps.append(["exec", "env", "-i", "PATH=/usr/bin", *variables, shutil.which("chroot"), *user, root, *argv])
        script = " && ".join(shlex.join(map(str, step)) for step in steps)
        return self.kubelet.network.command(self.machine, ["sh", "-c", script])

    def get(self, path, port):
        """The body of the answer of the named port. None if the request fails."""
        [number] = [one["containerPort"] for one in self.container["ports"] if one["name"] == port]
        return get(f"http://{self.address}:{number}{path}", may_fail=True, timeout=3)

    def passes(self, probe):
        request = self.container[probe]["httpGet"]
        return self.get(request["path"], request["port"]) is not None

    def update(self):
        self.process.check()
        for volume in self.spec["volumes"]:
            if "secret" in volume or "configMap" in volume:
                self.prepare(volume)
        if self.passes("readinessProbe"):
            self.passed = time.monotonic()
        # A kubelet overlooks some failures in a row.
        probe = self.container["readinessProbe"]
        is_ready = time.monotonic() - self.passed < probe["periodSeconds"] * probe["failureThreshold"]
        if is_ready != self.is_ready:
            now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            conditions = [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}]
            status = {
                "phase": "Running",
                "podIP": self.address,
                "podIPs": [{"ip": self.address}],
                "conditions": conditions,
            }
            self.kubelet.api.call("PATCH", f"{self.path}/status", {"status": status})
            self.is_ready = is_ready

    def has_stopped(self):
        if self.stop_by is None:
            self.is_ready, self.stop_by = False, time.monotonic() + self.spec["terminationGracePeriodSeconds"]
            self.process.terminate()
        assert time.monotonic() < self.stop_by, f"{self.name} has not stopped within its grace period"
        return self.process.poll() is not None


class Kubelet:
    """Call `step` again and again. It starts no pod whose name is in `held`."""

    def __init__(self, sandbox, api, name, programs):
        """Runs the pods of the namespace `name`. This thread, and all that it starts, get its /etc/hosts."""
        self.sandbox, self.api, self.namespace, self.programs = sandbox, api, name, programs
        self.folder, self.hosts, self.root = (sandbox.folder / part for part in ["pods", "hosts", "image"])
        self.hosts.write_text("127.0.0.1 localhost\n")
        sandbox.enter_context(namespace("mnt"))
        run("mount", "--bind", self.hosts, "/etc/hosts")
        self.network, self.objects = Network(sandbox, "helm", 4), f"/api/v1/namespaces/{name}"
        self.pods, self.held, self.balancers = {}, set(), {}
        make_image(self.root, programs)

    def read(self, path):
        return self.api.call("GET", f"{self.objects}/{path}")

    def disk(self, volume):
        return Path(self.api.call("GET", f"/api/v1/persistentvolumes/{volume}")["spec"]["hostPath"]["path"])

    def files(self, kind, name):
        decode = base64.b64decode if kind == "secrets" else str.encode
        return {key: decode(value) for key, value in self.read(f"{kind}/{name}")["data"].items()}

    def step(self):
        for found in self.read("pods")["items"]:
            name, uid = found["metadata"]["name"], found["metadata"]["uid"]
            pod = self.pods.get(name)
            if "deletionTimestamp" in found["metadata"]:
                if pod is None or pod.has_stopped():
                    self.pods.pop(name, None)
                    with contextlib.suppress(urllib.error.HTTPError):
                        at_once = {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}
                        self.api.call("DELETE", f"{self.objects}/pods/{name}", at_once)
            elif pod:
                pod.update()
            elif found["spec"].get("nodeName") and name not in self.held:
                self.pods[name] = Pod(self, found)
        self.publish_names()

    def publish_names(self):
        lines = ["127.0.0.1 localhost"]
        slices = self.api.call("GET", f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices")["items"]
        for service in self.read("services")["items"]:
            name = service["metadata"]["name"]
            own = [one for one in slices if one["metadata"]["labels"]["kubernetes.io/service-name"] == name]
            ready = [(end, one["ports"]) for one in own for end in one["endpoints"] or [] if end["conditions"]["ready"]]
            if service["spec"]["clusterIP"] == "None":
                domain = f"{name}.{self.namespace}.svc"
                lines += [f"{end['addresses'][0]} {end['hostname']}.{domain} {domain}" for end, _ in ready]
                continue
            if name not in self.balancers:
                address = f"127.31.{os.getpid() % 256}.{len(self.balancers) + 1}"
                self.balancers[name] = self.sandbox.own(Relay((address, service["spec"]["ports"][0]["port"])))
            balancer = self.balancers[name]
            balancer.target = next(((end["addresses"][0], ports[0]["port"]) for end, ports in ready), None)
            lines.append(f"{balancer.address[0]} {service['metadata']['annotations'][HOST_ANNOTATION]}")
        # The file is mounted, so it must change in place. One write of the same length never shows it empty.
        with open(self.hosts, "r+") as hosts:
            hosts.write("\n".join(lines).ljust(HOSTS_BYTES, "\n"))
