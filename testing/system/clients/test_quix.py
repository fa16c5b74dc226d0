"""A job of Quix Streams counts records by key, exactly once.

The job (`drivers/quix_job.py`) writes each new count to a topic. Its counts, its state and its offsets are in one
transaction. Each node is killed in turn while records arrive. Then the job is killed, and loses its local state. For
each key, the committed counts must be 1, 2, 3 and so on, up to the number of its records.
"""

import collections
import os
import shutil
import time

from system.harness import install
from system.harness.cluster import PARTITIONS
from system.harness.kafka import compare, send
from system.harness.processes import until

# It needs an older confluent-kafka than the tests. That has no wheel for Python 3.15, so `.python-version` has 3.14.
PACKAGES = ["quixstreams==3.28.2", "confluent-kafka==2.15.1"]
KEYS = [f"key-{number % 20}" for number in range(100)]


def test_quix_streams(cluster):
    variables = os.environ | {"PYTHONPATH": str(install.pip("quix", *PACKAGES))}
    producer, state = cluster.start().kafka.producer(), cluster.folder / "state"
    sent, jobs = collections.Counter(), []

    def keep_running():
        """Starts the job again whenever it has ended, as a service manager does."""
        if not jobs or jobs[-1].poll() is not None:
            jobs.append(cluster.spawn("job", *install.python("quix_job.py", cluster.servers, state), env=variables))

    def send_more():
        keep_running()
        send(producer, [{"key": key} for key in KEYS], topic="events", value="")
        sent.update(KEYS)

    def verify():
        until("the job has counted all", lambda: keep_running() or len(cluster.values("counts")) >= sent.total())
        found = [value.split() for value in cluster.values("counts")]
        for key, last in sent.items():
            compare([int(count) for own, count in found if own == key], list(range(1, last + 1)))

    for topic in ["events", "counts"]:
        cluster.create(topic, partitions=PARTITIONS)
    send_more()
    verify()
    with cluster.killing_each() as killing:
        while not killing.done():
            send_more()
            time.sleep(0.05)
    jobs[-1].close()
    shutil.rmtree(state)
    send_more()
    verify()
