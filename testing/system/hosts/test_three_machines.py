"""Follows docs/operations/three-machines.md literally, on machines with systemd, sshd, sudo and nftables.

Besides the page, the test tries a boot, a missing key service, a bundle on the wrong machine, two machines with
one bundle, and two wiped disks. Needs root.
"""

import json
import re
import socket
import urllib.parse

import pytest

from system.harness.lab import SSH_CONFIG, Lab, address
from system.harness.network import get
from system.harness.processes import ROOT, during, output_of, until

pytestmark = pytest.mark.story

PAGE = ROOT / "docs/operations/three-machines.md"
A, B, C, D, SPARE, DESK = HOSTS = [f"{name}.example.com" for name in ["a", "b", "c", "d", "spare", "desk"]]
NUMBERS = {A: 1, B: 2, C: 3, D: 4, SPARE: 5, DESK: 8}
# The networks of the page, and ours. The desk is a client, and no node.
NETWORKS = {"10.0.1.0/24": "10.77.0.0/29", "10.0.0.0/8": "10.77.0.0/28"}
# The unit of 0.2 gave up after so many starts.
OLD_START_LIMIT = 30


def block(heading, number=0):
    """A block of code below a heading of the page."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.S)[number]


def different_commands(script):
    """The commands of a script without their arguments. A loop, `ssh` and `echo` only carry another command."""
    lines = [line.strip() for line in script.splitlines() if not re.match(r"\s*(for|done)\b", line)]
    carried = (re.sub(r"^(ssh \S+ sudo|echo \S+ \|) ", "", line) for line in lines)
    return {" ".join(command.split()[:3]) for command in carried}


class Site:
    """The machines of the page, with the installed package. The administrator sits at DESK."""

    def __init__(self, lab, package):
        lab.add_names({host: address(number) for host, number in NUMBERS.items()})
        self.machines = {host: lab.machine(number, host) for host, number in NUMBERS.items()}
        self.machines[DESK].write("root/.ssh/config", SSH_CONFIG)
        self.run("ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519 && cp .ssh/id_ed25519.pub /share/admin.pub")
        for machine in self.machines.values():
            machine.install(package)
            machine.add_administrator()

    def attempt(self, script, host=DESK, given=""):
        return self.machines[host].attempt("bash", "-e", "-o", "pipefail", "-c", f"cd\n{script}", given=given)

    def run(self, script, host=DESK, given=""):
        return output_of(self.attempt(script, host, given))

    def refuses(self, script, code):
        done = self.attempt(script)
        assert done.returncode != 0 and code in done.stdout

    def readiness(self, host):
        answer = self.attempt(f"curl --silent --max-time 10 http://{host}:7404/readyz")
        return json.loads(answer.stdout) if answer.returncode == 0 else {}

    def until_ready(self, *hosts):
        until(f"{', '.join(hosts)} ready", lambda: all(self.readiness(host).get("ready") for host in hosts))

    def until_waiting(self, host, *words):
        def says_why():
            why = self.readiness(host).get("unregistered_because") or ""
            return all(word in why and word in self.log(host) for word in words)

        until(f"/readyz and the log of {host} say {words}", says_why)

    def log(self, host):
        """That of the last start."""
        start = self.machines[host].unit("InvocationID")
        return self.run(f"journalctl --output=cat _SYSTEMD_INVOCATION_ID={start}", host)

    def console(self, host):
        """Logs in as a browser does, and returns the first page."""
        site = f"https://{host}:7403"
        curl = "curl --silent --fail --cacert production/kafka-ca/ca.pem --cookie cookies --cookie-jar cookies"
        fields = dict(
            re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', self.run(f"{curl} {site}/console/login"))
        )
        fields.update(user="admin", password=self.run("cat production/admin.password").strip())
        self.run(
            f"{curl} --header 'Origin: {site}' --data @- {site}/console/login", given=urllib.parse.urlencode(fields)
        )
        return self.run(f"{curl} {site}/console/channels")

    def is_firewalled(self, host):
        """The test itself is outside of the network of the clients."""
        assert self.readiness(host), "a client does not get through"
        socket.create_connection((host, 22), 30).close()
        return get(f"http://{host}:7404/healthz", may_fail=True, timeout=3) is None

    def has_records(self, *values):
        assert sorted(self.run("tidelog consume orders").split()) == sorted(values)


@pytest.fixture(scope="module")
def site(new_sandbox, programs, option):
    with new_sandbox() as sandbox:
        lab = Lab(sandbox)
        if not option("--deb"):
            lab.add_programs(programs)
        yield Site(lab, option("--deb"))


def test_found_the_cluster(site):
    rules = block("Firewall")
    for theirs, ours in NETWORKS.items():
        rules = rules.replace(theirs, ours)
    for host in [A, B, C, D]:
        site.run(f"cat >> /etc/nftables.conf\n{block('Firewall', 1)}", host, rules)
    assert len(different_commands(block("Five commands"))) <= 5
    site.run(block("Five commands"))
    site.has_records("paid")
    assert {"paid", "shipped"} <= set(site.run(block("Kafka clients and the console")).split())
    site.run("sed s/^sasl.password=/sasl.password=x/ production/kafka.properties > wrong.properties")
    site.refuses("kcat -F wrong.properties -L -m 3", "SASL authentication error")
    assert "orders" in site.console(B)
    site.until_ready(A, B, C)
    site.run(block("If a node waits"))
    for host in [A, B, C]:
        assert "E2244" not in site.log(host), "others can read a key or the records"
    site.run("tidelog certs issue --dir production/ca --client guest")
    site.run(
        f"tidelog profile create guest --hosts {A} --ca production/ca/ca.pem"
        " --cert production/ca/guest.pem --key production/ca/guest.key"
    )
    site.refuses("tidelog user list --profile guest", "client:guest")


def test_the_firewall_and_the_node_return_after_a_boot(site):
    """Regression: the rules had host names. At a boot DNS cannot answer yet, so nft refused the whole file."""
    assert site.is_firewalled(A)
    machine = site.machines[A]
    names = machine.path("etc/hosts").read_text()
    machine.write("etc/hosts", "127.0.0.1 localhost\n")
    machine.reboot()
    machine.write("etc/hosts", names)
    site.until_ready(A, B, C)
    assert site.is_firewalled(A)


def test_a_node_outlasts_its_key_service(site):
    """Regression: after a power cut, the unit gave up before the key service was back, and stayed down."""
    machine = site.machines[C]
    machine.shell("tidelog keys generate --file /srv/away && chown tidelog /srv/away")
    machine.write("etc/tidelog/environment", "TIDELOG_ENCRYPTION_KEY_COMMAND=cat /srv/keys\n")
    machine.write("etc/systemd/system/tidelog.service.d/sooner.conf", "[Service]\nRestartSec=100ms\n")
    machine.reboot()
    until("many starts", lambda: int(machine.unit("NRestarts")) > OLD_START_LIMIT + 5)
    assert "E2641" in machine.journal()
    machine.run("mv", "/srv/away", "/srv/keys")
    site.until_ready(A, B, C)


def test_refuse_wrong_bundles(site):
    site.refuses(f"ssh {SPARE} sudo tidelog cluster install - < production/bundles/{B}.tar", "E3343")
    site.run(f"tidelog cluster init --hosts {A},{B},{C} --dir other && tidelog profile use production")
    site.run(f"ssh {A} sudo mv /etc/tidelog /etc/tidelog.kept")
    site.refuses(f"ssh {A} sudo tidelog cluster install - < other/bundles/{A}.tar", "E3344 /var/lib/tidelog/data")
    site.run(f"ssh {A} sudo mv /etc/tidelog.kept /etc/tidelog")


def test_refuse_a_clone(site):
    site.run(f"ssh {SPARE} sudo tidelog cluster install --behind-nat - < production/bundles/{B}.tar")
    site.run(f"ssh {SPARE} sudo systemctl enable --now tidelog")
    until("the clone logs E1325", lambda: "E1325" in site.log(SPARE))
    until("the clone gives up", lambda: "E1288" in site.log(SPARE))
    # Regression: the clone kept asking, and replaced the real node at its next reboot.
    site.run(f"ssh {SPARE} sudo systemctl stop tidelog")
    site.run(f"ssh {B} sudo systemctl stop tidelog")
    site.run(f"ssh {SPARE} sudo systemctl enable --now tidelog")
    for _ in during(10):
        assert site.readiness(SPARE)["groups"] == 0
    site.run(f"ssh {B} sudo systemctl enable --now tidelog")
    site.run(f"ssh {SPARE} sudo systemctl stop tidelog")
    site.until_ready(A, B, C)
    site.has_records("paid", "shipped")


def test_replace_a_disk(site):
    site.run(block("Replace a disk"))
    site.until_ready(A, B, C)
    site.run("tidelog cluster compare")
    assert sorted(site.run("tidelog consume orders --node 0").split()) == ["paid", "shipped"]


def test_add_a_machine(site):
    site.run(block("Add a machine"))
    site.until_ready(A, B, C, D)
    assert D in site.run("tidelog cluster status")
    site.has_records("paid", "shipped")


def test_wait_with_two_wiped_disks(site):
    for host in [D, C, B, A]:
        site.run("systemctl stop tidelog", host)
    for host in [A, B]:
        site.run("rm -r /var/lib/tidelog/data && systemctl enable --now tidelog", host)
    site.until_waiting(A, "E1281", "from node 2:")
    site.refuses(block("If a node waits").strip(), "from node 2:")
    site.run("systemctl enable --now tidelog", C)
    for host in [A, B]:
        site.until_waiting(host, "E1282", "node 2 is not")
