"""A real file system on a loop device, whose disk is `device.py`. Needs root.

Nothing here can harm another disk: `mkfs` gets a regular file, and no command names a device. The mounts are in the
mount namespace of the test, and the kernel frees a loop device with its mount.
"""

import collections
import contextlib
import errno
import json
import os
import subprocess
import sys
from pathlib import Path

from system.disks.device import BLOCK
from system.harness.namespaces import LIBC
from system.harness.processes import MIB, attempt, output_of, run, until

SIZE_BYTES = 2_048 * MIB
# The type, the command that makes it, and the options of its mount. Otherwise all have their defaults.
FILE_SYSTEMS = {
    # Nodes do not run as root, so they cannot use reserved blocks. Those of this test could.
    "ext4": ("ext4", "mkfs.ext4 -q -m 0", "loop"),
    "xfs": ("xfs", "mkfs.xfs -q", "loop"),
    "btrfs": ("btrfs", "mkfs.btrfs -q", "loop"),
    "btrfs_zstd": ("btrfs", "mkfs.btrfs -q", "loop,compress=zstd"),
}


class Volume:
    """Create it outside of the mount namespace of the test, and call `attach` inside.

    The last process of a namespace unmounts its file systems. If that were the disk, it would wait for itself.
    """

    def __init__(self, sandbox, name, file_system, path):
        self.sandbox, self.path, self.image = sandbox, path, sandbox.folder / f"{name}.image"
        self.type, mkfs, self.options = FILE_SYSTEMS[file_system]
        self.filler = path / "file of another program"
        with open(self.image, "x") as file:
            file.truncate(SIZE_BYTES)
        run(*mkfs.split(), self.image)
        self.fuse = os.open("/dev/fuse", os.O_RDWR)
        line = [sys.executable, "-B", Path(__file__).with_name("device.py"), self.fuse, self.image]
        self.device = sandbox.spawn(name, *line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=[self.fuse])

    def attach(self):
        options = f"fd={self.fuse},rootmode=100600,user_id=0,group_id=0"
        failed = LIBC.mount(b"disk", bytes(self.image), b"fuse", 0, options.encode())
        os.close(self.fuse)
        assert not failed, "cannot mount a FUSE file system"
        self.sandbox.callback(attempt, "umount", "--lazy", self.image)
        self.tell("count")
        self.path.mkdir(parents=True)
        self.mount()
        self.sandbox.callback(attempt, "umount", self.path)
        self.path.chmod(0o700)

    def tell(self, *command):
        """Calls a method of `Device`. Returns its counters."""
        print(json.dumps(command), file=self.device.stdin, flush=True)
        answer = self.device.stdout.readline()
        assert answer, f"the disk has ended: {self.device.output()}"
        return collections.Counter(json.loads(answer))

    def count(self, counter):
        return self.tell("count")[counter]

    def mount(self):
        done = attempt("mount", "-t", self.type, "-o", self.options, self.image, self.path)
        assert "unknown filesystem type" not in done.stderr, f"this check needs a kernel with {self.type}"
        output_of(done)

    def remount(self):
        """Empties the page cache and heals the disk, as a reboot does. The file system replays its journal."""
        run("umount", self.path)
        until("a free loop device", lambda: not run("losetup", "--associated", self.image))
        self.tell("heal")
        self.mount()

    def is_writable(self):
        try:
            with open(self.path / "probe", "wb", buffering=0) as file:
                file.write(b"probe")
                os.fsync(file.fileno())
        except OSError:
            return False
        return True

    def damage(self, file, offset):
        """Makes the block at this offset of the file unreadable, and shows that. Returns the failed reads so far."""
        with open(file, "rb", buffering=0) as opened:
            os.fsync(opened.fileno())
            self.tell("damage", os.pread(opened.fileno(), BLOCK, offset - offset % BLOCK).hex())
        assert not is_readable(file), f"{file} is still readable"
        return self.count("failed_reads")

    def fill(self, free_bytes=0):
        """Another program takes all other free space."""
        with open(self.filler, "ab", buffering=0) as file:
            step = SIZE_BYTES
            while step >= BLOCK:
                if (free_bytes and self.free_bytes() < free_bytes + step) or not grow(file, step):
                    step //= 2
            with contextlib.suppress(OSError):
                os.fsync(file.fileno())
        assert self.free_bytes() < free_bytes + 40 * MIB, "the disk is not full"

    def free_bytes(self):
        found = os.statvfs(self.path)
        return found.f_bavail * found.f_frsize


def grow(file, size):
    """Returns whether the disk had the space."""
    try:
        os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True


def is_readable(file):
    """Whether the disk returns all of the file. A file that a node has removed meanwhile counts as readable."""
    try:
        with open(file, "rb") as opened:
            os.posix_fadvise(opened.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            opened.read()
    except FileNotFoundError:
        pass
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return False
    return True
