"""Stands in for `systemctl enable --now tidelog` and `systemctl stop tidelog` on a machine without systemd.

It reads the real unit: it runs `ExecStart` as `User`, and returns when the service reports that it is ready.
"""

import os
import select
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

UNIT = Path("/etc/systemd/system/tidelog.service")
PID, LOG, NOTIFY = (Path(f"/var/lib/tidelog.{end}") for end in ["pid", "log", "notify"])
SECONDS_MAX = 60


def start():
    lines = (line.split("=", 1) for line in UNIT.read_text().splitlines() if "=" in line and line[0] != "#")
    unit = dict(lines)
    assert unit["Type"] == "notify" and not PID.exists()
    messages = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    NOTIFY.unlink(missing_ok=True)
    messages.bind(str(NOTIFY))
    NOTIFY.chmod(0o666)
    user = {"user": unit["User"], "group": unit["Group"], "extra_groups": [], "umask": int(unit["UMask"], 8)}
    place = {"cwd": unit["WorkingDirectory"], "env": {"NOTIFY_SOCKET": str(NOTIFY)}, "start_new_session": True}
    files = {"stdin": subprocess.DEVNULL, "stdout": LOG.open("a"), "stderr": subprocess.STDOUT}
    service = subprocess.Popen(shlex.split(unit["ExecStart"]), **user, **place, **files)
    PID.write_text(str(service.pid))
    ended, deadline = os.pidfd_open(service.pid), time.monotonic() + SECONDS_MAX
    while select.select([messages, ended], [], [], max(0, deadline - time.monotonic()))[0] == [messages]:
        if b"READY=1" in messages.recv(4096).splitlines():
            return
    sys.exit("the service did not become ready")


def stop():
    service = os.pidfd_open(int(PID.read_text()))
    signal.pidfd_send_signal(service, signal.SIGTERM)
    if not select.select([service], [], [], SECONDS_MAX)[0]:
        sys.exit("the service did not stop")
    PID.unlink()


{"enable --now tidelog": start, "stop tidelog": stop}[" ".join(sys.argv[1:])]()
