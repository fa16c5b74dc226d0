"""Runs the life of an archive against real object stores. Each cluster has one node."""

import collections
import random
import shutil
import signal

import pytest

from system.harness.kafka import compare
from system.harness.processes import until
from system.stores.servers import BUCKET, Azurite, SeaweedFS

pytestmark = pytest.mark.story

# The server of each store, and whether it uses TLS.
STORES = {
    "azure": (Azurite, False),
    "azure-tls": (Azurite, True),
    "s3": (SeaweedFS, False),
    "s3-tls": (SeaweedFS, True),
}


class Site:
    """One store, and the cluster that uses it."""

    def __init__(self, cluster, server):
        self.cluster, self.server, self.url = cluster, server, f"{server.SCHEME}://{BUCKET}/prod/archive"
        # A relative path, although the nodes run in other directories.
        cluster.variables |= server.variables() | ({"SSL_CERT_FILE": "ca.pem"} if server.has_tls else {})
        self.written = collections.defaultdict(list)

    def start(self):
        self.cluster.start("--groups", 1, "--archive", self.url, nodes=1)

    def produce(self, channel, count, size):
        """Lines that cannot be compressed to less than half."""
        lines = [random.randbytes(size // 2).hex() for _ in range(count)]
        self.cluster.run("produce", channel, given="\n".join(lines))
        self.written[channel] += lines


@pytest.fixture(scope="module", params=STORES)
def site(request, new_cluster):
    kind, has_tls = STORES[request.param]
    with new_cluster() as cluster:
        yield Site(cluster, kind(cluster, has_tls))


def test_no_cluster_is_created_with_a_store_that_cannot_work(site):
    cluster, server = site.cluster, site.server
    cases = [("E1601", site.url, {server.SECRET_VARIABLE: "d3Jvbmc="})]
    cases += [(server.NO_BUCKET_ERROR, site.url.replace(BUCKET, "other"), {})]
    if server.has_tls:
        # That file has the certificate of the server, but not its authority.
        cases += [("E1608", site.url, {"SSL_CERT_FILE": "server.pem"})]
        cases += [("E1606", site.url, {"SSL_CERT_FILE": "missing.pem", "SSL_CERT_DIR": "missing"})]
    cluster.callback(cluster.kill_all)
    for code, url, variables in cases:
        message = cluster.refuses(code, "up", "--dir", cluster.dir, "--nodes", 1, "--archive", url, variables=variables)
        assert "E3310" in message and server.secret not in message
        assert not cluster.dir.exists() and not server.names()


def test_a_backup_leaves_no_probe(site):
    site.start()
    site.cluster.create("orders")
    # A segment with several pieces.
    site.produce("orders", 180, 100_000)
    for channel in "logs", "tiered":
        site.cluster.create(channel, "--segment-bytes", "64KiB")
        for _ in range(8):
            site.produce(channel, 60, 1000)
    site.cluster.run("backup", "--keep", "1s")
    assert not any("probes/" in name for name in site.server.names())


def test_retention_deletes_objects_and_archiving_goes_on(site):
    """Each removal deletes one object twice."""
    cluster, before = site.cluster, {name for name in site.server.names() if "/logs/" in name}
    cluster.run("channel", "configure", "logs", "--retention-bytes", "128KiB")
    cluster.run("channel", "configure", "tiered", "--local-retention-bytes", "128KiB")
    until("retention removes segments from the store", lambda: len(before - site.server.names()) >= 2)
    site.produce("orders", 10, 100)
    cluster.run("backup")
    until("only the store has old records", lambda: "the archive has them" in cluster.log(0))
    compare(cluster.values("tiered", "--until-end"), site.written["tiered"])
    assert "E1605" not in cluster.log(0), "the node reports an outage"


def test_the_node_restarts_and_takes_records_while_the_store_is_down_or_hangs(site):
    site.server.relay.close()
    site.cluster.restart(0, "--kill", "--force")
    site.produce("orders", 10, 100)
    site.server.process.send_signal(signal.SIGSTOP)
    site.server.open_relay()
    site.cluster.down()
    site.start()
    site.produce("orders", 10, 100)
    site.server.process.send_signal(signal.SIGCONT)
    site.cluster.run("backup")


def test_a_new_cluster_restores_all_records(site, cluster):
    site.written["logs"] = site.cluster.values("logs", "--until-end")
    assert site.written["logs"]
    site.cluster.down()
    shutil.copy(site.cluster.folder / "ca.pem", cluster.folder)
    cluster.variables = site.cluster.variables
    cluster.start("--groups", 1, nodes=1).run("restore", "--from", site.url)
    for channel, lines in site.written.items():
        compare(cluster.values(channel, "--until-end"), lines)
