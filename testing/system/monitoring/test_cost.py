"""Measures what it costs to watch a large cluster.

1. Three nodes get 10,000 partitions with records, and 1,000 consumer groups that are behind in them.
2. `tidelog health`, a scrape and each page of the console must answer within 1 s. The first call counts too.
3. 20 open pages and a scrape every 5 s may cost node 0 at most 5 % of a core more than it needs without them.

It exits with 1 if a limit is exceeded. The limits are meant for a release build on an idle machine.
"""

import argparse
import html
import json
import os
import pathlib
import re
import statistics
import sys
import threading
import time
import urllib.error

from confluent_kafka import Producer
from nodes import OPENER, Cluster, until

ANSWER_SECONDS_MAX = 1
CORE_PERCENT_MAX = 5
STREAMS = 20
SCRAPE_SECONDS = 5
CALLS = 3


def fill(cluster, options):
    """Each partition gets a record. Each consumer group has not read the partitions of one channel."""
    partitions = options.partitions // options.channels
    names, errors = [f"wide-{number}" for number in range(options.channels)], []
    cluster.create(names, "--partitions", partitions)
    producer = Producer({"bootstrap.servers": cluster.servers, "linger.ms": 100})
    for name in names:
        for partition in range(partitions):
            producer.produce(name, b"record", partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(600) == 0 and not any(errors), "not all records were acknowledged"
    positions = lambda number: [(names[number % len(names)], partition, 0) for partition in range(partitions)]
    cluster.commit({f"group-{number}": positions(number) for number in range(options.groups)})
    lags = lambda: "".join(cluster.get(node, "/metrics") for node in cluster.admin)
    until("all lags are known", lambda: lags().count("\ntidelog_consumer_groups_lag_unknown 0") == len(cluster.admin))


def timed(call):
    """The longest and the median time of a few calls, and the last result."""
    times = []
    for _ in range(CALLS):
        begun = time.monotonic()
        result = call()
        times.append(time.monotonic() - begun)
    return max(times), statistics.median(times), result


def answer_times(cluster):
    """Returns a row for each thing that was timed, and an address of each page. The links lead to all pages."""
    rows = [("tidelog health", *timed(lambda: cluster.administer("health")))]
    rows.append(("/metrics", *timed(lambda: cluster.get(0, "/metrics"))))
    pages, queue = {"overview": "/console/overview"}, ["/console/overview"]
    while queue:
        address = queue.pop(0)
        try:
            rows.append((address, *timed(lambda: cluster.get(0, address))))
        except urllib.error.HTTPError as error:
            sys.exit(f"{address}: status {error.code}")
        for link, page in re.findall(r'href="(/console/([a-z-]+)(?:\?[^"#]*)?)["#]', rows[-1][-1]):
            if page not in pages:
                pages[page] = html.unescape(link)
                queue.append(pages[page])
    return rows, pages


def core_percent(pids, seconds, every_interval=lambda: None):
    """The processor time that each process uses in the next seconds."""
    def used(pid):
        fields = pathlib.Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    before, begun = [used(pid) for pid in pids], time.monotonic()
    for interval in range(1, seconds // SCRAPE_SECONDS + 1):
        every_interval()
        time.sleep(max(0, begun + interval * SCRAPE_SECONDS - time.monotonic()))
    return [100 * (used(pid) - earlier) / (time.monotonic() - begun) for pid, earlier in zip(pids, before)]


def follow(cluster, address):
    """Reads the events of a page, as a browser does. Returns the thread, which ends with the stream."""
    stream = OPENER.open(f"http://{cluster.admin[0]}{address.replace('/console/', '/console/live/')}", timeout=60)

    def read():
        while stream.read1(1 << 16):
            pass

    thread = threading.Thread(target=read, daemon=True)
    thread.start()
    return thread


def watched(cluster, pids, pages, seconds):
    live = [pages[page] for page in ["overview", "channels", "channel", "groups", "group", "repairs", "events"]]
    streams = [follow(cluster, live[number % len(live)]) for number in range(STREAMS)]
    used = core_percent(pids, seconds, lambda: [cluster.get(node, "/metrics") for node in cluster.admin])
    assert all(stream.is_alive() for stream in streams), "a stream has ended"
    return used


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", type=pathlib.Path, help="folder with tidelog and tidelogd")
    parser.add_argument("folder", type=pathlib.Path, help="folder for the cluster")
    for name, default in [("partitions", 10_000), ("channels", 1_000), ("groups", 1_000), ("seconds", 60)]:
        parser.add_argument(f"--{name}", type=int, default=default, help=f"default: {default}")
    options = parser.parse_args()
    with Cluster(str(options.programs / "tidelog"), options.folder) as cluster:
        fill(cluster, options)
        pids = [json.loads(cluster.get(node, "/readyz"))["pid"] for node in sorted(cluster.admin)]
        # The checkpoints of the new records would count as the cost of an idle node.
        core_percent(pids, 40)
        idle = core_percent(pids, options.seconds)
        rows, pages = answer_times(cluster)
        busy = watched(cluster, pids, pages, options.seconds)
    print(f"{options.partitions} partitions in {options.channels} channels, {options.groups} consumer groups\n")
    print("| request | longest ms | median ms | KiB |\n|---|---:|---:|---:|")
    for what, longest, median, answer in rows:
        print(f"| `{what}` | {longest * 1e3:.0f} | {median * 1e3:.0f} | {len(answer) / 1024:.0f} |")
    print(f"\nAll nodes are scraped, and node 0 serves {STREAMS} pages. In % of a core:\n")
    print("| node | idle | watched | difference |\n|---|---:|---:|---:|")
    for node, (before, after) in enumerate(zip(idle, busy)):
        print(f"| {node} | {before:.1f} | {after:.1f} | {after - before:.1f} |")
    exceeded = [what for what, longest, *_ in rows if longest > ANSWER_SECONDS_MAX]
    exceeded += [f"node {node}" for node, (before, after) in enumerate(zip(idle, busy)) if after - before > CORE_PERCENT_MAX]
    sys.exit(f"over the limit: {', '.join(exceeded)}" if exceeded else 0)


if __name__ == "__main__":
    main()
