"""A job of Quix Streams counts records by key, exactly once.

The job (`drivers/quix_job.py`) writes each new count to a topic. Its counts, its state and its offsets are in one
transaction. Each node is killed in turn while records arrive. Then the job is killed, and loses its local state. For each
key, the committed counts must be 1, 2, 3 and so on, up to the number of its records.
"""

import collections
import concurrent.futures
import shutil
import subprocess
import time

from cluster import PARTITIONS, Cluster
from confluent_kafka import Producer
from scenarios import SECONDS_MAX, compare, until

KEYS = 20
RECORDS_AT_ONCE = 100


class Job:
    """Starts the job again whenever it has ended, as a service manager does."""

    def __init__(self, line, state, output):
        self.line, self.state, self.output = line, state, output
        self.process = None
        shutil.rmtree(state, ignore_errors=True)

    def keep_running(self):
        if self.process is None or self.process.poll() is not None:
            self.process = subprocess.Popen([*self.line, self.state], stdout=self.output, stderr=self.output)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()
        shutil.rmtree(self.state, ignore_errors=True)


def test(tidelog, folder, line, output):
    cluster = Cluster(tidelog, folder)
    job, sent = Job([*line, cluster.servers], folder / "state", output), collections.Counter()
    producer, failed = Producer({"bootstrap.servers": cluster.servers, "enable.idempotence": True}), []

    def send():
        job.keep_running()
        for number in range(RECORDS_AT_ONCE):
            key = f"key-{number % KEYS}"
            producer.produce("events", key=key, value="", on_delivery=lambda error, _: error and failed.append(error))
            sent[key] += 1
        assert producer.flush(SECONDS_MAX) == 0 and not failed, failed[:3]

    def counts():
        job.keep_running()
        found = collections.defaultdict(list)
        for key, count in map(str.split, cluster.administer("consume", "counts").splitlines()):
            found[key].append(int(count))
        return found

    def verify():
        until("the job has counted everything", lambda: sum(map(len, counts().values())) >= sent.total())
        found = counts()
        for key, count in sent.items():
            compare(found[key], list(range(1, count + 1)))

    try:
        for topic in ["events", "counts"]:
            cluster.administer("channel", "create", topic, "--partitions", PARTITIONS)
        send()
        verify()
        with concurrent.futures.ThreadPoolExecutor() as threads:
            killing = threads.submit(cluster.kill_each)
            while not killing.done():
                send()
                time.sleep(0.05)
            killing.result()
        job.kill()
        send()
        verify()
    finally:
        job.kill()
        cluster.down()
