#!/usr/bin/env bash
# ext4 of Linux 6.12.122: after a failed fsync, writing the same bytes again does not make them durable.
#
# Guess:  a failed fsync leaves clean pages. If a program reads them, writes them back and gets a
#         successful fsync, the disk has them.
# Result: that holds for Linux 6.1. With 6.12 each call succeeds, but the bytes are zeros after the
#         next mount. They survive if the cache drops the pages between the read and the write:
#           6.1.0-61-cloud-amd64 rewrite: 98304 of 98304 bytes
#           6.1.0-61-cloud-amd64 drop-and-rewrite: 98304 of 98304 bytes
#           6.12.122+deb12-cloud-amd64 rewrite: 0 of 98304 bytes
#           6.12.122+deb12-cloud-amd64 drop-and-rewrite: 98304 of 98304 bytes
# Reason: probably the new extent stays "unwritten" after the failure, while the cached page takes
#         the second write for a plain overwrite.
# Hits:   logs that repair their tail in place after a restart, such as on a thin volume that ran full.
#
# Boots both kernels in QEMU. Needs Debian 12 on x86-64 with qemu-system-x86, cpio, xz-utils and e2fsprogs.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir -p root/{pool,mnt,dev,proc}
apt-get download -qq busybox-static 2>/dev/null
dpkg -x busybox-static*.deb root
truncate -s 32M root/volume
/sbin/mkfs.ext4 -qb 4096 root/volume
cat >root/init <<'INIT'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs none /dev
mount -t proc none /proc
insmod /loop.ko
head -c 98304 /dev/zero | tr '\0' x >/records
for cure in rewrite drop-and-rewrite; do
    # A volume in a thin pool that has just run full.
    mount -t tmpfs none /pool
    cp /volume /pool/volume
    mount -o loop /pool/volume /mnt
    fstrim /mnt
    touch /mnt/log
    sync
    mount -o "remount,size=$(df -k /pool | awk 'END { print $3 }')k" /pool
    dd if=/records of=/mnt/log bs=8192 conv=notrunc,fsync 2>/dev/null && continue

    mount -o remount,size=100m /pool
    cmp /records /mnt/log || continue
    [ $cure = rewrite ] || echo 1 >/proc/sys/vm/drop_caches
    dd if=/records of=/mnt/log bs=8192 conv=notrunc,fsync 2>/dev/null || continue

    umount -d /mnt
    mount -o loop /pool/volume /mnt
    echo
    echo "$(uname -r) $cure: $(tr -dc x </mnt/log | wc -c) of 98304 bytes"
    umount -d /mnt
    umount /pool
done
poweroff -f
INIT
chmod +x root/init

for kernel in 6.1.0-61-cloud-amd64 6.12.122+deb12-cloud-amd64; do
    apt-get download -qq "linux-image-$kernel" 2>/dev/null
    dpkg -x "linux-image-$kernel"*.deb "$kernel"
    xz -dcf "$(find "$kernel" -name 'loop.ko*')" >root/loop.ko
    (cd root && find . | cpio -o -H newc --quiet) >initrd
    timeout 300 qemu-system-x86_64 -m 512 -nographic -no-reboot -nic none -initrd initrd \
        -kernel "$kernel/boot/vmlinuz-$kernel" -append 'console=ttyS0 loglevel=0 panic=-1' </dev/null |
        tr -d '\r' | grep -a ' of 98304 bytes$' | tee -a seen
done
diff - seen <<'EXPECTED'
6.1.0-61-cloud-amd64 rewrite: 98304 of 98304 bytes
6.1.0-61-cloud-amd64 drop-and-rewrite: 98304 of 98304 bytes
6.12.122+deb12-cloud-amd64 rewrite: 0 of 98304 bytes
6.12.122+deb12-cloud-amd64 drop-and-rewrite: 98304 of 98304 bytes
EXPECTED
