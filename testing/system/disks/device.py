"""A disk with a volatile write cache and faults, as a FUSE file system that consists of one file.

A loop device on that file turns each read, write and flush of a real file system into a request to this program.
So the faults need neither the device mapper nor a kernel with fault injection.

Usage: device.py DESCRIPTOR IMAGE. The descriptor is that of /dev/fuse, and IMAGE has the first content. Each line of
the standard input calls a method of `Device`, as a JSON list of its name and arguments. The answer is a line with the
counters. The first line says that the descriptor is mounted. The program ends with its input.

Not here: the loop device and its file system (`volume.py`).
"""

import collections
import errno
import json
import os
import random
import select
import stat
import struct
import sys

BLOCK = 4_096
ZEROS = bytes(BLOCK)
WRITE_BYTES_MAX = 1 << 20
# From linux/fuse.h.
GETATTR, OPEN, READ, WRITE, RELEASE, FSYNC, FLUSH, INIT = 3, 14, 15, 16, 18, 20, 25, 26
WITHOUT_REPLY = {2, 36, 42}
REQUEST_HEADER_BYTES = WRITE_HEADER_BYTES = 40
BIG_WRITES, MAX_PAGES, DIRECT_IO = 1 << 5, 1 << 22, 1


class Device:
    def __init__(self, image):
        # By their numbers: all written blocks, and the durable content of those that are in the write cache.
        self.size, self.blocks, self.durable = os.path.getsize(image), {}, {}
        self.bad_blocks, self.counters = set(), collections.Counter()
        self.heal()
        with open(image, "rb", buffering=0) as file:
            end = 0
            while (start := next_data(file, end)) is not None:
                end = file.seek(start, os.SEEK_HOLE)
                self.write(start, os.pread(file.fileno(), end - start, start))
        self.flush()

    # The commands.

    def count(self):
        """Changes nothing."""

    def heal(self):
        """Ends each fault but the bad blocks."""
        self.is_off, self.refused_text, self.flushes, self.planned_cut = False, None, "work", None

    def cut_power(self, seed, share_kept):
        """Keeps only a random share of the blocks in the write cache. Then each request fails, until `heal`."""
        rng = random.Random(seed)
        lost = {number: block for number, block in self.durable.items() if rng.random() >= share_kept}
        self.blocks |= lost
        self.counters["lost_blocks"] += len(lost)
        self.counters["power_cuts"] += 1
        self.durable, self.is_off = {}, True

    def cut_power_in_flush(self, seed, share_kept):
        """The same in the next flush that has blocks to write. At most other times, the write cache is empty."""
        self.planned_cut = seed, share_kept

    def fail_writes_with(self, text):
        self.refused_text = text.encode()

    def fail_flushes(self):
        self.flushes = "fail"

    def ignore_flushes(self):
        self.flushes = "ignored"

    def damage(self, content_hex):
        """Makes each block with this content unreadable. As on a real disk, a write heals it."""
        content = bytes.fromhex(content_hex)
        self.bad_blocks |= {number for number, block in self.blocks.items() if block == content}

    # The requests of the loop device.

    def fail_if(self, condition, counter):
        if self.is_off or condition:
            self.counters["while_off" if self.is_off else counter] += 1
            raise OSError(errno.EIO, counter)

    def content(self, numbers):
        return b"".join(self.blocks.get(number, ZEROS) for number in numbers)

    def read(self, offset, size):
        numbers = blocks_of(offset, size)
        self.fail_if(not self.bad_blocks.isdisjoint(numbers), "failed_reads")
        return self.content(numbers)[offset % BLOCK :][:size]

    def write(self, offset, data):
        self.fail_if(self.refused_text and self.refused_text in data, "failed_writes")
        numbers = blocks_of(offset, len(data))
        before = self.content(numbers[:1])[: offset % BLOCK]
        whole = before + data + self.content(numbers[-1:])[(offset + len(data) - 1) % BLOCK + 1 :]
        for place, number in enumerate(numbers):
            block = whole[place * BLOCK : (place + 1) * BLOCK]
            self.durable.setdefault(number, self.blocks.get(number, ZEROS))
            # All empty blocks share their memory.
            self.blocks[number] = ZEROS if block == ZEROS else block
        self.bad_blocks.difference_update(numbers)

    def flush(self):
        if self.planned_cut and self.durable:
            self.cut_power(*self.planned_cut)
        self.fail_if(self.flushes == "fail", "failed_flushes")
        if self.flushes == "work":
            self.durable = {}


def blocks_of(offset, size):
    return range(offset // BLOCK, (offset + size + BLOCK - 1) // BLOCK)


def next_data(file, offset):
    try:
        return file.seek(offset, os.SEEK_DATA)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise


def answer(device, operation, body):
    """The body of the reply to a request of FUSE. Raises `OSError` for a reply with an error."""
    if operation == READ:
        return device.read(*struct.unpack_from("=8xQI", body))
    if operation == WRITE:
        offset, size = struct.unpack_from("=8xQI", body)
        device.write(offset, body[WRITE_HEADER_BYTES:])
        return struct.pack("=I4x", size)
    if operation == FSYNC:
        device.flush()
        return b""
    if operation == INIT:
        # Version 7.31, the flags, and the largest write in bytes and in pages.
        pages = WRITE_BYTES_MAX // BLOCK
        return struct.pack("=II4xI4xI4xH34x", 7, 31, BIG_WRITES | MAX_PAGES, WRITE_BYTES_MAX, pages)
    if operation == GETATTR:
        # The seconds for which they hold, then inode, size, mode and links.
        return struct.pack("=Q8xQQ44xII20x", 3_600, 1, device.size, stat.S_IFREG | 0o600, 1)
    if operation == OPEN:
        # No page cache may hide a fault.
        return struct.pack("=8xI4x", DIRECT_IO)
    if operation in (FLUSH, RELEASE):
        return b""
    raise OSError(errno.ENOSYS, "not needed")


def serve_request(device, fuse):
    request = os.read(fuse, WRITE_BYTES_MAX + BLOCK)
    operation, unique = struct.unpack_from("=4xIQ", request)
    if operation in WITHOUT_REPLY:
        return
    try:
        code, body = 0, answer(device, operation, request[REQUEST_HEADER_BYTES:])
    except OSError as error:
        code, body = -error.errno, b""
    os.write(fuse, struct.pack("=IiQ", 16 + len(body), code, unique) + body)


def main(fuse, image):
    device, sources = Device(image), [sys.stdin]
    while True:
        if sys.stdin not in select.select(sources, [], [])[0]:
            serve_request(device, fuse)
        elif line := sys.stdin.readline():
            name, *arguments = json.loads(line)
            getattr(device, name)(*arguments)
            print(json.dumps(device.counters), flush=True)
            sources = [sys.stdin, fuse]
        else:
            return


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
