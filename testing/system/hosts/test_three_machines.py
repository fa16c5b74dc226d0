"""Follows docs/operations/three-machines.md literally, on machines that are network namespaces.

Each machine has its own /etc and /var/lib, and finds the programs in /usr/bin. `ssh`, `sudo` and `systemctl`
are scripts. Besides the page, the test tries a bundle on the wrong machine, two machines with one bundle, and
two wiped disks. Needs root, `nft` and `kcat`.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import urllib.error
from pathlib import Path

import pytest

from system.harness.namespaces import Network
from system.harness.network import get
from system.harness.processes import ROOT, attempt, during, output_of, run, until, write_script

pytestmark = pytest.mark.story

PAGE = ROOT / "docs/operations/three-machines.md"
A, B, C, D, SPARE, DESK = HOSTS = [f"{name}.example.com" for name in ["a", "b", "c", "d", "spare", "desk"]]
SERVICE_ID = 977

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


class Site:
    """The machines, as they are after the installation of the package. The administrator sits at DESK."""

    def __init__(self, network, folder, programs, unit):
        self.network, self.folder = network, folder
        (folder / "bin").mkdir()
        for name in ["tidelog", "tidelogd"]:
            shutil.copy(programs / name, folder / "bin")
        write_script(folder / "bin/sudo", 'exec "$@"')
        write_script(
            folder / "bin/systemctl",
            f'exec {sys.executable} -B {Path(__file__).resolve().with_name("systemctl.py")} "$@"',
        )
        # A command on a machine first returns to the namespaces of the test.
        outside = f"nsenter --mount=/proc/{os.getpid()}/ns/mnt"
        cases = "".join(f'{host}) exec {outside} {shlex.join(self.on(host))} "$*";;\n' for host in HOSTS)
        write_script(folder / "bin/ssh", f"host=$1; shift\ncase $host in\n{cases}esac\nexit 255")
        for host in HOSTS:
            self.install_package(folder / host, unit)

    def install_package(self, root, unit):
        for path, owner, mode in [("etc/tidelog", 0, 0o750), ("lib/tidelog", SERVICE_ID, 0o700), ("home", 0, 0o700)]:
            (root / path).mkdir(parents=True)
            (root / path).chmod(mode)
            shutil.chown(root / path, owner, SERVICE_ID)
        (root / "etc/systemd/system").mkdir(parents=True)
        shutil.copy(unit, root / "etc/systemd/system")
        for name in ["ld.so.cache", "protocols", "services"]:
            if Path("/etc", name).exists():
                shutil.copy(Path("/etc", name), root / "etc")
        shutil.copy(Path("/etc/netns", self.network.namespace(1), "hosts"), root / "etc")
        (root / "etc/passwd").write_text(f"root:x:0:0::/:/bin/sh\ntidelog:x:{SERVICE_ID}:{SERVICE_ID}::/:/bin/false\n")
        (root / "etc/group").write_text(f"root:x:0:\ntidelog:x:{SERVICE_ID}:\n")

    def on(self, host):
        """The command that runs its next argument in a shell of `host`."""
        root = self.folder / host
        enter = (
            f"mount -t overlay overlay -o lowerdir={self.folder}/bin:/usr/bin /usr/bin"
            f" && mount --bind {root}/lib /var/lib && mount --bind {root}/etc /etc && cd {root}/home"
            f' && exec env -i HOME="$PWD" PATH=/usr/bin:/usr/sbin bash -e -o pipefail -c "$0"'
        )
        return self.network.command(HOSTS.index(host) + 1, ["sh", "-c", enter])

    def attempt(self, script, host=DESK, given=""):
        return attempt(*self.on(host), script, given=given, stderr=subprocess.STDOUT)

    def run(self, script, host=DESK, given=""):
        return output_of(self.attempt(script, host, given))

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
        yield Site(Network(sandbox, "three", len(HOSTS), HOSTS), folder, programs, unit)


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
