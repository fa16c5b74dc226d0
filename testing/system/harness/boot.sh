#!/bin/bash
# The first process of a machine of lab.py. It builds the root in the new namespaces, and then becomes systemd.
#
#     boot.sh SYSTEM TOOLS SHARE ADDRESS COMMAND...      in the folder of the machine
#
# systemd, Docker and the kubelet expect to own the kernel. So they get no disk, no writable /sys, and of /proc/sys only
# the settings of their own network. This guards the host against accidents. It is no boundary for hostile code.
set -eu
system=$1 tools=$2 share=$3 address=$4
shift 4
[ $$ = 1 ] || { echo "boot.sh needs namespaces of its own: start it through lab.py" >&2; exit 2; }

connect() {
    until ip link set eth0 up 2> /dev/null; do sleep 0.1; done
    ip link set lo up
    ip address add "$address/24" dev eth0
    ip route add default dev eth0
    # Machine N has the pods in 10.78.N.0/24.
    for other in {1..9}; do
        [ "10.77.0.$other" = "$address" ] || ip route add "10.78.$other.0/24" via "10.77.0.$other"
    done
    echo 1 > /proc/sys/net/ipv4/ip_forward
}

mount_disks() {
    mkdir -p upper work root
    mount -t overlay overlay -o "lowerdir=$system,upperdir=upper,workdir=work" root
    # These programs make overlays of their own, which cannot write to another overlay.
    for program in docker containerd kubelet; do
        mkdir -p "state/$program" "root/var/lib/$program"
        mount --bind "state/$program" "root/var/lib/$program"
    done
    mkdir -p root/share root/opt/tools
    mount --bind "$share" root/share
    [ -z "$tools" ] || mount --bind -o ro "$tools" root/opt/tools
}

mount_proc() {
    mount -t proc proc root/proc
    mount --bind root/proc/sys root/proc/sys
    mount --bind root/proc/sys/net root/proc/sys/net
    mount -o remount,bind,ro root/proc/sys
    for name in sysrq-trigger irq bus; do
        [ ! -e "root/proc/$name" ] || mount --bind -o ro "root/proc/$name" "root/proc/$name"
    done
    # The kubelet exits unless it finds these values, or can write them. It gets plain files. Never make the real ones writable.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1; do
        value=${setting#*=}
        echo "$value" > "value-$value"
        mount --bind -o ro "value-$value" "root/proc/sys/${setting%=*}"
    done
}

# In the cgroup namespace, each new mount shows only the cgroup of this machine.
mount_sys() {
    local top=root/sys/fs/cgroup
    mount -t sysfs -o ro sysfs root/sys
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mount -t cgroup2 none $top
        return
    fi
    mount -t tmpfs -o mode=755 tmpfs $top
    while IFS=: read -r _ controllers _; do
        case $controllers in
            '') mount --mkdir -t cgroup2 none $top/unified ;;
            name=*) mount --mkdir -t cgroup -o "none,$controllers" none "$top/${controllers#name=}" ;;
            *) mount --mkdir -t cgroup -o "$controllers" none "$top/$controllers" ;;
        esac
    done < root/proc/self/cgroup
}

mount_dev() {
    mount -t tmpfs -o mode=755 tmpfs root/dev
    cp --archive /dev/{null,zero,full,random,urandom,tty} root/dev/
    mkdir root/dev/{pts,shm}
    mount -t devpts -o newinstance,ptmxmode=666 devpts root/dev/pts
    ln -s pts/ptmx root/dev/ptmx
    # The kubelet needs it.
    ln -s null root/dev/kmsg
}

prepare_first_boot() {
    local units=root/etc/systemd/system
    tr -d - < /proc/sys/kernel/random/uuid > root/etc/machine-id
    # A test starts the services that it needs.
    rm -f $units/*.wants/{docker,containerd,getty,apt-,e2scrub,fstrim,dpkg-}*
    # These would change the kernel.
    for unit in systemd-{sysctl,binfmt,modules-load,pstore,random-seed,remount-fs}.service console-getty.service \
        sys-kernel-{debug,tracing,config}.mount sys-fs-fuse-connections.mount dev-hugepages.mount \
        proc-sys-fs-binfmt_misc.automount; do
        ln -sf /dev/null "$units/$unit"
    done
    touch root/etc/lab-machine
}

connect
mount_disks
mount_proc
mount_sys
mount_dev
[ -e root/etc/lab-machine ] || prepare_first_boot

mkdir -p root/old
cd root
pivot_root . old
cd /
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
hash -r
umount --lazy /old
mount --make-rshared /
exec env -i container=other "$@"
