"""Builds the image from the tar file, and runs it in a network namespace.

It needs no registry: the base has only the C libraries of the minimal system. A second namespace is the developer's
machine. There, client.py forwards a port on 127.0.0.1 to the container, as a container engine does.
"""
import json
import shutil
import sys
from pathlib import Path

from namespaces import Network
from system import attempt, run, running, shown, until

CONTAINER, HOST = 1, 2


def check(packages, minimal, scratch):
    buildah = ["buildah", "--root", scratch / "storage", "--runroot", scratch / "run", "--storage-driver", "vfs"]
    build(buildah, packages, minimal, scratch)
    config = json.loads(run(*buildah, "inspect", "--type", "image", "tidelog"))["OCIv1"]["config"]
    container = run(*buildah, "from", "--pull-never", "--quiet", "tidelog")
    volume = scratch / "volume"
    # An engine fills a new volume from the image.
    run("cp", "--archive", Path(run(*buildah, "mount", container)) / "var/lib/tidelog", volume)
    with Network("image", 2) as network:
        def inside(variables, command):
            return ["nsenter", f"--net=/run/netns/{network.namespace(CONTAINER)}", *buildah, "run", "--isolation=chroot",
                    "--volume", f"{volume}:/var/lib/tidelog", *(f"--env={variable}" for variable in variables),
                    container, "--", *command]

        refused = attempt(*inside([], config["Entrypoint"]))
        assert refused.returncode == 2 and "E2206" in refused.stdout and not any(volume.iterdir()), refused.stdout
        shown("refuses plaintext without TIDELOG_DEVELOPMENT")
        for count, (port, more) in enumerate([(9092, []), (19092, ["TIDELOG_KAFKA_ADVERTISE=127.0.0.1:19092"])], 1):
            log = scratch / f"{port}.log"
            with running(inside(["TIDELOG_DEVELOPMENT=true", *more], config["Entrypoint"]), log):
                until("the start", lambda: "tidelogd runs" in log.read_text())
                client = [sys.executable, Path(__file__).with_name("client.py"), port, network.address(CONTAINER), count]
                run(*network.command(HOST, client))
                assert "orders" in run(*inside([], ["tidelog", "channel", "list"]))
                stop(network)
            assert "E2290" in log.read_text()
            shown(f"serves a Kafka client through 127.0.0.1:{port}, and keeps its records in the volume")
    assert {path.stat().st_uid for path in [volume, *volume.rglob("*")]} == {65532}
    shown(f"runs as {config['User']}, without a shell in the image")


def build(buildah, packages, minimal, scratch):
    [archive] = packages.glob("*.tar.gz")
    context = scratch / "context"
    context.mkdir()
    run("tar", "--extract", "--strip-components=1", "--file", archive, "--directory", context)
    base = run(*buildah, "from", "scratch")
    files = Path(run(*buildah, "mount", base))
    for library in (word for word in run("ldd", context / "bin/tidelogd").split() if word.startswith("/")):
        (files / library[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(minimal / run("chroot", minimal, "realpath", library)[1:], files / library[1:])
    run(*buildah, "config", "--env", "PATH=/usr/bin", base)
    run(*buildah, "commit", "--rm", base, "base")
    run(*buildah, "build", "--pull-never", "--build-arg", "BASE=localhost/base", "--tag", "tidelog", context)
    shown("builds from the tar file")


def stop(network):
    """Sends SIGTERM to the node itself, and waits for its end."""
    def nodes():
        processes = run("ip", "netns", "pids", network.namespace(CONTAINER)).split()
        return [process for process in processes if attempt("cat", f"/proc/{process}/comm").stdout == "tidelogd\n"]

    run("sh", "-c", f"kill {' '.join(nodes())}")
    until("the stop", lambda: not nodes())
