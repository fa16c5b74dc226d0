#!/usr/bin/env bash
# ext4 and XFS of Linux 7.3: one bad block makes its intact neighbours unreadable.
#
# Guess:  if a program reads a file in blocks of 4 KiB, only the read of the bad block fails.
# Result: that holds with O_DIRECT. Through the page cache, many blocks around it fail too, and a
#         retry fails again:
#           ext4 direct: 1 of 2048 blocks fail
#           ext4 cached: more than 1 of 2048 blocks fail, twice
#           xfs direct: 1 of 2048 blocks fail
#           xfs cached: more than 1 of 2048 blocks fail, twice
#         With the default readahead, they were 32 blocks.
# Reason: probably readahead puts them into one large folio, which is either read completely or not at all.
# Hits:   programs that salvage a file block by block, or that overwrite each block that they cannot read.
#
# Needs root, FUSE, loop devices, python3, e2fsprogs and xfsprogs. Uses the disk of testing/system, which has no part of tidelog.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
uname -r
PYTHONPATH="$(dirname "$0")/../testing" python3 -B - "$folder" <<'PYTHON' | tee "$folder/seen"
import mmap
import os
import sys
from pathlib import Path

from system.disks.volume import Volume
from system.harness.namespaces import namespace
from system.harness.processes import Sandbox

BLOCK, BLOCKS = 4096, 2048


def failed_reads(file):
    failed, buffer = 0, mmap.mmap(-1, BLOCK)
    for number in range(BLOCKS):
        try:
            os.preadv(file, [buffer], number * BLOCK)
        except OSError:
            failed += 1
    return failed


for name in ["ext4", "xfs"]:
    folder = Path(sys.argv[1], name)
    folder.mkdir()
    with Sandbox(folder) as sandbox:
        volume = Volume(sandbox, "disk", name, folder / "mount")
        sandbox.enter_context(namespace("mnt"))
        volume.attach()
        path = volume.path / "file"
        path.write_bytes(os.urandom(BLOCKS * BLOCK))
        volume.damage(path, 1000 * BLOCK)
        direct, cached = os.open(path, os.O_DIRECT), os.open(path, os.O_RDONLY)
        print(f"{name} direct: {failed_reads(direct)} of {BLOCKS} blocks fail")
        os.posix_fadvise(cached, 0, 0, os.POSIX_FADV_DONTNEED)
        fewest = min(failed_reads(cached), failed_reads(cached))
        print(f"({fewest} blocks)", file=sys.stderr)
        print(f"{name} cached: {'more than 1' if fewest > 1 else fewest} of {BLOCKS} blocks fail, twice")
        os.close(direct)
        os.close(cached)
PYTHON
diff - "$folder/seen" <<'EXPECTED'
ext4 direct: 1 of 2048 blocks fail
ext4 cached: more than 1 of 2048 blocks fail, twice
xfs direct: 1 of 2048 blocks fail
xfs cached: more than 1 of 2048 blocks fail, twice
EXPECTED
