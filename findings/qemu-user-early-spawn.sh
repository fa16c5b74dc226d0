#!/usr/bin/env bash
# qemu-user 7.2 with glibc 2.36 (Debian 12): `posix_spawn` returns before the child has entered its folder.
#
# Guess:  a program sees the same under the emulator as without it. When `posix_spawn` returns, the child has done its
#         file actions, and a missing program is an error.
# Result: under the emulator, the child is still in the folder of its parent, and the missing program is reported as started:
#           native: the child is in /usr
#           native: a missing program gives: No such file or directory
#           emulated: the child is in /
#           emulated: a missing program gives: Success
# Reason: glibc relies on `vfork`, which stops the parent and shares its memory. The emulator runs a plain `fork` instead.
# Hits:   supervisors that look into /proc right after a start, if they are tested for another processor. Rust's
#         `Command::spawn` uses `posix_spawn` where it can.
#
# Needs a C compiler.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
apt-get download --quiet=2 --option APT::Sandbox::User=root 'qemu-user-static=1:7.2+dfsg-7+deb12u*'
dpkg --extract qemu-user-static_*.deb .
emulator="$folder/usr/bin/qemu-$(uname -m)-static"
"$emulator" --version | sed -n 1p
ldd --version | sed -n 1p

cc -std=c23 -D_GNU_SOURCE -o spawn -x c - <<'C'
#include <fcntl.h>
#include <limits.h>
#include <spawn.h>
#include <stdio.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

// The child first opens a pipe whose writer comes late. So the result does not depend on which process runs first.
static int show_folder(const char *mode, const char *pipe) {
    posix_spawn_file_actions_t actions;
    posix_spawn_file_actions_init(&actions);
    posix_spawn_file_actions_addopen(&actions, STDIN_FILENO, pipe, O_RDONLY, 0);
    posix_spawn_file_actions_addchdir_np(&actions, "/usr");

    pid_t child;
    char *arguments[] = {"sleep", "1", nullptr};
    if (posix_spawn(&child, "/bin/sleep", &actions, nullptr, arguments, environ) != 0) {
        return 1;
    }

    char link[PATH_MAX];
    char folder[PATH_MAX] = {};
    snprintf(link, sizeof link, "/proc/%d/cwd", child);
    if (readlink(link, folder, sizeof folder - 1) < 0) {
        return 1;
    }
    printf("%s: the child is in %s\n", mode, folder);
    return waitpid(child, nullptr, 0) != child;
}

static void show_missing_program(const char *mode) {
    char *arguments[] = {"missing", nullptr};
    int error = posix_spawn(nullptr, "/missing", nullptr, nullptr, arguments, environ);
    printf("%s: a missing program gives: %s\n", mode, strerror(error));
}

int main(int, char **arguments) {
    if (show_folder(arguments[1], arguments[2]) != 0) {
        return 1;
    }
    show_missing_program(arguments[1]);
}
C

mkfifo pipe
run() {
    { sleep 3 && timeout 10 tee "$folder/pipe" </dev/null; } &
    (cd / && "$@" "$folder/pipe")
    wait
}
{
    run "$folder/spawn" native
    run "$emulator" "$folder/spawn" emulated
} | tee seen

diff - seen <<'EXPECTED'
native: the child is in /usr
native: a missing program gives: No such file or directory
emulated: the child is in /
emulated: a missing program gives: Success
EXPECTED
