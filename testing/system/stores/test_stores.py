"""Runs the life of an archive against real object stores, and prints a table of the results.

TIDELOG is the command line program, with `tidelogd` beside it. FOLDER gets the installed servers, and a folder for
each run with the logs of the server and the nodes. The names select stores; the default is all of them.
"""

import argparse
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import time
import traceback

from servers import BUCKET, Azurite, SeaweedFS, until

# The server of each store, and whether it uses TLS.
STORES = {"azure": (Azurite, False), "azure-tls": (Azurite, True), "s3": (SeaweedFS, False), "s3-tls": (SeaweedFS, True)}
# Variables of the caller that could lead to another store.
FOREIGN = ("AWS_", "AZURE_", "TIDELOG_", "HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY")


def records(count, size):
    """Lines that cannot be compressed to less than half."""
    return "".join(random.randbytes(size // 2).hex() + "\n" for _ in range(count))


class Run:
    """One store, and the clusters that use it. They have one node each."""

    def __init__(self, tidelog, server, port):
        self.tidelog, self.server, self.port = tidelog, server, port
        self.url = f"{server.SCHEME}://{BUCKET}/prod/archive"
        own = {name: value for name, value in os.environ.items() if not name.upper().startswith(FOREIGN)}
        # A relative path, although the nodes run in other directories.
        self.variables = own | server.variables() | ({"SSL_CERT_FILE": "ca.pem"} if server.has_tls else {})
        self.cluster = "old"
        self.written = {"orders": "", "tiered": "", "logs": ""}

    def attempt(self, *arguments, input="", variables=None):
        variables = self.variables | {"TIDELOG_PROFILE": f"{self.cluster}/client.toml"} | (variables or {})
        options = {"cwd": self.server.folder, "env": variables, "input": input, "timeout": 300}
        return subprocess.run([self.tidelog, *map(str, arguments)], capture_output=True, text=True, **options)

    def do(self, *arguments, input=""):
        done = self.attempt(*arguments, input=input)
        assert done.returncode == 0, f"tidelog {arguments}: {done.stdout[-2000:]}{done.stderr}"
        return done.stdout

    def up(self):
        return ["up", "--dir", self.cluster, "--nodes", 1, "--groups", 1, "--base-port", self.port]

    def produce(self, channel, lines):
        self.do("produce", channel, input=lines)
        self.written[channel] += lines

    def read(self, channel):
        return self.do("consume", channel, "--until-end")

    def log(self):
        return (self.server.folder / "old/node-0/log").read_text()

    def refuse(self):
        """No cluster is created with a store that cannot work."""
        cases = [("E1601", self.url, {self.server.SECRET_VARIABLE: "d3Jvbmc="})]
        cases += [(self.server.NO_BUCKET_ERROR, self.url.replace(BUCKET, "other"), {})]
        if self.server.has_tls:
            # That file has the certificate of the server, but not its authority.
            cases += [("E1608", self.url, {"SSL_CERT_FILE": "server.pem"})]
            cases += [("E1606", self.url, {"SSL_CERT_FILE": "missing.pem", "SSL_CERT_DIR": "missing"})]
        for code, url, variables in cases:
            refused = self.attempt(*self.up(), "--archive", url, variables=variables)
            print(refused.stderr, end="", file=sys.stderr)
            assert refused.returncode == 1 and "E3310" in refused.stderr and code in refused.stderr, f"no error {code}"
            assert self.server.secret not in refused.stderr
            assert not (self.server.folder / self.cluster).exists() and not self.server.names()

    def back_up(self):
        self.do(*self.up(), "--archive", self.url)
        self.do("channel", "create", "orders")
        self.do("channel", "create", "logs", "--segment-bytes", "64KiB")
        self.do("channel", "create", "tiered", "--segment-bytes", "64KiB")
        # A segment with several pieces.
        self.produce("orders", records(180, 100_000))
        for _ in range(8):
            self.produce("logs", records(60, 1000))
            self.produce("tiered", records(60, 1000))
        self.do("backup", "--keep", "1s")
        assert not any("probes/" in name for name in self.server.names())

    def remove(self):
        """Retention deletes objects, and archiving goes on. Each removal deletes one object twice."""
        manifests = lambda: {name for name in self.server.names() if "/logs/" in name}
        before = manifests()
        self.do("channel", "configure", "logs", "--retention-bytes", "128KiB")
        self.do("channel", "configure", "tiered", "--local-retention-bytes", "128KiB")
        until("retention removes segments from the store", lambda: len(before - manifests()) >= 2)
        self.produce("orders", records(10, 100))
        self.do("backup")
        until("only the store has old records", lambda: "the archive has them" in self.log())
        assert self.read("tiered") == self.written["tiered"]
        assert "E1605" not in self.log(), "the node reports an outage"

    def outage(self):
        """The node restarts and accepts records while the store is down, and while it hangs."""
        self.server.relay.close()
        self.do("restart-node", "--dir", self.cluster, "--node", 0, "--kill", "--force")
        self.produce("orders", records(10, 100))
        self.server.process.send_signal(signal.SIGSTOP)
        self.server.relay.open()
        self.do("down", "--dir", self.cluster)
        self.do(*self.up(), "--archive", self.url)
        self.produce("orders", records(10, 100))
        self.server.process.send_signal(signal.SIGCONT)
        self.do("backup")

    def restore(self):
        self.written["logs"] = self.read("logs")
        self.do("down", "--dir", self.cluster)
        self.cluster = "new"
        self.do(*self.up())
        self.do("restore", "--from", self.url)
        for channel, lines in self.written.items():
            assert lines and self.read(channel) == lines, f"channel {channel} has other records"

    def stop(self):
        for cluster in "old", "new":
            self.attempt("down", "--dir", cluster, "--force", "--wait-seconds", 0)


STEPS = [Run.refuse, Run.back_up, Run.remove, Run.outage, Run.restore]


def test(arguments, name):
    """Returns the seconds of each step that passed."""
    kind, has_tls = STORES[name]
    program, folder = kind.install(arguments.folder), arguments.folder / "runs" / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    seconds = []
    with kind(program, folder, arguments.base_port, has_tls) as server:
        run = Run(arguments.tidelog, server, arguments.base_port + 10)
        try:
            for step in STEPS:
                began = time.monotonic()
                step(run)
                seconds.append(time.monotonic() - began)
        except (AssertionError, subprocess.TimeoutExpired):
            print(f"{name} failed; the logs are in {folder}\n{traceback.format_exc()}", file=sys.stderr)
        finally:
            run.stop()
    return seconds


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for path in "tidelog", "folder":
        parser.add_argument(path, metavar=path.upper(), type=lambda text: pathlib.Path(text).absolute())
    parser.add_argument("names", metavar="NAME", nargs="*", help=", ".join(STORES))
    parser.add_argument("--base-port", type=int, default=9700, help="the first of 20 ports")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.names) - set(STORES):
        parser.error(f"no such store: {', '.join(unknown)}")
    results = {name: test(arguments, name) for name in arguments.names or STORES}
    print(f"{'store':10}", *(f"{step.__name__.replace('_', ' '):>8}" for step in STEPS))
    for name, seconds in results.items():
        cells = [*(f"{passed:.1f} s" for passed in seconds), "FAILED"][: len(STEPS)]
        print(f"{name:10}", *(f"{cell:>8}" for cell in cells))
    sys.exit(any(len(seconds) < len(STEPS) for seconds in results.values()))


if __name__ == "__main__":
    main()
