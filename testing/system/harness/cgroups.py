"""The cgroups of the machines of a lab. They are children of ours, so our limits hold for all that a machine starts.

A host has one hierarchy (v2), or one for each controller beside it (hybrid). With v2, a cgroup passes its controllers
on only while it has no process of its own. That rule applies twice:
- Our cgroup must be empty if a machine needs controllers, as a kubelet does. See `passing_controllers_on`.
- The cgroup of a machine must have no process that its systemd cannot see and move. See `Cgroups.release`.
"""

import contextlib
import errno
import os
from pathlib import Path

from system.harness.processes import until

TOP = Path("/sys/fs/cgroup")
# A kubelet does not start without them.
CONTROLLERS = {"cpu", "cpuset", "memory", "pids"}


def is_v2():
    return (TOP / "cgroup.controllers").exists()


def own_cgroups():
    """The folders of our own cgroup, by the controllers of each hierarchy. That of v2 has the key ""."""
    lines = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    own = {controllers: path[1:] for _, controllers, path in lines}
    if is_v2():
        return {"": TOP / own[""]}
    return {key: TOP / (key.removeprefix("name=") or "unified") / path for key, path in own.items()}


def processes(folder):
    return (folder / "cgroup.procs").read_text().split()


def move_processes(source, target):
    for process in processes(source):
        with contextlib.suppress(ProcessLookupError):
            (target / "cgroup.procs").write_text(process)


@contextlib.contextmanager
def passing_controllers_on(folder):
    """Meanwhile, the children of the cgroup `folder` of v2 have its controllers, and its processes are in a child."""
    control, child = folder / "cgroup.subtree_control", folder / "tidelog-tests"
    available = set((folder / "cgroup.controllers").read_text().split())
    assert CONTROLLERS <= available, (
        f"{folder} lacks the controllers {sorted(CONTROLLERS - available)}: "
        "run the check under `systemd-run --scope --property Delegate=yes`"
    )
    missing = available - set(control.read_text().split())

    def enable():
        try:
            return control.write_text(" ".join(f"+{name}" for name in missing))
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            move_processes(folder, child)

    if not missing:
        yield
        return
    child.mkdir()
    try:
        until(f"no process in {folder}", enable)
        yield
    finally:
        control.write_text(" ".join(f"-{name}" for name in missing))
        until(f"no process in {child}", lambda: move_processes(child, folder) or remove(child))


def remove(top):
    """Returns whether the cgroup is gone, with all below it. A cgroup stays while it has a process."""
    for folder, _, _ in os.walk(top, topdown=False):
        with contextlib.suppress(OSError):
            os.rmdir(folder)
    return not top.exists()


class Cgroups:
    """A child of each of the `parents`, which `own_cgroups` has returned."""

    def __init__(self, parents, name):
        self.folders = {controllers: parent / name for controllers, parent in parents.items()}
        for folder in self.folders.values():
            folder.mkdir()
        if cpuset := self.folders.get("cpuset"):
            for file in "cpuset.cpus", "cpuset.mems":
                (cpuset / file).write_text((cpuset.parent / file).read_text())

    def enter(self):
        for folder in self.folders.values():
            (folder / "cgroup.procs").write_text("0")

    def release(self, pid):
        """Takes the process `pid` back into our own cgroup, once it has started the first process of the machine."""
        until("the first process of the machine", lambda: len(processes(self.folders[""])) > 1)
        (own_cgroups()[""] / "cgroup.procs").write_text(str(pid))

    def remove(self):
        """Returns whether all are gone."""
        return all([remove(folder) for folder in self.folders.values()])
