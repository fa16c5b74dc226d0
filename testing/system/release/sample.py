"""Records a release, so that the gate can hold every later build to it.

    cargo xtask release-sample [--programs DIR] [--replace]

Writes three files to tools/testdata/releases/VERSION/:

    sample.tar.gz   `data/` and `archive/` of a cluster of one node
    expected.json   commands with their results, and the names of configuration keys and metrics
    SHA256SUMS      checksums of these two, and of all golden files

1. The script uses as many features as it can, and notes what it writes. The expected results come from these notes, not
   from the cluster. Only the text of one audit record and the name of the scheduled backup come from the cluster.
2. It takes a backup, and restarts the node.
3. It makes more changes, kills the node, and puts the older segments back. So only the raft log has these changes, as
   after a power cut.

The older records are plain, and the newer ones encrypted. The sample has no certificate and no secret: its master keys
are constants. None of its records expires within 100 years.
"""

import argparse
import base64
import collections
import datetime
import gzip
import hashlib
import json
import pathlib
import re
import shutil
import tarfile
import tempfile
import tomllib

from confluent_kafka import TopicPartition

from system.harness.cluster import Cluster
from system.harness.kafka import CODECS, send
from system.harness.processes import ROOT, run, until

CENTURY_MS = 100 * 365 * 86_400_000
SMALL_SEGMENTS = {"segment.bytes": 4096}
PASSWORDS = {"shop": "only-for-the-sample"}
BACKUP = "release"
AUDIT_LOG = "__tidelog_audit"
BUNDLED_PARTITIONS = 6
RETIRED_KEY, MASTER_KEY = (base64.b64encode(bytes([number] * 32)).decode() for number in (1, 2))
# The cluster stores the URL of its archive, so that is the same on every machine.
ARCHIVE = pathlib.Path("/tmp/tidelog-sample/archive")
SAMPLE_BYTES_MAX = 200_000
LEFT_OUT = re.compile(r"data/(reserve|addresses\.json|cache|raft/.*\.reserved)")
"""Files that have no data. A start creates them again."""
ZONES = 'zone = "a"\nzones = ["a", "b"]\n'
# A day between two checkpoints, so that the last changes stay in the raft log.
SETTINGS = {"checkpoint.seconds": 86_400, "maintenance.interval_ms": 200, **tomllib.loads(ZONES)}


def among(*items):
    """A list that has these items in this order, and perhaps others."""
    return {"among": list(items)}


class Writer:
    """Changes the cluster, and notes what it must show afterwards."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.records = {}
        """The records of each (channel, partition) that a reader gets."""
        self.ends = collections.Counter()
        self.settings = {}
        self.cursors = collections.defaultdict(dict)
        self.commits = collections.defaultdict(dict)
        self.acls, self.denials, self.revoked = [], [], []
        self.lasting = []
        """Checks that no later change affects."""

    def create(self, channel, settings, partitions=1):
        options = [f"--set={name}={value}" for name, value in settings.items()]
        self.cluster.create(channel, *options, partitions=partitions)
        self.settings[channel] = settings
        self.records.update({(channel, partition): [] for partition in range(partitions)})

    def delete(self, channel):
        self.cluster.run("channel", "delete", channel)
        del self.settings[channel], self.records[channel, 0]

    def note(self, channel, partition, **record):
        self.records[channel, partition].append({"offset": self.ends[channel, partition], **record})
        self.ends[channel, partition] += 1

    def send(self, channel, count, partition=0, keys=1000):
        first = self.ends[channel, partition]
        lines = [f"k{number % keys},{channel} {partition} {number}" for number in range(first, first + count)]
        options = ["--partition", partition, "--key-column", 1, "--batch-records", 2]
        self.cluster.run("produce", channel, *options, given="\n".join(lines))
        for line in lines:
            self.note(channel, partition, key=line.split(",")[0], value=line)

    def send_on_condition(self, channel, value):
        """Appends `value` at the end of the channel. A second append with the same condition must store nothing."""
        append = ["produce", channel, "--if-end", self.ends[channel, 0]]
        self.cluster.run(*append, given=value)
        self.note(channel, 0, value=value)
        assert "E3124" in self.cluster.attempt(*append, given="in conflict").stderr

    def set_cursor(self, channel, name, offset):
        self.cluster.run("cursor", "set", channel, name, offset)
        self.cursors[channel][name] = offset

    def commit(self, group, channel, offset):
        self.cluster.run("group", "reset", group, "--channel", channel, "--partition", 0, "--to", offset, "--apply")
        self.commits[group][channel] = offset

    def allow(self, principal, operation, resource):
        self.cluster.run("acl", "add", principal, operation, resource)
        self.acls.append({"principal": principal, "operations": [operation], "resource": resource})

    def checks(self):
        """What a cluster with the present state shows."""
        names = [{"name": name} for name in sorted(self.settings)]
        yield ["channel", "list"], [{"channels": names}]
        for (channel, partition), records in self.records.items():
            yield ["consume", channel, "--partition", str(partition)], list(records)
        for channel, settings in self.settings.items():
            ends = [{"high_watermark": self.ends[log]} for log in sorted(self.records) if log[0] == channel]
            values = [{"name": name, "value": str(value), "is_set": True} for name, value in sorted(settings.items())]
            yield ["channel", "describe", channel], [{"partitions": ends, "settings": among(*values)}]
        for channel, cursors in self.cursors.items():
            listed = [{"name": name, "offset": offset} for name, offset in sorted(cursors.items())]
            yield ["cursor", "list", channel], [{"cursors": listed}]
        for group, commits in self.commits.items():
            listed = [{"channel": channel, "committed": offset} for channel, offset in sorted(commits.items())]
            yield ["group", "describe", group], [{"partitions": among(*listed)}]
        yield ["user", "list"], [{"users": sorted(PASSWORDS)}]
        yield ["acl", "list"], [{"acls": list(self.acls), "denials": list(self.denials)}]
        yield ["certs", "revoked"], [{"revoked": list(self.revoked)}]
        yield ["channel", "describe", "logs.*"], [{"settings": among({"name": "retention.records", "value": "5000"})}]
        yield from self.lasting


def write_channels(writer):
    cluster = writer.cluster
    writer.create("orders", {**SMALL_SEGMENTS, "retention.ms": CENTURY_MS, "max.message.bytes": 500_000})
    writer.send("orders", 130)
    cluster.run("channel", "configure", "orders", "--partitions", 2)
    writer.records["orders", 1] = []
    writer.send("orders", 5, partition=1)
    writer.set_cursor("orders", "reader", 70)
    writer.commit("billing", "orders", 90)
    cluster.run("channel", "configure", "logs.*", "--retention-records", 5000)

    writer.create("trimmed", SMALL_SEGMENTS)
    writer.send("trimmed", 90)
    cluster.run("channel", "trim", "trimmed", "--to", 75)
    del writer.records["trimmed", 0][:75]

    # The second channel of a name continues the offsets of the first.
    for name in ["recreated", "deleted"]:
        writer.create(name, {})
        writer.send(name, 4)
        writer.delete(name)
    writer.create("recreated", {"message.timestamp.type": "LogAppendTime"})
    writer.send("recreated", 3)

    writer.create("accounts", {"conditional.append.enable": "true"})
    writer.send_on_condition("accounts", "100")


def write_compacted(writer):
    writer.create("prices", {"cleanup.policy": "compact", "delete.retention.ms": CENTURY_MS, **SMALL_SEGMENTS})
    writer.send("prices", 60, keys=7)
    writer.cluster.run("produce", "prices", "--tombstones", given="k3")
    writer.note("prices", 0, key="k3", value=None)
    # The newest segment is never compacted, so it gets only keys that occur once.
    writer.send("prices", 54)
    writer.cluster.run("channel", "configure", "prices", "--set=min.cleanable.dirty.ratio=0")
    last = {record["key"]: record for record in writer.records["prices", 0]}
    kept = writer.records["prices", 0] = sorted(last.values(), key=lambda record: record["offset"])
    until("compaction", lambda: len(writer.cluster.records("prices")) == len(kept))


def write_tiered(writer, data):
    """Only the archive has the first records of this channel."""
    writer.create("tiered", {**SMALL_SEGMENTS, "local.retention.bytes": 0})
    writer.send("tiered", 100)
    generation = writer.cluster.json("channel", "describe", "tiered")["generation"]
    until("the removal of a segment", lambda: not (data / f"logs/{generation}/0/{0:020}.seg").exists())


def write_as_kafka_clients(writer):
    """One idempotent producer for each codec, and a member of each group protocol. Returns the members."""
    writer.create("kafka", {})
    for codec in CODECS:
        producer, value = writer.cluster.kafka.producer({"compression.type": codec, "linger.ms": 200}), f"{codec} " * 20
        records = [{"timestamp": 1_700_000_000_000 + 1000 * second} for second in range(2)]
        send(producer, records, topic="kafka", value=value, headers={"codec": codec})
        for second in range(2):
            headers, time = [{"key": "codec", "value": codec}], f"2023-11-14T22:13:2{second}Z"
            writer.note("kafka", 0, key=None, value=value, headers=headers, timestamp=time)
    members = []
    for offset, protocol in enumerate(["classic", "consumer"], start=3):
        member = writer.cluster.kafka.consumer(protocol, {"group.protocol": protocol, "group.instance.id": "only"})
        member.subscribe(["kafka"])
        until(f"the assignment of group {protocol}", lambda: member.poll(0.2) is not None and member.assignment())
        member.commit(offsets=[TopicPartition("kafka", 0, offset)], asynchronous=False)
        writer.commits[protocol]["kafka"] = offset
        members.append(member)
    return members


def write_transactions(writer):
    """An aborted transaction between two committed ones."""
    writer.create("payments", {})
    producer = writer.cluster.kafka.producer({"transactional.id": "payer"})
    producer.init_transactions()
    for value in ["first", "aborted", "last"]:
        producer.begin_transaction()
        send(producer, [value], topic="payments")
        writer.note("payments", 0, value=value)
        if value == "aborted":
            producer.abort_transaction()
            writer.records["payments", 0].pop()
        else:
            producer.commit_transaction()
        # The control batch.
        writer.ends["payments", 0] += 1


def write_queue(writer):
    """Two accepted jobs, a dead letter, and a job that is ready."""
    writer.create("jobs", {})
    writer.create("dlq.jobs", {})
    writer.send("jobs", 3)
    writer.cluster.run("work", "jobs", "--until-empty", "--", "sh", "-c", "grep -v k1 || exit 65")
    writer.note("dlq.jobs", 0, key="k1", value="k1,jobs 0 1")
    until("the dead letter", lambda: writer.cluster.records("dlq.jobs"))
    writer.send("jobs", 1)
    writer.lasting += [
        (["group", "describe", "jobs"], [{"type": "share", "partitions": [{"start": 3, "ready": 1}]}]),
        (["group", "dead-letters", "jobs"], [{"dead_letters": [{"offset": 1, "exit_code": 65}]}]),
    ]


def write_mirrored(writer):
    """A paused mirror, whose source is gone."""
    cluster, folder = writer.cluster, writer.cluster.folder / "source"
    folder.mkdir()
    with Cluster(folder, cluster.programs) as source:
        original = Writer(source.start("--groups", 1, nodes=1))
        original.create("mirrored", {})
        original.send("mirrored", 5)
        cluster.mirror("east", source, "mirrored")
        cluster.run("mirror", "pause", "east")
    writer.settings |= original.settings
    writer.records |= original.records
    writer.ends += original.ends
    writer.lasting.append((["channel", "list"], [{"channels": among({"name": "mirrored", "mode": "mirrored"})}]))


def write_encrypted(writer):
    """Gives one log records under two keys, behind its plain ones. Only the second master key stays."""
    cluster = writer.cluster
    old = cluster.json("keys", "enable")["current"]
    writer.send("orders", 4)
    [new] = [key["id"] for key in cluster.json("keys", "status")["keys"] if key["id"] != old]
    cluster.run("keys", "rotate", "--to", new)
    writer.send("orders", 4)
    cluster.run("keys", "retire", old)
    writer.lasting.append((["keys", "status"], [{"current": new}]))


def write_access(writer):
    for user, password in {**PASSWORDS, "gone": "removed-at-once"}.items():
        writer.cluster.add_user(user, password)
    writer.cluster.run("user", "remove", "gone")
    writer.allow("user:shop", "read", "channel:orders*")
    writer.cluster.run("acl", "add", "role:guests", "read", "channel:orders", "--deny", "--from", "10.0.0.0/8")
    denial = {"principal": "role:guests", "operations": ["read"], "resource": "channel:orders", "from": "10.0.0.0/8"}
    writer.denials.append(denial)
    writer.cluster.run("quota", "set", "--user", "shop", "--produce", 1_000_000)
    writer.lasting.append((["quota", "list"], [{"quotas": [{"user": "shop", "producer_byte_rate": 1_000_000}]}]))
    issued = writer.cluster.json("certs", "issue", "--dir", writer.cluster.dir / "tls", "--client", "laptop")
    writer.cluster.run("certs", "revoke", issued["cert"], "--reason", "stolen")
    writer.revoked.append({"id": issued["id"], "note": "client laptop: stolen"})


def write_schedule(cluster):
    """A schedule in the cluster settings, and its first backup. Returns the name of that backup."""
    cluster.run("cluster", "config", "set", "archive.backup_hours=8760", "archive.backup_keep_days=0")
    [backup] = until("the scheduled backup", lambda: cluster.json("backup", "list")["backups"])
    return backup["name"]


def keep_audit_log(cluster):
    """Extends its retention. Returns the record about a deletion, whose time and text only the cluster knows."""
    cluster.run("channel", "configure", AUDIT_LOG, f"--set=retention.ms={CENTURY_MS}")

    def deletions():
        changes = cluster.records(AUDIT_LOG, "--partition", 0)
        return [change for change in changes if "deleted channel `deleted`" in change["value"]]

    record = until("the audit record of a deletion", deletions)[0]
    return {"offset": record["offset"], "value": record["value"]}


def write_cluster_state(writer):
    """Changes what belongs to the cluster, and so is in no restore. Returns the checks."""
    writer.cluster.run("cluster", "zone", "add", "c")
    zones = [{"name": "a", "nodes": [0]}, {"name": "b", "nodes": []}, {"name": "c", "nodes": []}]
    events = among(
        *[{"kind": kind, "actor": "client:client"} for kind in ["channel", "group", "access", "member", "backup"]]
    )
    backups = [{"name": name, "missing_checkpoints": 0} for name in [write_schedule(writer.cluster), BACKUP]]
    audit_record = keep_audit_log(writer.cluster)
    # The first setting is in a checkpoint. `write_to_raft_log_only` changes the second.
    values = {"archive.backup_keep_days": "0", "oidc.user_prefix": "sample."}
    settings = among(*[{"key": key, "value": value, "source": "cluster"} for key, value in values.items()])
    return [
        (["cluster", "zone", "list"], [{"zones": zones}]),
        (["events", "--count", "200"], [{"events": events}]),
        (["backup", "list"], [{"backups": backups}]),
        (["consume", AUDIT_LOG, "--partition", "0"], among(audit_record)),
        (["cluster", "config"], [{"settings": settings}]),
    ]


def write_bundle(writer):
    """Sends a small batch to each partition, until some of these batches have shared a raft entry."""
    cluster = writer.cluster
    writer.create("bundled", {}, partitions=BUNDLED_PARTITIONS)
    producer = cluster.kafka.producer({"linger.ms": 200})

    def entries():
        indexes = re.findall(r"(?m)^tidelog_raft_last_index\{.*\} (\d+)$", cluster.get(0, "/metrics"))
        return sum(map(int, indexes))

    def has_bundled():
        before = entries()
        send(producer, [{"partition": number} for number in range(BUNDLED_PARTITIONS)], topic="bundled", value="small")
        for partition in range(BUNDLED_PARTITIONS):
            writer.note("bundled", partition, value="small")
        return 0 < entries() - before < BUNDLED_PARTITIONS

    until("a bundle", has_bundled)


def write_to_raft_log_only(writer, data, spare):
    """Leaves the node killed, with changes that neither a segment nor a checkpoint has."""
    before = set(data.glob("checkpoints/**/*"))
    shutil.copytree(data / "logs", spare)
    writer.send("orders", 4, partition=1)
    writer.create("late", {})
    writer.send("late", 3)
    writer.set_cursor("orders", "second", 5)
    writer.commit("billing", "orders", 100)
    writer.allow("user:shop", "read", "group:billing")
    writer.send_on_condition("accounts", "-70")
    write_bundle(writer)
    # Not a key of the archive, because its change causes checkpoints.
    writer.cluster.run("cluster", "config", "set", "oidc.user_prefix=sample.")
    writer.cluster.kill(0)
    assert set(data.glob("checkpoints/**/*")) == before, "the node wrote a checkpoint meanwhile; repeat the command"
    shutil.rmtree(data / "logs")
    spare.rename(data / "logs")


def pack(folders, forbidden, path):
    """Writes the tar file, without owners and times. No file may contain one of the `forbidden` texts."""

    def neutral(entry):
        entry.uid = entry.gid = entry.mtime = 0
        entry.uname = entry.gname = ""
        return None if LEFT_OUT.fullmatch(entry.name) else entry

    with tempfile.TemporaryFile() as plain:
        with tarfile.open(fileobj=plain, mode="w", format=tarfile.GNU_FORMAT) as tar:
            for folder in folders:
                tar.add(folder, folder.name, filter=neutral)
        plain.seek(0)
        content = plain.read()
    assert not (found := [text for text in forbidden if text.encode() in content]), f"the sample contains {found}"
    packed = gzip.compress(content, mtime=0)
    assert len(packed) <= SAMPLE_BYTES_MAX, f"the sample has {len(packed)} bytes"
    path.write_bytes(packed)


def write_sample(programs, scratch, path):
    """Returns the checks for the data directory, those for a restore, and the time at which the archive ends."""
    with Cluster(scratch, programs) as cluster:
        archive, data = ARCHIVE, cluster.data(0)
        archive.mkdir(parents=True)
        cluster.callback(shutil.rmtree, archive.parent)
        cluster.dir.mkdir()
        (cluster.dir / "master.keys").write_text(f"{RETIRED_KEY}\n{MASTER_KEY}\n")
        writer = Writer(cluster.start("--groups", 2, "--archive", archive.as_uri(), nodes=1, settings=SETTINGS))
        write_channels(writer)
        write_encrypted(writer)
        write_compacted(writer)
        write_tiered(writer, data)
        write_transactions(writer)
        write_queue(writer)
        write_mirrored(writer)
        members = write_as_kafka_clients(writer)
        write_access(writer)
        of_cluster = write_cluster_state(writer)
        cluster.run("backup", "--name", BACKUP)
        restored = list(writer.checks())
        # The backup has the state of the schedule. In the data directory, a schedule would tie tests to the date.
        cluster.run("cluster", "config", "set", "archive.backup_hours=0")
        cluster.down()
        cluster.up()
        write_to_raft_log_only(writer, data, scratch / "logs")
        lost_at = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=1)
        assert any(archive.glob("**/coverage/0.json")), "the archive has no coverage report"
        pack([data, archive], [str(scratch), str(programs), str(ROOT), "PRIVATE KEY", MASTER_KEY], path)
        # A member cannot leave its group without a node.
        cluster.up()
        for member in members:
            member.close()
    return [*writer.checks(), *of_cluster], restored, f"{lost_at:%Y-%m-%dT%H:%M:%SZ}"


def write_expected(programs, directory, restored, lost_at, path):
    reference = run(programs / "tidelogd", "--print-config-reference")
    facts = {
        "backup": BACKUP,
        "lost_at": lost_at,
        "configuration": ZONES,
        "master_key": MASTER_KEY,
        "passwords": PASSWORDS,
        # The last batch of this channel, which its producer might send again.
        "idempotent": {"channel": "kafka", "end": 2 * len(CODECS)},
        "keys": re.findall(r"(?m)^\| `([a-z_.]+)` \|", reference),
        "metrics": sorted(set(re.findall(r"`(tidelog_\w+)", (ROOT / "docs/reference/metrics.md").read_text()))),
    }
    line = json.JSONEncoder(separators=(",", ":")).encode

    def rows(checks):
        return "[\n" + ",\n".join(line({"command": one, "prints": other}) for one, other in checks) + "]"

    fields = {name: line(value) for name, value in facts.items()}
    fields["both"] = rows(check for check in directory if check in restored)
    fields["directory"] = rows(check for check in directory if check not in restored)
    fields["restored"] = rows(check for check in restored if check not in directory)
    path.write_text("{\n" + ",\n".join(f'"{name}":{text}' for name, text in fields.items()) + "\n}\n")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--programs", required=True, type=lambda path: pathlib.Path(path).resolve())
    parser.add_argument("--replace", action="store_true", help="replace the record of a version that is not released")
    arguments = parser.parse_args()
    version = run(arguments.programs / "tidelogd", "--version").split()[1]
    folder = ROOT / "tools/testdata/releases" / version
    if folder.exists() and not arguments.replace:
        parser.error(f"{version} is recorded already: raise the version, or give --replace if it is not released yet")
    with tempfile.TemporaryDirectory() as scratch:
        scratch = pathlib.Path(scratch)
        files = [scratch / "sample.tar.gz", scratch / "expected.json"]
        write_expected(arguments.programs, *write_sample(arguments.programs, scratch, files[0]), files[1])
        folder.mkdir(parents=True, exist_ok=True)
        files = [pathlib.Path(shutil.copy(file, folder)) for file in files]
    golden = sorted(path for path in ROOT.glob("*/*/testdata/format-*/**/*") if path.is_file())
    assert golden, "no crate has golden files"
    sums = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.relative_to(ROOT)}\n" for path in files + golden]
    (folder / "SHA256SUMS").write_text("".join(sums))
    print(f"{folder.relative_to(ROOT)}: a sample of {files[0].stat().st_size} bytes, and {len(golden)} golden files")


main()
