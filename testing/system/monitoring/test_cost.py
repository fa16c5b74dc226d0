"""Measures what it costs to watch a large cluster. The limits are meant for a release build on an idle machine.

Three nodes get 10,000 partitions with records, and 1,000 consumer groups that are behind in them.
"""

import html
import json
import re
import statistics
import time

from system.harness.kafka import send
from system.harness.network import metric, request
from system.harness.processes import background, processor_seconds, until

ANSWER_SECONDS_MAX = 1
CORE_PERCENT_MAX = 5
STREAMS = 20
SCRAPE_SECONDS = 5
LIVE_PAGES = ["overview", "channels", "channel", "groups", "group", "repairs", "events"]


def test_answers_are_quick_and_watching_is_cheap(cluster, option):
    seconds = int(option("--seconds", 60))
    fill(cluster.start(), option("--partitions", 10_000), option("--channels", 1_000), option("--groups", 1_000))
    # The checkpoints of the new records would count as the cost of an idle node.
    time.sleep(40)
    idle = core_percent(cluster, seconds, scraped=[])

    # The first call counts too. The links lead to all pages.
    print("\n| request | longest ms | median ms | KiB |\n|---|---:|---:|---:|")
    longest = {}
    timed(longest, "tidelog health", lambda: cluster.run("health"))
    timed(longest, "/metrics", lambda: cluster.get(0, "/metrics"))
    pages, queue = {"overview": "/console/overview"}, ["/console/overview"]
    for address in queue:
        text = timed(longest, address, lambda: cluster.get(0, address))
        for link, page in re.findall(r'href="(/console/([a-z-]+)(?:\?[^"#]*)?)["#]', text):
            if page not in pages:
                pages[page] = html.unescape(link)
                queue.append(pages[page])

    streams = [follow(cluster, pages[LIVE_PAGES[number % len(LIVE_PAGES)]]) for number in range(STREAMS)]
    watched = core_percent(cluster, seconds, scraped=cluster.admin)
    assert not any(stream.done() for stream in streams), "a stream has ended"
    print(f"\nAll nodes are scraped, and node 0 serves {STREAMS} pages. In % of a core:\n")
    print("| node | idle | watched | difference |\n|---|---:|---:|---:|")
    for node, (before, after) in enumerate(zip(idle, watched)):
        print(f"| {node} | {before:.1f} | {after:.1f} | {after - before:.1f} |")
    assert max(longest.values()) <= ANSWER_SECONDS_MAX
    assert max(after - before for before, after in zip(idle, watched)) <= CORE_PERCENT_MAX


def fill(cluster, partitions, channels, groups):
    """Each partition gets a record. Each consumer group has not read the partitions of one channel."""
    names, partitions = [f"wide-{number}" for number in range(channels)], range(partitions // channels)

    def are_active():
        """On a busy machine, the outcome of a creation may be unknown."""
        states = {
            channel["name"]: channel["state"] for channel in json.loads(cluster.get(0, "/v1/cluster"))["channels"]
        }
        if missing := [name for name in names if name not in states]:
            cluster.attempt("channel", "create", *missing, "--partitions", len(partitions))
        return all(states.get(name) == "active" for name in names)

    until("all channels are active", are_active, 600)
    records = [{"topic": name, "partition": partition} for name in names for partition in partitions]
    send(cluster.kafka.producer({"linger.ms": 100}, is_idempotent=False), records, 600, value="record")
    for number in range(groups):
        cluster.kafka.commit(f"group-{number}", [(names[number % channels], partition, 0) for partition in partitions])
    for node in cluster.admin:
        until(
            "all lags are known",
            lambda: not metric(cluster.get(node, "/metrics"), "tidelog_consumer_groups_lag_unknown"),
        )


def timed(longest, what, call):
    """Prints the times of a few calls, and notes the `longest` one. Returns the last result."""
    times = []
    for _ in range(3):
        begun, result = time.monotonic(), call()
        times.append(time.monotonic() - begun)
    longest[what] = max(times)
    print(f"| `{what}` | {max(times) * 1e3:.0f} | {statistics.median(times) * 1e3:.0f} | {len(result) / 1024:.0f} |")
    return result


def core_percent(cluster, seconds, scraped):
    """The processor time that each node uses in the next seconds."""
    before, begun = {pid: processor_seconds(pid) for pid in map(cluster.pid, sorted(cluster.admin))}, time.monotonic()
    for interval in range(1, seconds // SCRAPE_SECONDS + 1):
        for node in scraped:
            cluster.get(node, "/metrics")
        time.sleep(max(0, begun + interval * SCRAPE_SECONDS - time.monotonic()))
    return [100 * (processor_seconds(pid) - earlier) / (time.monotonic() - begun) for pid, earlier in before.items()]


def follow(cluster, address):
    """Reads the events of a page, as a browser does. Returns a future, which ends with the stream."""
    stream = request(f"http://{cluster.admin[0]}{address.replace('/console/', '/console/live/')}", timeout=60)
    return background(lambda: all(iter(lambda: stream.read1(1 << 16), b"")))
