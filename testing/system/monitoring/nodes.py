"""What the scripts of this folder share: a local cluster, HTTP, and commits of consumer groups."""

import json
import pathlib
import socket
import sys
import time
import urllib.request

from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

sys.path.append(str(pathlib.Path(__file__).parent.parent / "kafka"))
import cluster

# The answers come from this machine, whatever the environment says about proxies.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Cluster(cluster.Cluster):
    def __enter__(self):
        nodes = json.loads(self.administer("status", "--json", check=False))["nodes"]
        self.admin = {node["id"]: node["admin"] for node in nodes}
        return self

    def __exit__(self, *_):
        self.down()

    def get(self, node, path):
        return get(f"http://{self.admin[node]}{path}")

    def create(self, names, *options):
        """Creates channels. On a busy machine the outcome of an attempt may be unknown, so it repeats them."""

        def are_active():
            channels = {channel["name"]: channel["state"] for channel in json.loads(self.get(0, "/v1/cluster"))["channels"]}
            if missing := [name for name in names if name not in channels]:
                self.administer("channel", "create", *missing, *options, check=False)
            return all(channels.get(name) == "active" for name in names)

        until(f"channel {names[-1]} is active", are_active, 600)

    def commit(self, positions):
        """`positions` has a list of (channel, partition, offset) for each consumer group."""
        client = AdminClient({"bootstrap.servers": self.servers})
        for name, offsets in positions.items():
            request = ConsumerGroupTopicPartitions(name, [TopicPartition(*offset) for offset in offsets])
            for partition in client.alter_consumer_group_offsets([request])[name].result().topic_partitions:
                assert partition.error is None, f"{name}: {partition}"


def get(url):
    with OPENER.open(url, timeout=60) as answer:
        return answer.read().decode()


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def until(what, condition, seconds=90):
    """Waits for a true result, and returns it."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.25)
    return result
