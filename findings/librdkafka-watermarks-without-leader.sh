#!/usr/bin/env bash
# librdkafka 2.16.0 (confluent-kafka 2.16.1): during an election, a query for watermarks says that the partition is unknown.
#
# Guess:  `get_watermark_offsets` waits for a leader until its timeout, as producers and consumers do. If there is
#         none, the error says so.
# Result: it fails at once with _UNKNOWN_PARTITION, although the leader is back one second later and the timeout is
#         30 s. A partition that does not exist gets the same error.
# Hits:   lag monitors, and programs that read "up to the current end". They take an election for a deleted partition.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install --quiet --disable-pip-version-check confluent-kafka==2.16.1
"$folder/venv/bin/python" - <<'PYTHON'
import ctypes
import pathlib
import threading
import time

import confluent_kafka
from confluent_kafka import Consumer, KafkaException, TopicPartition

packages = pathlib.Path(confluent_kafka.__file__).parent.parent
library = ctypes.CDLL(str(next(packages.glob("confluent_kafka.libs/librdkafka*"))))


class Pointer(ctypes.c_void_p):
    pass


def call(name, *arguments, returns=ctypes.c_int):
    function = getattr(library, f"rd_kafka_{name}")
    function.restype = returns
    return function(*arguments)


# The library brings a broker for tests.
settings = call("conf_new", returns=Pointer)
call("conf_set", settings, b"log_level", b"0", None, ctypes.c_size_t(0))
client = call("new", 0, settings, None, ctypes.c_size_t(0), returns=Pointer)
cluster = call("mock_cluster_new", client, 1, returns=Pointer)
servers = call("mock_cluster_bootstraps", cluster, returns=ctypes.c_char_p).decode()
call("mock_topic_create", cluster, b"orders", 1, 1)


def watermarks(partition):
    consumer = Consumer({"bootstrap.servers": servers, "group.id": "monitor"})
    try:
        return consumer.get_watermark_offsets(TopicPartition("orders", partition), timeout=30)
    except KafkaException as error:
        return error.args[0].name()


call("mock_partition_set_leader", cluster, b"orders", 0, -1)
election = threading.Timer(1, call, ["mock_partition_set_leader", cluster, b"orders", 0, 1])
election.start()
started = time.monotonic()
during, took = watermarks(0), time.monotonic() - started
election.join()
after, missing = watermarks(0), watermarks(7)
print(f"during the election: {during} after {took:.2f} s; afterwards: {after}; no such partition: {missing}")
assert (during, after, missing) == ("_UNKNOWN_PARTITION", (0, 0), "_UNKNOWN_PARTITION"), "the behaviour has changed"
PYTHON
