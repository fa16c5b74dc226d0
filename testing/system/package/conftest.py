"""Installs and runs the files of `cargo xtask package`. `cargo xtask package-check` runs it. Needs root.

    check.py PACKAGES [--root DIR] [PART...]

| part    | shows                                                       | needs from Debian              |
|---------|-------------------------------------------------------------|--------------------------------|
| debian  | the package installs into a minimal system, runs and purges | debootstrap, systemd           |
| systemd | a real systemd starts, watches and restarts the node        | debootstrap, systemd-container |
| image   | the image serves a Kafka client through a forwarded port    | buildah, crun                  |

`--root` names a folder that debootstrap has made with `--include=systemd`. Each part works on a copy of it.
"""
import argparse
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "hosts"))

import debian
import image
import systemd
from system import run

PARTS = {"debian": debian.check, "systemd": systemd.check, "image": image.check}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("packages", type=Path)
    parser.add_argument("--root", type=Path)
    parser.add_argument("parts", nargs="*", metavar="PART")
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"there is no part {unknown.pop()}")
    packages = arguments.packages.resolve()
    if not (packages / "SHA256SUMS").exists():
        sys.exit(f"{packages} has no complete set of packages: run `cargo xtask package`")
    run("sha256sum", "--check", "SHA256SUMS", cwd=packages)
    with tempfile.TemporaryDirectory() as scratch:
        root = arguments.root or Path(scratch) / "minimal"
        if not arguments.root:
            subprocess.run(["debootstrap", "--variant=minbase", "--include=systemd", "bookworm", root], check=True)
        for part in arguments.parts or PARTS:
            began = time.monotonic()
            print(f"{part}:", flush=True)
            (Path(scratch) / part).mkdir()
            PARTS[part](packages, root.resolve(), Path(scratch) / part)
            print(f"  passed in {time.monotonic() - began:.0f} s", flush=True)


if __name__ == "__main__":
    main()
