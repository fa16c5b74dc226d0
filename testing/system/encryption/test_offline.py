"""The commands for the files of a stopped node. Only `segment dump` needs a key."""

import base64
import json
import os
import shutil

import pytest


def flip(path, at):
    content = bytearray(path.read_bytes())
    content[at] ^= 1
    path.write_bytes(content)


@pytest.mark.quick
def test_verify_and_repair_need_no_key_and_dump_takes_no_missing_key_for_damage(new_cluster):
    with new_cluster() as cluster:
        right, wrong, copy = (cluster.folder / name for name in ("right.keys", "wrong.keys", "copy"))
        for file in (right, wrong):
            file.touch(0o600)
            file.write_bytes(base64.encodebytes(os.urandom(32)))
        cluster.start_alone(encryption_key_file=right, kafka_listen="127.0.0.1:0", audit_create="false")
        cluster.create("orders")
        cluster.run("produce", "orders", given="plain")
        cluster.run("keys", "enable")
        secret, data = os.urandom(1_000).hex(), cluster.data(0)
        cluster.run("produce", "orders", given=secret)
        cluster.processes[0].stop()

        def dump(*flags):
            done = cluster.attempt("segment", "dump", data, *flags)
            assert bool(done.returncode) == bool(done.stderr), done
            return [json.loads(line)["value"] for line in done.stdout.splitlines()], done.stderr

        for flags in ((), ("--key-file", wrong)):
            values, error = dump(*flags)
            assert values == ["plain"] and "from offset 1: E1901" in error and "E3225" not in error, error

        cluster.run("segment", "verify", data)
        shutil.copytree(data, copy)
        segment = max(data.rglob("*.seg"), key=lambda path: path.name)
        flip(segment, 500)
        assert "E3225" in cluster.attempt("segment", "verify", data).stderr
        cluster.run("segment", "repair", "--apply", data, "--from", copy)
        assert dump("--key-command", f"cat {right}") == (["plain", secret], "")

        [key] = segment.parent.parent.glob("*.key")
        flip(key, 40)
        done = cluster.attempt("segment", "verify", data)
        assert done.returncode and key.name in done.stdout, done
        assert "E1902" in dump("--key-file", right)[1]
