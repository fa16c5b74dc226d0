"""The pages of the console, on three nodes under load. The command line verifies each change."""

import base64
import itertools
import json
import math
import re
import subprocess
import time

import pytest

from system.harness.processes import until
from system.schemas.registries import StandIn

# An open page must show what has happened within this time.
SHOWN_MS = 5_000
PARCEL = {
    "type": "record",
    "name": "Parcel",
    "fields": [{"name": "grams", "type": "int"}, {"name": "note", "type": "string"}],
}
HOSTILE = '</pre><img src="//evil.example/x" onerror="alert(1)"><script>alert(2)</script>\u202egpj.exe\x1b[31m'


@pytest.fixture(scope="module")
def cluster(new_cluster):
    with new_cluster() as cluster:
        (archive := cluster.folder / "archive").mkdir()
        registry = cluster.own(StandIn())
        registry.answers["/schemas/ids/77"] = {"schema": json.dumps(PARCEL)}
        cluster.start("--name", "prod-eu", "--archive", archive.as_uri(), "--schema-registry", registry.url)
        cluster.create("orders", "--retention-age", "7d", partitions=3)
        cluster.run("channel", "create", "audit", "payments")
        cluster.run("produce", "audit", given="".join(f"entry {number}\n" for number in range(120)))
        for group, channel in [("billing", "orders"), ("archiver", "audit"), (HOSTILE, "audit")]:
            cluster.run("group", "reset", group, "--channel", channel, "--to", "earliest", "--apply")
        cluster.run("backup", "--name", "monday")
        yield cluster


@pytest.fixture(scope="module", autouse=True)
def load(cluster):
    """Writes and reads orders at a rate that goes up and down, so that the plots have something to show."""
    producer = cluster.spawn("producer", *cluster.line("produce", "orders"), stdin=subprocess.PIPE)
    consumer = cluster.spawn("consumer", *cluster.line("consume", "orders", "--follow", "--partition", 0))
    orders = (
        {"order": one, "customer": f"c-{one * 37 % 500}", "cents": one * 7919 % 20_000} for one in itertools.count(1)
    )

    def write():
        count = round(60 + 25 * math.sin(time.time() / 20) + 15 * math.sin(time.time() / 7))
        lines = (json.dumps(order, separators=(",", ":")) for order in itertools.islice(orders, count))
        print(*lines, sep="\n", file=producer.stdin, flush=True)

    return [cluster.loop(write, 0.25), producer, consumer]


def within_shown_time():
    """A function that returns the milliseconds that are left of `SHOWN_MS`."""
    start = time.monotonic()
    return lambda: max(1, SHOWN_MS - (time.monotonic() - start) * 1_000)


def test_channels(cluster, page):
    def described():
        return cluster.json("channel", "describe", "invoices")

    page.visit("/console/channels", "channels")
    page.link("Create a channel")
    page.enter({"Name": "in voices", "Partitions": "2", "Settings": "segment.ms=10m"})
    page.press("Create the channel")
    page.main.get_by_role("alert").wait_for()
    page.inspect("create-channel")
    page.enter({"Name": "invoices"})
    page.press("Create the channel", "The channel is created.")
    assert len(described()["partitions"]) == 2 and "600000" in str(described())

    page.link("Configure")
    assert page.main.get_by_role("textbox").nth(1).input_value() == "10 minutes", "the changed setting is first"
    page.enter({"retention.ms": "86400123", "segment.ms": "", "retention.bytes": "2 GB", "Partitions": "3"})
    page.press("Review the changes", "a whole number of TiB")
    page.enter({"retention.bytes": "2048MiB"})
    page.inspect("configure-channel")
    page.press("Review the changes", "A lower limit takes effect at once.")
    page.inspect("review")
    page.shows("2 GiB")
    assert "86400123" not in str(described())
    page.press("Apply the changes", "The channel is changed. Cluster: prod-eu")
    assert len(described()["partitions"]) == 3 and "86400123" in str(described()) and "600000" not in str(described())

    page.link("Delete")
    page.enter({"Type the name of the channel": "invoices"})
    page.shows("Readers: ")
    page.inspect("delete-channel")
    page.press("Delete the channel", "The channel is deleted.")
    assert "invoices" not in cluster.run("channel", "list")

    page.link("orders")
    page.locator("#partitions").get_by_text("equal", exact=True).nth(2).wait_for()


def test_readers_and_connections(cluster, page):
    cluster.run("cursor", "set", "orders", "nightly-export", 0)
    kcat = cluster.spawn("kcat", "kcat", "-b", cluster.servers, "-C", "-t", "orders", "-X", f"client.id={HOSTILE}")
    page.goto("/console/channel?name=orders")
    for row in [r"billing consumer group 0 \d", r"nightly-export cursor - \d", "anonymous kafka .*onerror", " native "]:
        page.get_by_role("row", name=re.compile(row)).first.wait_for()
    page.locator("#settings tbody tr").first.get_by_text("7 days").wait_for()
    page.inspect("channel")

    page.visit("/console/connections", "connections")
    for software in ["librdkafka", "tidelog 0.", "Chrome"]:
        page.shows(software)
    assert page.locator("main img, main script").count() == 0
    page.enter({"Principal, address, client": "RDKAFKA"})
    page.press("Filter", "onerror")
    kcat.close()
    page.shows("Nothing matches the filter.")


def test_records(cluster, page):
    page.goto("/console/produce?name=payments")
    page.enter({"Key": HOSTILE, "Value": f"first line\n{HOSTILE}", "Headers": f"trace={HOSTILE}"})
    page.inspect("produce")
    page.press("Append the record", "The record is appended.")
    [record] = cluster.records("payments")
    assert (record["key"], record["value"]) == (HOSTILE, f"first line\n{HOSTILE}") and "trace" in str(record["headers"])
    page.inspect("record")
    page.link("As bytes")
    page.shows("66 69 72 73 74")
    page.inspect("record-bytes")

    page.goto("/console/records?name=payments")
    page.link("Live tail")
    page.is_live()
    page.enter({"Key or value contains": "half a word"})
    cluster.run("produce", "payments", given=f"tailed {HOSTILE}\n")
    page.shows("tailed </pre><img", SHOWN_MS)
    assert page.locator("main img, main script").count() == 0
    assert "\u202e" not in page.main.text_content()
    assert page.locator(":focus").input_value() == "half a word"
    page.inspect("tail")

    page.goto("/console/records?name=audit")
    page.enter({"Key or value contains": "entry 11"})
    page.press("Show", "Searched 120 offsets")
    assert page.locator(".records > li").count() == 11
    for start, first in [("70", "entry 70"), ("1h", "entry 0"), ("", "entry 119")]:
        page.goto(f"/console/records?name=audit&from={start}")
        assert page.locator(".records pre").first.text_content() == first
    page.visit("/console/records?name=orders&format=json&search=c-37%22", "records")


def test_search(cluster, page):
    cluster.create("parcels", partitions=24)
    lines = "".join(f"parcel-{number},sent\n" for number in range(120))
    cluster.run("produce", "parcels", "--key-column", 1, "--header", "region=eu", given=lines)
    page.goto("/console/records?name=parcels")
    page.enter({"Key is": "parcel-11", "Header": "region=eu"})
    page.press("Show", "Searched 120 offsets")
    assert page.locator(".records > li").count() == 1
    page.inspect("search-key")
    page.enter({"Until": "1h"})
    page.press("Show", "No record matches.")
    page.goto("/console/records?name=parcels&search=sent&from=1h")
    page.link("Continue the search")
    # A page also ends after 2 s, so a busy machine has searched fewer.
    page.shows(re.compile(r"Searched (5[1-9]|[6-9]\d|100) offsets. \d+ offsets left"))
    page.inspect("search-progress")
    cluster.delete("parcels")


def test_records_with_a_schema(cluster, page):
    def line(schema, grams, note):
        """Avro writes a number below 64 as one byte with twice its value."""
        value = bytes([0, 0, 0, 0, schema, 2 * grams, 2 * len(note)]) + note.encode()
        return json.dumps({"value_base64": base64.b64encode(value).decode()}) + "\n"

    cluster.create("scans")
    lines = line(77, 42, "<img src=x onerror=alert(1)>") + line(77, 17, "fragile") + line(78, 1, "unknown schema")
    cluster.run("produce", "scans", "--format", "json", given=lines)
    page.visit("/console/records?name=scans", "records-schema")
    for text in ["Avro Parcel", "onerror", "E1701", "00 00 00 00 4e"]:
        page.shows(text)
    assert page.locator("main img").count() == 0
    page.enter({"Key or value contains": '"grams":42'})
    page.press("Show", "Searched 2 offsets. 1 offset could not be searched.")
    assert page.locator(".records > li").count() == 1
    page.inspect("search-schema")
    page.locator(".records > li a").first.click()
    page.link("As JSON")
    page.shows('"grams": 42')
    page.inspect("record-schema")


def test_groups(cluster, page):
    page.goto("/console/groups")
    page.shows("archiver")
    page.inspect("groups")
    page.link("archiver")
    page.link("Reset offsets")
    page.enter({"Continue at": "100"})
    page.press("Preview", "skips 100")
    page.inspect("reset-group")
    assert cluster.json("group", "describe", "archiver")["partitions"][0]["committed"] == 0
    page.press("Set these offsets", "The offsets are set.")
    assert cluster.json("group", "describe", "archiver")["partitions"][0]["committed"] == 100
    page.link("Delete")
    page.inspect("delete-group")
    page.press("Delete the consumer group", "The consumer group is deleted.")
    assert "archiver" not in cluster.run("group", "list")
    page.visit("/console/group?name=billing", "group")


def test_share_groups_and_dead_letters(cluster, page):
    def work(count, script):
        cluster.run("work", "images", "--group", "resize", "--max", count, "--", "sh", "-c", script, HOSTILE)

    def shows_row(ready, dead):
        page.get_by_role("row", name=re.compile(f"^resize images {ready} 0 0 0 0 .* not stuck {dead}$")).wait_for()

    cluster.create("images", partitions=2)
    cluster.run("produce", "images", given="".join(f"{number}.png\n" for number in range(40)))
    work(2, "exit 0")
    page.goto("/console/groups")
    shows_row(38, 0)
    page.link("resize")
    cluster.run("group", "configure", "resize", "--set", "errors.deadletterqueue.topic.name=broken-images")
    work(1, "exit 65")
    page.shows("dead letters not written")
    page.has_level("healthy")
    page.inspect("share-group")
    page.visit("/console/groups", "share-groups")
    cluster.create("broken-images")
    shows_row(37, 1)

    work(3, 'echo "$0" >&2; exit 65')
    shows_row(34, 4)
    page.link("resize")
    page.shows("onerror")
    page.inspect("dead-letters")
    for verb, left, message in [("Retry", 3, "back in their queues"), ("Discard", 2, "are discarded")]:
        page.link(re.compile(rf"^{verb} images\/"))
        page.inspect(f"{verb.lower()}-dead-letters")
        page.press(f"{verb} the dead letter", message)
        assert cluster.json("group", "describe", "resize")["dead_letters"] == left
    page.link("Retry all")
    page.press("Retry all dead letters", "The share group has no dead letters.")
    group = cluster.json("group", "describe", "resize")
    assert (group["waiting"], group["discarded"]) == (3, 1)


def test_a_share_group_with_a_filter(cluster, page):
    cluster.create("edits")
    cluster.run(
        "group", "configure", "cropper", "--set", "share.filter=type=crop", "--set", "share.release.backoff.ms=2m"
    )
    for kind, jobs in [("blur", "1\n2\n3\n"), ("crop", "4\n")]:
        cluster.run("produce", "edits", "--header", f"type={kind}", given=jobs)
    cluster.run("work", "edits", "--group", "cropper", "--max", 1, "--", "true")
    page.goto("/console/channel?name=edits")
    page.get_by_role("row", name="cropper share group 0 0").get_by_role("link").click()
    page.locator("#channels").get_by_role("row", name=re.compile("^edits 0 .* 3$")).wait_for()
    for text in ["Skipped", "type=crop", "2 minutes"]:
        page.shows(text)
    page.inspect("share-group-filter")


def test_keyboard(cluster, page):
    page.goto("/console/channels")
    page.is_live()
    page.keyboard.press("Tab")
    assert page.locator(":focus").text_content() == "Skip to the content"
    page.keyboard.press("Enter")
    page.keyboard.press("Tab")
    assert page.locator(":focus").text_content() == "Create a channel"
    page.get_by_role("link", name="orders").focus()
    cluster.create("alerts")
    page.shows("alerts")
    assert page.locator(":focus").text_content() == "orders", "an update has moved the focus"


def test_without_scripts(cluster, new_tab):
    page = new_tab(1, java_script_enabled=False)
    page.goto("/console/create-channel")
    page.enter({"Name": "plain"})
    page.press("Create the channel", "The channel is created.")
    assert page.locator("#indicator").text_content().startswith("As of")
    assert "plain" in cluster.run("channel", "list")


def test_other_pages(cluster, page):
    cluster.create("receipts")
    page.visit("/console/backups", "backups")
    page.shows("monday")
    page.visit("/console/events", "events")
    page.shows("receipts")
    page.visit("/console/channel?name=gone", "error", 404)
    page.goto("/")
    page.has_level("healthy")
    page.locator(".plot polyline[stroke='#000001']").nth(3).wait_for(state="attached")
    page.shows("Partitions led")
    page.inspect("overview")


def test_open_pages_show_a_killed_and_a_replaced_node(cluster, new_tab):
    [victim] = [group["leader"] for group in cluster.report("health")["groups"] if group["group"] == 0]
    doomed, overview, repairs = (new_tab((victim + step) % 3) for step in range(3))
    for page, address in [(overview, "/"), (repairs, "/console/repairs"), (doomed, "/")]:
        page.goto(address)
        page.has_level("healthy")
    row, left = overview.get_by_role("row").filter(has_text=cluster.admin[victim]), within_shown_time()
    cluster.kill(victim)
    row.get_by_text("down", exact=True).wait_for(timeout=left())
    doomed.locator("#stale").get_by_text("Not live").wait_for(timeout=left())
    print(f"the open page showed the dead leader after {SHOWN_MS - left():.0f} ms")
    assert doomed.title().startswith("not live")
    doomed.inspect("stale")

    overview.has_level("degraded")
    overview.get_by_text("Evidence").first.click()
    row.filter(has_not_text=row.text_content()).wait_for()
    assert overview.locator("details[open]").count() == 1, "an update has closed the evidence"
    overview.reload()
    overview.inspect("overview-degraded")
    repairs.inspect("repairs-degraded")
    other = new_tab((victim + 1) % 3)
    other.goto("/console/connections")
    other.shows(f"No answer from node {victim}.")
    other.goto("/console/channel?name=orders")
    other.shows(f"because node {victim} has not answered")
    other.save("channel-degraded-light")

    cluster.run("cluster", "replace-node", "--dir", cluster.dir, victim)
    left = within_shown_time()
    row.get_by_text("up", exact=True).wait_for(timeout=left())
    overview.has_level("healthy", left())
    repairs.locator("#events").get_by_role("cell", name="repair", exact=True).first.wait_for(timeout=left())
    print(f"the open pages showed the replaced node after {SHOWN_MS - left():.0f} ms")
    doomed.has_level("healthy")
    repairs.inspect("repairs")


def test_loss(cluster, new_tab, load):
    def losses():
        return sum(finding["loss"] is not None for finding in cluster.report("health")["findings"])

    for part in load:
        part.close()
    cluster.create("scratch", "--replicas", 1)
    cluster.run("produce", "scratch", given="the only copy\n")
    [holder] = cluster.leaders("scratch")
    page = new_tab((holder + 1) % 3)
    page.goto("/")
    cluster.run("cluster", "replace-node", "--force", "--dir", cluster.dir, holder)
    page.has_level("data lost")
    page.shows("Acknowledge this loss")
    page.inspect("overview-lost")
    page.get_by_role("button", name="Copy").first.click()
    assert page.evaluate("navigator.clipboard.readText()").startswith("tidelog ")
    before = losses()
    page.link("Acknowledge this loss")
    page.inspect("acknowledge")
    page.press("Acknowledge the loss", "The loss is acknowledged.")
    # Each node keeps its verdict for a second.
    until("the end of the loss", lambda: losses() != before, SHOWN_MS / 1_000)


def test_no_majority(cluster, page):
    cluster.up()
    page.goto("/")
    page.is_live()
    cluster.kill(1, 2)
    page.locator("#nodes").get_by_text("down", exact=True).nth(1).wait_for(timeout=SHOWN_MS)
    page.shows("cannot confirm")
    page.visit("/", "overview-no-majority")
    page.visit("/console/channels", "channels-no-majority")
