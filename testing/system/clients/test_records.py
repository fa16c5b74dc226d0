"""What each client must be able to do with records, consumer groups and topics."""

import gzip
import itertools
import json
import os
import signal
import subprocess
import time

import pytest

from system.clients.features import Feature
from system.clients.run import Sent
from system.harness import processes
from system.harness.cluster import PARTITIONS
from system.harness.driver import Driver, Member, have_equal_shares
from system.harness.kafka import CODECS, compare
from system.harness.processes import ROOT, SECONDS_MAX, until

# The flights of a year, if they are next to the checkout, or an extract.
FLIGHTS = [ROOT.parent / "shared/data/flights.csv.gz", ROOT / "examples/data/flights-extract.csv.gz"]
LINES_AT_ONCE = 1_000
# The default size of a new topic's segments.
SEGMENT_BYTES = 128 << 20


@pytest.mark.quick
def test_codecs(run):
    """Every codec, in one topic that the client creates by using it."""
    expected = []
    for codec in CODECS:
        records = [[f"{codec}-{number}", f"{number:0100}", []] for number in range(300)]
        run.send(records, codec)
        expected += records
    compare(run.read(), expected)


@pytest.mark.quick
def test_headers(run):
    """Null keys and values, and a header name that occurs twice."""
    named = [["a", "1"], ["b", "x"]]
    if run.has(Feature.REPEATED_HEADERS):
        named.append(["a", "2"])
    records = [["k", "v", named], [None, "only a value", []], ["only a key", None, []]]
    run.send(records)
    found = run.read()
    if not run.has(Feature.HEADER_ORDER):
        # The values of one name still have an order.
        named.sort(key=lambda header: header[0])
        found[0][2].sort(key=lambda header: header[0])
    assert found == records


@pytest.mark.quick
def test_large(run):
    """Records of 900 kB."""
    records = [["key", f"{number:0900000}", []] for number in range(5)]
    for record in records:
        # Some clients make one batch of all records of a call.
        run.send([record])
    compare(run.read(), records)


@pytest.mark.needs(Feature.IDEMPOTENCE)
def test_compacted(run):
    """Compaction leaves the last batch of each producer without records. These batches were compressed."""
    settings = ["--set", "segment.ms=1000", "--set", "min.cleanable.dirty.ratio=0"]
    run.cluster.create(run.topic, "--compact", *settings)
    kept = []
    for codec in reversed(CODECS):
        kept = [["key", codec * 100, []]]
        run.send(kept, codec)

    def is_compacted():
        # Only a record ends a segment.
        kept.append([f"mark-{len(kept)}", "mark", []])
        run.send(kept[-1:])
        time.sleep(1)
        return len(run.cluster.values(run.topic)) == len(kept)

    until("the old records are gone", is_compacted)
    compare(run.read(), kept)


@pytest.mark.needs(Feature.GROUPS)
@pytest.mark.quick
def test_group(run):
    """Members join, leave and crash. The others take over the partitions, and miss no record."""
    sent = Sent(run)
    first = run.member()
    sent.wait("the first member has read everything", first)
    second = run.member()
    until("each member has its share", lambda: have_equal_shares(first, second))
    sent.more()
    sent.wait("both together have read everything", first, second)
    second.leave()
    until("the first member has all partitions", lambda: len(first.assigned()) == PARTITIONS)
    third = run.member()
    until("the third member has its share", lambda: have_equal_shares(first, third))
    third.kill()
    sent.more()
    sent.wait("the first member has taken over", first, second)
    first.leave()
    # The group continues at its committed offsets.
    sent.since = len(sent.values)
    sent.more()
    last = run.member()
    sent.wait("a new member has read the rest", last)
    assert sorted(last.values) == sorted(sent.values[sent.since :]), "it read more than the rest"
    last.leave()


@pytest.mark.only("kip-848", "java-kip-848")
def test_pattern(run):
    """The coordinator selects the topics of a member by a pattern, also one that is created later."""
    sent = Sent(run)
    member = Member(run.driver(), run.group, f"^{run.topic}.*", "earliest")
    sent.wait("the member has read everything", member)
    run.topic += "-later"
    later = Sent(run)
    later.wait("the member reads the later topic", member)
    member.leave()


@pytest.mark.needs(Feature.ADMINISTRATION)
@pytest.mark.quick
def test_administration(run):
    """Creates, describes and deletes a topic, and lists groups."""
    segment_bytes = SEGMENT_BYTES if run.has(Feature.SETTINGS) else None
    run.client.create(topic=run.topic, partitions=3)
    assert run.client.describe(topic=run.topic) == [3, segment_bytes]
    if run.has(Feature.GROUPS):
        member = run.member()
        until("the group is listed", lambda: member.assigned() and run.group in run.client.groups())
        member.leave()
    run.client.delete(topic=run.topic)
    run.client.create(topic=run.topic, partitions=2)
    assert run.client.describe(topic=run.topic) == [2, segment_bytes]


@pytest.mark.quick
def test_recreated(run):
    """A topic is deleted and created again. No consumer skips a record of the new one."""
    for is_stopped, is_behind in itertools.product([False, True], repeat=2):
        if is_stopped and not run.has(Feature.GROUPS):
            # Without stored offsets, a consumer cannot continue after a restart.
            continue
        run.topic = f"{run.group}{'-restarted' * is_stopped}{'-behind' * is_behind}"
        sent = Sent(run, 50 if is_behind else 100, partitions=1)
        member = run.member()
        sent.wait("the member has read everything", member)
        if is_stopped:
            member.leave()
        else:
            # So it fetches nothing of what follows.
            member.driver.process.signal(signal.SIGSTOP)
        if is_behind:
            sent.more(50, partitions=1)
        run.recreate()
        sent.since = len(sent.values)
        sent.more(150, partitions=1)
        if is_stopped:
            member = run.member(reset="latest")
        else:
            member.driver.process.signal(signal.SIGCONT)
        sent.wait(f"{run.topic}: the member has all new records", member)
        member.leave()


@pytest.mark.quick
@pytest.mark.kills
def test_failover(run):
    """Each node is killed while the client sends and reads. All records arrive in order, none twice."""
    sent = Sent(run)
    member = run.member()
    sent.wait("the member reads", member)
    with run.cluster.killing_each() as killing:
        while not killing.done():
            sent.more()
            member.poll()
    sent.wait("the member has read everything", member)
    member.leave()
    for partition in range(PARTITIONS):
        found = [value for _, value, _ in run.read(partition)]
        if not run.has(Feature.IDEMPOTENCE):
            # The client sends a batch again if it does not know whether it arrived.
            found = list(dict.fromkeys(found))
        compare(found, sent.of_partition[partition])


@pytest.mark.quick
@pytest.mark.kills
@pytest.mark.only("kcat")
def test_flights(run):
    """kcat sends a stream of lines while each node is killed. It reads back identical and in order."""
    file = next(file for file in FLIGHTS if file.exists())
    lines = gzip.decompress(file.read_bytes()).decode().splitlines()[1:]
    partition = ["kcat", "-b", run.cluster.servers, "-t", run.topic, "-p", "0"]
    # Without -E, a quick rolling restart can end kcat: findings/kcat-rolling-restart.sh.
    settings = ["-E", "-X", "enable.idempotence=true", "-X", "acks=all", "-z", "lz4"]
    kcat, sent = run.sandbox.spawn("kcat", *partition, "-P", *settings, stdin=subprocess.PIPE), []
    places = itertools.cycle(range(0, len(lines), LINES_AT_ONCE))

    def send():
        piece = lines[(place := next(places)) : place + LINES_AT_ONCE]
        print(*piece, sep="\n", file=kcat.stdin, flush=True)
        sent.extend(piece)

    send()
    until("the first record is stored", lambda: run.cluster.attempt("consume", run.topic).stdout)
    with run.cluster.killing_each() as killing:
        # The whole file, and again from its beginning until all nodes were killed.
        while not killing.done() or len(sent) < len(lines):
            send()
            time.sleep(0 if killing.done() else 0.05)
    kcat.stdin.close()
    assert kcat.wait(SECONDS_MAX) == 0, "kcat could not send everything"
    compare(processes.run(*partition, "-C", "-o", "beginning", "-e", "-q").splitlines(), sent)


@pytest.mark.quick
@pytest.mark.only("kcat")
def test_the_driver_reports_each_record(client, new_sandbox, monkeypatch):
    """Regression: the driver dropped a record that it parsed during a poll, so it seemed that the node had skipped it.

    A script stands in for kcat. Its lines are long, so that a poll meets the parser.
    """
    lines = "".join(json.dumps({"payload": number, "padding": [0] * 200_000}) + "\n" for number in range(30))
    with new_sandbox() as sandbox:
        (sandbox.folder / "lines").write_text(lines)
        processes.write_script(sandbox.folder / "kcat", """cat lines; sleep 1; echo '{"payload": "end"}'""")
        monkeypatch.setenv("PATH", str(sandbox.folder), prepend=os.pathsep)
        member = Member(Driver(sandbox, "client", [*client.line(), "no-server"]), "group", "topic", "earliest")
        until("the last record arrives", lambda: "end" in member.poll(), pause_max=0)
        assert member.values == [*range(30), "end"]
