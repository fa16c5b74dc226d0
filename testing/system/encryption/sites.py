"""A cluster whose nodes each have a file of master keys, and the search for plain text in its files."""

import contextlib
import signal

from system.harness.cluster import Cluster
from system.harness.kafka import compare, send
from system.harness.processes import until

# In the records that must be encrypted, and in those from before. No compression finds a repetition within them.
SECRET, PLAIN = "Zq7xK2vW9j", "Hb4mR8tY3c"
# On a busy machine, a late heartbeat must not cause an election.
SETTINGS = {"raft.tick_ms": 100, "maintenance.interval_ms": 300, "checkpoint.seconds": 2}


class Site(Cluster):
    def __init__(self, folder, programs):
        super().__init__(folder, programs)
        # The line of each master key by its id, and the values of each channel.
        self.lines, self.sent, self.store = {}, {}, folder / "store"

    def begin(self, key, nodes=3):
        """Starts nodes with an archive. They have this master key, but do not encrypt yet."""
        self.store.mkdir()
        for node in range(nodes):
            self.write_keys(self.node(node), key)
        # The tests list the channels with plain records, and the audit log would be one of them.
        settings = SETTINGS | {"encryption.key_file": "master.keys", "audit.create": "false"}
        return self.start("--archive", f"file://{self.store}", "--groups", 2, nodes=nodes, settings=settings)

    def new_key(self):
        made = self.json("keys", "generate")
        self.lines[made["id"]] = made["key"]
        return made["id"]

    def write_keys(self, folder, *keys):
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "new").write_text("".join(f"{self.lines[key]}\n" for key in keys))
        (folder / "new").chmod(0o600)
        return (folder / "new").replace(folder / "master.keys")

    def give(self, nodes, *keys):
        """Waits until these running nodes have exactly these master keys."""
        for node in nodes:
            self.write_keys(self.node(node), *keys)
        self.signal(signal.SIGHUP, *nodes)

        def have_them():
            known = self.report("keys", "status").get("keys", [])
            return all({key["id"] for key in known if node in key["loaded_by"]} == set(keys) for node in nodes)

        until("the master keys", have_them)

    def key(self, wanted):
        return next(key for key in self.json("keys", "status")["keys"] if key["id"] == wanted)

    def write(self, channel, count, marker=SECRET):
        sent = self.sent.setdefault(channel, [])
        new = [marked(number, marker) for number in range(len(sent), len(sent) + count)]
        send(self.kafka.producer({"batch.num.messages": 10}), new, topic=channel)
        sent += [record["value"] for record in new]

    def check(self, channel, *options):
        compare(self.values(channel, *options), self.sent[channel])

    def files_with(self, text):
        """Searches data directories, logs and the archive."""
        return [path for path, content in contents(self.folder).items() if text.encode() in (content or b"")]


def marked(number, marker=SECRET):
    value = f"{marker} value {number} ".ljust(200, ".")
    return {"key": f"{marker}-{number % 5}", "value": value, "headers": [(marker, marker)]}


def contents(folder):
    """The bytes of each file, and `None` for each folder."""
    found = {}
    for path in folder.rglob("*"):
        # A running node may remove it.
        with contextlib.suppress(FileNotFoundError):
            found[path] = path.read_bytes() if path.is_file() else None
    return found
