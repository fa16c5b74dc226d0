"""Reading over HTTP from three nodes: the examples of the documentation, failover, and `schemathesis`."""

import itertools
import json
import re
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition

from system.harness.processes import ROOT, SECONDS_MAX, attempt, background, run, until

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Most requests name a channel and groups that exist, so that they get past the first check.
FUZZING = """
[[operations]]
include-path-regex = "^/v1/share-groups/"
parameters = { "path.channel" = "fuzzed", "path.group" = "workers", "query.wait_ms" = 1 }
[[operations]]
exclude-path-regex = "^/v1/share-groups/"
parameters = { "path.channel" = "fuzzed", "query.wait_ms" = 1 }
"""


@pytest.fixture(scope="module")
def nodes(new_cluster):
    with new_cluster() as cluster:
        yield cluster.start().settle()


def call(nodes, node, method, path, body=None):
    """Returns the JSON of the answer or of the error."""
    data = None if body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{nodes.admin[node]}/v1/{path}", data, headers, method=method)
    try:
        return json.loads(OPENER.open(request, timeout=SECONDS_MAX).read() or "{}")
    except urllib.error.HTTPError as error:
        return json.loads(error.read())


def append(nodes, channel, partition, value):
    assert "offset" in call(nodes, 0, "POST", f"channels/{channel}/raw?partition={partition}", value)


def records(nodes, node, channel, last_id=""):
    """Yields value and id of each record of a stream."""
    url = f"http://{nodes.admin[node]}/v1/channels/{channel}/events"
    event, deadline = {}, time.monotonic() + SECONDS_MAX
    with OPENER.open(urllib.request.Request(url, headers={"Last-Event-ID": last_id}), timeout=SECONDS_MAX) as stream:
        for line in stream:
            assert time.monotonic() < deadline, "a record is missing"
            name, _, event[name] = line.decode().strip().partition(": ")
            if name == "id" and event["event"] == "record":
                yield int(json.loads(event["data"])["value"]["text"]), event["id"]


def test_examples(nodes):
    page = (ROOT / "docs/applications/http.md").read_text()
    blocks = [block for block in re.findall(r"```sh\n(.*?)```", page, re.S) if "curl" in block]
    script = 'curl() { command curl --silent --show-error --fail --retry 10 "$@"; }\n' + "".join(blocks)
    script = script.replace("127.0.0.1:7403", nodes.admin[1])
    output = run("bash", "-euo", "pipefail", "-c", script, cwd=nodes.folder, env=nodes.variables)
    assert output.count("hello") == 2


def test_kafka_clients_have_the_same_offsets(nodes):
    nodes.create("bills")
    for value in range(3):
        append(nodes, "bills", 0, value)
    commit = {"position": call(nodes, 0, "GET", "channels/bills/records?count=1")["position"]}
    for node in nodes.admin:
        assert call(nodes, node, "PUT", "groups/payers/offsets/bills", commit) == {}
    consumer = nodes.kafka.consumer("payers")
    consumer.subscribe(["bills"])
    assert consumer.poll(SECONDS_MAX).value() == b"1"
    consumer.commit(offsets=[TopicPartition("bills", 0, 2)], asynchronous=False)
    assert call(nodes, 1, "PUT", "groups/payers/offsets/bills", commit)["code"] == "E2134"
    consumer.close()
    for node in nodes.admin:
        assert [
            one["offset"] for one in call(nodes, node, "GET", "channels/bills/records?group=payers")["records"]
        ] == [2]


@pytest.mark.parametrize("replicas", [1, 3])
def test_each_node_waits_for_records_and_jobs(nodes, replicas):
    channel = f"copies-{replicas}"
    queue = f"share-groups/waiting/channels/{channel}"
    nodes.create(channel, "--replicas", replicas)
    assert call(nodes, 0, "PUT", queue) == {}
    for node in nodes.admin:
        page = background(call, nodes, node, "GET", f"channels/{channel}/records?offset={node}&wait_ms=30000")
        taken = background(call, nodes, node, "POST", f"{queue}/take?wait_ms=30000")
        assert call(nodes, node, "POST", f"{queue}/take?wait_ms=1500") == {"jobs": []}
        append(nodes, channel, 0, node)
        (record,), (job,) = page.result(10)["records"], taken.result(10)["jobs"]
        assert record == job["record"]
        assert call(nodes, (node + 1) % 3, "POST", f"{queue}/acknowledge", {"receipts": [job["receipt"]]}) == {}


def test_ids_and_receipts_survive_their_node(nodes):
    queue = "share-groups/surviving/channels/tasks"
    nodes.create("tasks", partitions=3)
    for value in range(12):
        append(nodes, "tasks", value % 3, value)
    assert call(nodes, 0, "PUT", queue) == {}
    (job,) = call(nodes, 0, "POST", f"{queue}/take")["jobs"]
    lost = nodes.leaders("tasks")[job["record"]["partition"]]
    other, before = (lost + 1) % 3, list(itertools.islice(records(nodes, lost, "tasks"), 5))

    nodes.kill(lost)

    after = list(itertools.islice(records(nodes, other, "tasks", before[-1][1]), 7))
    assert sorted(value for value, _ in before + after) == list(range(12))
    receipts = {"receipts": [job["receipt"]]}
    until("the accept", lambda: call(nodes, other, "POST", f"{queue}/acknowledge", receipts) == {})


def test_an_offline_partition_does_not_block_the_commit_of_the_others(cluster):
    """Regression: a commit asked the leader of each partition for its end, also for an unchanged offset."""
    offsets, unread = "groups/readers/offsets/single", "channels/single/records?group=readers"
    cluster.start().settle().create("single", "--replicas", 1, partitions=3)
    for partition in range(3):
        append(cluster, "single", partition, partition)
    assert call(cluster, 0, "PUT", offsets, {"position": call(cluster, 0, "GET", unread)["position"]}) == {}
    lost, other, _ = cluster.leaders("single")
    assert lost != other
    append(cluster, "single", 1, 3)
    page = call(cluster, other, "GET", unread)

    cluster.kill(lost)

    until("the commit", lambda: call(cluster, other, "PUT", offsets, {"position": page["position"]}) == {})
    beyond = {"generation": page["generation"], "offsets": [{"partition": 0, "offset": 2}]}
    assert "code" in call(cluster, other, "PUT", offsets, beyond), "a changed offset needs its leader"
    stored = until("the offsets", lambda: call(cluster, other, "GET", offsets).get("offsets"))
    assert [one["offset"] for one in stored] == [1, 2, 1]


def test_schemathesis_finds_no_server_error(cluster, option):
    cluster.start(nodes=1).create("fuzzed", partitions=2)
    assert call(cluster, 0, "PUT", "share-groups/workers/channels/fuzzed") == {}
    (cluster.folder / "schemathesis.toml").write_text(FUZZING)
    line = [Path(sys.executable).with_name("schemathesis"), "run", f"http://{cluster.admin[0]}/openapi.json"]
    line += ["--checks=not_a_server_error,status_code_conformance,response_schema_conformance", "--no-color"]
    line += ["--phases=coverage,fuzzing", f"--max-examples={option('--rounds', 100)}", f"--seed={option('--seed', 1)}"]
    line += ["--suppress-health-check=all", "--request-timeout=60", "--generation-with-security-parameters=false"]
    # A stream never ends. The others would take the channel or the group away, fill the node, or throttle the test.
    left_out = "follow_records|delete_channel|create_channel|configure_channel|set_quota"
    line += [f"--exclude-operation-id-regex=^({left_out})$"]
    done = attempt(*line, cwd=cluster.folder, env=cluster.variables, timeout=3600)
    print(done.stdout, done.stderr)
    assert done.returncode == 0
