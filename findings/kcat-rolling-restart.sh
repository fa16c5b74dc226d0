#!/usr/bin/env bash
# kcat 1.7.1 (librdkafka 2.0.2, Debian 12): a rolling restart ends it, although two of three brokers are always up.
#
# Guess:  "All broker connections are down" means that no broker answers. So kcat survives if the brokers restart
#         one after the other, and each is back before the next one stops.
# Result: in most quick rolling restarts, kcat ends with "3/3 brokers are down: terminating" when the third
#         broker stops. With -E it reads on.
# Reason: the library counts a broker as down until it connects to it again. It does that after a pause
#         that doubles with each failed attempt, up to 10 s.
# Hits:   consumers and pipelines during upgrades, above all if brokers restart within seconds.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
apt-get download --quiet=2 --option APT::Sandbox::User=root kcat=1.7.1-2 librdkafka1=2.0.2-1 libyajl2 libsasl2-2
for package in *.deb; do dpkg --extract "$package" .; done
export PATH="$folder/usr/bin:$PATH" LD_LIBRARY_PATH
LD_LIBRARY_PATH=$(echo "$folder"/usr/lib/*-linux-gnu)
python3 - <<'PYTHON'
import collections
import concurrent.futures
import ctypes
import subprocess
import time

library = ctypes.CDLL("librdkafka.so.1")


class Pointer(ctypes.c_void_p):
    pass


def call(name, *arguments, returns=ctypes.c_int):
    function = getattr(library, f"rd_kafka_{name}")
    function.restype = returns
    return function(*arguments)


def restart_under(options):
    """Moves a partition from broker to broker, and restarts each after that. Returns what kcat did."""
    settings = call("conf_new", returns=Pointer)
    call("conf_set", settings, b"log_level", b"0", None, ctypes.c_size_t(0))
    # The library brings brokers for tests.
    client = call("new", 0, settings, None, ctypes.c_size_t(0), returns=Pointer)
    cluster = call("mock_cluster_new", client, 3, returns=Pointer)
    kcat = ["kcat", "-b", call("mock_cluster_bootstraps", cluster, returns=ctypes.c_char_p).decode(), "-t", "orders"]
    call("mock_topic_create", cluster, b"orders", 1, 3)
    call("mock_partition_set_leader", cluster, b"orders", 0, 1)
    line = [*kcat, "-C", "-c", "1", "-o", "beginning", *options]
    consumer = subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    time.sleep(2)
    for broker, seconds_down in [(1, 5), (2, 1), (3, 1)]:
        time.sleep(0.1)
        call("mock_partition_set_leader", cluster, b"orders", 0, broker % 3 + 1)
        call("mock_broker_set_down", cluster, broker)
        time.sleep(seconds_down)
        call("mock_broker_set_up", cluster, broker)
    subprocess.run([*kcat, "-P"], input=b"order 1\n", check=True)
    records, errors = consumer.communicate(timeout=60)
    return consumer.returncode, records.strip(), "3/3 brokers are down: terminating" in errors


# The pauses are random, so each way runs ten times.
with concurrent.futures.ThreadPoolExecutor(10) as threads:
    plain, tolerant = (collections.Counter(threads.map(restart_under, [way] * 10)) for way in ([], ["-E"]))
print(f"(exit code, records, 'all down'): {dict(plain)}; with -E: {dict(tolerant)}")
assert plain[1, "", True] > 0 and tolerant[0, "order 1", False] == 10, "the behaviour has changed"
PYTHON
