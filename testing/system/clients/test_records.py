"""What each client must be able to do. A scenario returns if it passed."""

import gzip
import itertools
import pathlib
import signal
import subprocess
import time

from access import access
from cluster import PARTITIONS
from driver import Member
from features import CannotApply, Feature

ROOT = pathlib.Path(__file__).parent.parent.parent
# The flights of a year, if they are next to the checkout, or an extract.
FLIGHTS = [ROOT.parent / "shared/data/flights.csv.gz", ROOT / "examples/data/flights-extract.csv.gz"]
LINES_AT_ONCE = 1_000
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
SECONDS_MAX = 120
# The default size of a new topic's segments.
SEGMENT_BYTES = 128 << 20


def codecs(run):
    """Every codec, in one topic that the client creates by using it."""
    expected = []
    for codec in CODECS:
        records = [[f"{codec}-{number}", f"{number:0100}", []] for number in range(300)]
        run.client.send(topic=run.topic, partition=0, codec=codec, records=records)
        expected += records
    compare(run.client.read(topic=run.topic, partition=0), expected)


def headers(run):
    """Null keys and values, and a header name that occurs twice."""
    named = [["a", "1"], ["b", "x"]]
    if run.has(Feature.REPEATED_HEADERS):
        named.append(["a", "2"])
    records = [["k", "v", named], [None, "only a value", []], ["only a key", None, []]]
    run.client.send(topic=run.topic, partition=0, codec="none", records=records)
    found = run.client.read(topic=run.topic, partition=0)
    if not run.has(Feature.HEADER_ORDER):
        # The values of one name still have an order.
        named.sort(key=lambda header: header[0])
        found[0][2].sort(key=lambda header: header[0])
    compare(found, records)


def large(run):
    """Records of 900 kB."""
    records = [["key", f"{number:0900000}", []] for number in range(5)]
    for record in records:
        # Some clients make one batch of all records of a call.
        run.client.send(topic=run.topic, partition=0, codec="none", records=[record])
    compare(run.client.read(topic=run.topic, partition=0), records)


def compacted(run):
    """Compaction leaves the last batch of each producer without records. These batches were compressed."""
    run.needs(Feature.IDEMPOTENCE)
    settings = ["--set", "segment.ms=1000", "--set", "min.cleanable.dirty.ratio=0"]
    run.cluster.administer("channel", "create", run.topic, "--partitions", 1, "--compact", *settings)
    kept = []
    for codec in reversed(CODECS):
        kept = [["key", codec * 100, []]]
        run.client.send(topic=run.topic, partition=0, codec=codec, records=kept)

    def is_compacted():
        # Only a record ends a segment.
        kept.append([f"mark-{len(kept)}", "mark", []])
        run.client.send(topic=run.topic, partition=0, codec="none", records=kept[-1:])
        time.sleep(1)
        return len(run.cluster.administer("consume", run.topic).splitlines()) == len(kept)

    until("the old records are gone", is_compacted)
    compare(run.client.read(topic=run.topic, partition=0), kept)


def group(run):
    """Members join, leave and crash. The others take over the partitions, and miss no record."""
    run.needs(Feature.GROUPS)
    sent = Sent(run)
    sent.more()
    first = run.member()
    until("the first member has read everything", lambda: sent.are_in(first))
    second = run.member()
    until("each member has its share", lambda: have_equal_shares(first, second))
    sent.more()
    until("both together have read everything", lambda: sent.are_in(first, second))
    second.leave()
    until("the first member has all partitions", lambda: len(first.assigned()) == PARTITIONS)
    third = run.member()
    until("the third member has its share", lambda: have_equal_shares(first, third))
    third.kill()
    sent.more()
    until("the first member has taken over", lambda: sent.are_in(first, second))
    first.leave()
    # The group continues at its committed offsets.
    sent.since = len(sent.values)
    sent.more()
    last = run.member()
    until("a new member has read the rest", lambda: sent.are_in(last))
    assert sorted(last.values) == sorted(sent.values[sent.since :]), "it read more than the rest"
    last.leave()


def pattern(run):
    """The coordinator selects the topics of a member by a pattern, also one that is created later."""
    if "kip-848" not in run.name:
        raise CannotApply("kip-848 only")
    sent = Sent(run)
    sent.more()
    member = Member(run.driver(), run.group, f"^{run.topic}.*", "earliest")
    until("the member has read everything", lambda: sent.are_in(member))
    run.topic += "-later"
    later = Sent(run)
    later.more()
    until("the member reads the later topic", lambda: later.are_in(member))
    member.leave()


def administration(run):
    """Creates, describes and deletes a topic, and lists groups."""
    run.needs(Feature.ADMINISTRATION)
    segment_bytes = SEGMENT_BYTES if run.has(Feature.SETTINGS) else None
    run.client.create(topic=run.topic, partitions=3)
    compare(run.client.describe(topic=run.topic), [3, segment_bytes])
    if run.has(Feature.GROUPS):
        member = run.member()
        until("the group is listed", lambda: member.assigned() and run.group in run.client.groups())
        member.leave()
    run.client.delete(topic=run.topic)
    run.client.create(topic=run.topic, partitions=2)
    compare(run.client.describe(topic=run.topic), [2, segment_bytes])


def recreated(run):
    """A topic is deleted and created again. No consumer skips a record of the new one."""
    for name, is_behind, is_stopped in [
        ("running", False, False),
        ("behind", True, False),
        ("restarted", False, True),
        ("restarted-behind", True, True),
    ]:
        if is_stopped and not run.has(Feature.GROUPS):
            # Without stored offsets, a consumer cannot continue after a restart.
            continue
        run.topic = f"{run.name}-recreated-{name}"
        sent = Sent(run)
        sent.more(50 if is_behind else 100, partitions=1)
        member = run.member()
        until("the member has read everything", lambda: sent.are_in(member))
        if is_stopped:
            member.leave()
        else:
            # So it fetches nothing of what follows.
            member.driver.signal(signal.SIGSTOP)
        if is_behind:
            sent.more(50, partitions=1)
        run.cluster.recreate(run.topic)
        sent.since = len(sent.values)
        sent.more(150, partitions=1)
        if is_stopped:
            member = run.member(reset="latest")
        else:
            member.driver.signal(signal.SIGCONT)
        until(f"{name}: the member has all new records", lambda: sent.are_in(member))
        member.leave()


def failover(run):
    """Each node is killed while the client sends and reads. All records arrive in order, none twice."""
    sent = Sent(run)
    sent.more()
    member = run.member()
    until("the member reads", lambda: sent.are_in(member))
    run.is_under_way.set()
    while not run.is_over.is_set():
        sent.more()
        member.poll()
    until("the member has read everything", lambda: sent.are_in(member))
    member.leave()
    for partition in range(PARTITIONS):
        found = [value for _, value, _ in run.client.read(topic=run.topic, partition=partition)]
        if not run.has(Feature.IDEMPOTENCE):
            # The client sends a batch again if it does not know whether it arrived.
            found = list(dict.fromkeys(found))
        compare(found, sent.of_partition[partition])


def flights(run):
    """kcat sends a stream of lines while each node is killed. It reads back identical and in order."""
    if run.name != "kcat":
        raise CannotApply("kcat only")
    file = next(file for file in FLIGHTS if file.exists())
    lines = gzip.decompress(file.read_bytes()).splitlines(keepends=True)[1:]
    partition = ["kcat", "-b", run.cluster.servers, "-t", run.topic, "-p", "0"]
    # Without -E, a quick rolling restart can end kcat: findings/kcat-rolling-restart.sh.
    settings = ["-E", "-X", "enable.idempotence=true", "-X", "acks=all", "-z", "lz4"]
    sent = bytearray()
    errors = open(f"{run.folder}/logs/{run.topic}.log", "w")
    with errors, subprocess.Popen([*partition, "-P", *settings], stdin=subprocess.PIPE, stderr=errors) as kcat:
        # The whole file, and again from its beginning until all nodes were killed.
        for place in itertools.cycle(range(0, len(lines), LINES_AT_ONCE)):
            if run.is_over.is_set() and len(sent) >= sum(map(len, lines)):
                break
            piece = b"".join(lines[place : place + LINES_AT_ONCE])
            kcat.stdin.write(piece)
            kcat.stdin.flush()
            sent += piece
            run.is_under_way.set()
            # The stream has to last until then.
            run.is_over.wait(0.05)
    assert kcat.returncode == 0, "kcat could not send everything"
    found = subprocess.run([*partition, "-C", "-o", "beginning", "-e", "-q"], stdout=subprocess.PIPE).stdout
    compare(found.splitlines(), sent.splitlines())


class Sent:
    """Sends numbered records, and compares them with what members have received."""

    def __init__(self, run):
        self.run = run
        self.topic = run.topic
        self.values = []
        self.of_partition = [[] for _ in range(PARTITIONS)]
        # The members have to receive the values from here on.
        self.since = 0

    def more(self, count=20, partitions=PARTITIONS):
        """Sends `count` new records to each partition."""
        for partition in range(partitions):
            values = [f"{self.topic}-{len(self.values) + number}" for number in range(count)]
            records = [["key", value, []] for value in values]
            self.run.client.send(topic=self.topic, partition=partition, codec="none", records=records)
            self.values += values
            self.of_partition[partition] += values

    def are_in(self, *members):
        received = set()
        for member in members:
            received.update(member.values if member.has_left else member.poll())
        return received.issuperset(self.values[self.since :])


def have_equal_shares(*members):
    return all(len(member.assigned()) == PARTITIONS // len(members) for member in members)


def until(what, condition):
    """Waits until `condition` holds."""
    end = time.monotonic() + SECONDS_MAX
    while not condition():
        assert time.monotonic() < end, f"not within {SECONDS_MAX} s: {what}"
        time.sleep(0.05)


def compare(found, expected):
    assert len(found) == len(expected), f"{len(found)} records instead of {len(expected)}"
    for place, (one, other) in enumerate(zip(found, expected)):
        assert one == other, f"record {place}: {str(one)[:200]} instead of {str(other)[:200]}"


# Every node is killed while these run.
DISTURBED = [failover, flights]
ALL = [codecs, headers, large, compacted, group, pattern, administration, recreated, access, *DISTURBED]
# The gate has no time to wait for a compaction.
QUICK = [scenario for scenario in ALL if scenario is not compacted]
