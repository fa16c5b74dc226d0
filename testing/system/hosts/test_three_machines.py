"""Follows docs/operations/three-machines.md literally, on machines that are network namespaces.

Besides the page, the test tries a bundle on the wrong machine, two machines with one bundle, and two wiped disks.
Needs root, `nft` and `kcat`.
"""

import json
import re
import sys
import urllib.error

import pytest

from system.harness.namespaces import Network
from system.harness.network import get
from system.harness.processes import ROOT, during, run, until
from system.hosts.site import Site

pytestmark = pytest.mark.story

PAGE = ROOT / "docs/operations/three-machines.md"
A, B, C, D, SPARE, DESK = HOSTS = [f"{name}.example.com" for name in ["a", "b", "c", "d", "spare", "desk"]]

# Logs in as a browser does, and loads the first page.
CONSOLE = """
import http.cookiejar, re, ssl, sys, urllib.parse, urllib.request as web
site = sys.argv[1]
browser = web.build_opener(web.HTTPSHandler(context=ssl.create_default_context(cafile="production/kafka-ca/ca.pem")),
                           web.HTTPCookieProcessor(http.cookiejar.CookieJar()))
form = browser.open(site + "/console/login").read().decode()
fields = dict(re.findall(r'type="hidden" name="(\\w+)" value="([^"]*)"', form))
fields.update(user="admin", password=open("production/admin.password").read().strip())
browser.open(web.Request(site + "/console/login", urllib.parse.urlencode(fields).encode(), {"Origin": site}))
print(browser.open(site + "/console/channels").read().decode())
"""


def block(heading):
    """The first block of code below a heading of the page."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.search(r"```\w+\n(.*?)```", section, re.S)[1]


def different_commands(script):
    """The commands of a script without their arguments. A loop, `ssh` and `echo` only carry another command."""
    lines = [line.strip() for line in script.splitlines() if not re.match(r"\s*(for|done)\b", line)]
    carried = (re.sub(r"^(ssh \S+ sudo|echo \S+ \|) ", "", line) for line in lines)
    return {" ".join(command.split()[:3]) for command in carried}


class PageSite(Site):
    """The machines of the page. The administrator sits at DESK."""

    def refuses(self, script, code):
        done = self.attempt(script)
        assert done.returncode != 0 and code in done.stdout

    def readiness(self, host):
        try:
            return json.loads(get(f"http://{self.network.address(HOSTS.index(host) + 1)}:7404/readyz", timeout=10))
        except urllib.error.HTTPError as unready:
            return json.load(unready)
        except OSError:
            return {}

    def until_ready(self, *hosts):
        until(f"{', '.join(hosts)} ready", lambda: all(self.readiness(host).get("ready") for host in hosts))

    def until_waiting(self, host, *words):
        def says_why():
            why = self.readiness(host).get("unregistered_because") or ""
            return all(word in why and word in self.log(host) for word in words)

        until(f"/readyz and the log of {host} say {words}", says_why)

    def log(self, host):
        path = self.folder / host / "lib/tidelog.log"
        return path.read_text() if path.exists() else ""

    def has_records(self, *values):
        assert sorted(self.run("tidelog consume orders").split()) == sorted(values)


@pytest.fixture(scope="module")
def site(new_sandbox, programs, option):
    with new_sandbox() as sandbox:
        folder, unit = sandbox.folder, ROOT / "packaging/tidelog.service"
        if option("--deb"):
            run("dpkg-deb", "--extract", option("--deb"), folder / "deb")
            programs, unit = folder / "deb/usr/bin", next(folder.glob("deb/**/tidelog.service"))
        yield PageSite(Network(sandbox, "three", len(HOSTS), HOSTS), folder, programs, unit)


def test_found_the_cluster(site):
    for host in [A, B, C, D]:
        site.run("nft -f -", host, block("Firewall"))
    assert len(different_commands(block("Five commands"))) <= 5
    site.run(block("Five commands"))
    site.has_records("paid")
    assert {"paid", "shipped"} <= set(site.run(block("Kafka clients and the console")).split())
    site.run("sed s/^sasl.password=/sasl.password=x/ production/kafka.properties > wrong.properties")
    site.refuses("kcat -F wrong.properties -L -m 3", "SASL authentication error")
    assert "orders" in site.run(f"{sys.executable} - https://{B}:7403", given=CONSOLE)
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


def test_refuse_wrong_bundles(site):
    site.refuses(f"ssh {SPARE} sudo tidelog cluster install - < production/bundles/{B}.tar", "E3343")
    site.run(f"tidelog cluster init --hosts {A},{B},{C} --dir other && tidelog profile use production")
    site.run(f"ssh {A} sudo mv /etc/tidelog /etc/tidelog.kept")
    site.refuses(f"ssh {A} sudo tidelog cluster install - < other/bundles/{A}.tar", "E3344 /var/lib/tidelog/data")
    site.run(f"ssh {A} sudo mv /etc/tidelog.kept /etc/tidelog")


def test_refuse_a_clone(site):
    for host in [A, B, C]:
        site.run(f"nft add element inet tidelog nodes {{ {SPARE} }}", host)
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
        site.run("rm -r /var/lib/tidelog/data /var/lib/tidelog.log && systemctl enable --now tidelog", host)
    site.until_waiting(A, "E1281", "from node 2:")
    site.refuses(block("If a node waits").strip(), "from node 2:")
    site.run("systemctl enable --now tidelog", C)
    for host in [A, B]:
        site.until_waiting(host, "E1282", "node 2 is not")
