"""Stands in for `systemctl` on a machine without systemd.

It reads the real unit: it runs `ExecStart` as `User`, and returns when the service reports that it is ready.
It never restarts a service by itself, as if systemd had given up.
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


def values(file):
    lines = file.read_text().splitlines() if file.exists() else []
    return dict(line.split("=", 1) for line in lines if "=" in line and line[0] != "#")


def running():
    """A descriptor of the service's process, or None."""
    try:
        service = os.pidfd_open(int(PID.read_text()))
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if select.select([service], [], [], 0)[0] else service


def start():
    if running():
        return
    unit = values(UNIT)
    assert unit["Type"] == "notify"
    variables = values(Path(unit["EnvironmentFile"].lstrip("-"))) | {"NOTIFY_SOCKET": str(NOTIFY)}
    messages = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    NOTIFY.unlink(missing_ok=True)
    messages.bind(str(NOTIFY))
    NOTIFY.chmod(0o666)
    user = {"user": unit["User"], "group": unit["Group"], "extra_groups": [], "umask": int(unit["UMask"], 8)}
    place = {"cwd": unit["WorkingDirectory"], "env": variables, "start_new_session": True}
    files = {"stdin": subprocess.DEVNULL, "stdout": LOG.open("a"), "stderr": subprocess.STDOUT}
    service = subprocess.Popen(shlex.split(unit["ExecStart"]), **user, **place, **files)
    PID.write_text(str(service.pid))
    ended, deadline = os.pidfd_open(service.pid), time.monotonic() + SECONDS_MAX
    while select.select([messages, ended], [], [], max(0, deadline - time.monotonic()))[0] == [messages]:
        if b"READY=1" in messages.recv(4096).splitlines():
            return
    sys.exit("the service did not become ready")


def stop():
    if not (service := running()):
        return
    signal.pidfd_send_signal(service, signal.SIGTERM)
    if not select.select([service], [], [], SECONDS_MAX)[0]:
        sys.exit("the service did not stop")
    PID.unlink()


def reload():
    signal.pidfd_send_signal(running(), signal.SIGHUP)


COMMANDS = {"enable --now": [start], "start": [start], "stop": [stop], "restart": [stop, start], "reload": [reload]}
assert sys.argv[-1] == "tidelog"
for step in COMMANDS[" ".join(sys.argv[1:-1])]:
    step()
