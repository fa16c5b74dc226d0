"""Admin clients manage a cluster of four nodes, over TLS and with a login.

With three replicas on four nodes, each node lacks some groups, and must still answer for them. The program of the
client has the checks. It gets the servers, the authority's certificate, the password of the user `root`, the command
line program and the cluster's directory. It finds the topic `orders` with 12 partitions.
"""

import subprocess

from cluster import Cluster

SECONDS_MAX = 300
PASSWORD = "root's password"


def test(tidelog, folder, line, output):
    cluster = Cluster(tidelog, folder, "--kafka-tls", nodes=4)
    try:
        (folder / "password").write_text(PASSWORD)
        cluster.administer("user", "set", "root", "--password-file", folder / "password")
        for resource in ["cluster", "channel:*", "group:*"]:
            cluster.administer("acl", "add", "user:root", "all", resource)
        cluster.administer("channel", "create", "orders", "--partitions", 12)
        authority = (cluster.dir / "kafka.properties").read_text().split("ssl.ca.location=")[1].strip()
        arguments = [cluster.servers, authority, PASSWORD, tidelog, cluster.dir]
        subprocess.run([*line, *arguments], stdout=output, stderr=output, timeout=SECONDS_MAX, check=True)
    finally:
        cluster.down()
