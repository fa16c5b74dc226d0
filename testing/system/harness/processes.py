"""Commands, processes, threads and waiting. Each wait has a time limit, and each failure raises `AssertionError`."""

import concurrent.futures
import contextlib
import os
import re
import signal
import subprocess
import threading
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
MIB = 1 << 20
# Longest wait for a condition.
SECONDS_MAX = 120
# In a sandbox: those of processes and machines, and of nodes.
LOGS = ["*.log", "*/node-*/log"]


def poll(condition, seconds=SECONDS_MAX, pause_max=0.3):
    """Returns the first true result of `condition`, or its last one after `seconds`."""
    deadline, pause = time.monotonic() + seconds, 0.02
    while not (found := condition()) and time.monotonic() < deadline:
        time.sleep(pause)
        pause = min(2 * pause, pause_max)
    return found


def until(what, condition, seconds=SECONDS_MAX, pause_max=0.3):
    """Returns the first true result of `condition`."""
    found = poll(condition, seconds, pause_max)
    assert found, f"not within {seconds} s: {what}"
    return found


def during(seconds):
    """A `for` loop over it lasts so long."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        yield


def attempt(*line, given="", timeout=300, **options):
    """Runs a command that may fail. `given` is its standard input."""
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.run([*map(str, line)], input=given, text=True, timeout=timeout, **pipes | options)


def output_of(done):
    """The standard output of a command that must have succeeded."""
    assert done.returncode == 0, f"{done.args} ended with {done.returncode}:\n{done.stdout[-3000:]}{done.stderr or ''}"
    return done.stdout


def run(*line, **options):
    return output_of(attempt(*line, **options))


def background(work, *arguments):
    """Returns the future of `work`. Its thread cannot delay the end of the tests."""
    future = concurrent.futures.Future()

    def complete():
        try:
            future.set_result(work(*arguments))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=complete, daemon=True).start()
    return future


def in_parallel(work, items):
    return [future.result() for future in [background(work, item) for item in items]]


class Loop:
    """Calls `step` again and again, in a thread. An error ends the loop, and `check` and `close` raise it."""

    def __init__(self, step, pause):
        self.stopping = threading.Event()
        self.future = background(self.run, step, pause)

    def run(self, step, pause):
        while not self.stopping.wait(pause):
            step()

    def check(self):
        if self.future.done():
            self.future.result()

    def close(self):
        self.stopping.set()
        self.future.result(SECONDS_MAX)


class Process(subprocess.Popen):
    """A process with a log file. It has a session of its own, so that signals reach the programs that it starts."""

    def __init__(self, line, log, **options):
        self.log = log
        with open(log, "a") as file:
            files = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            super().__init__([*map(str, line)], text=True, start_new_session=True, **files | options)

    def output(self):
        return self.log.read_text(errors="replace")

    def check(self):
        assert self.poll() is None, f"{self.log.stem} has ended with {self.returncode}: {self.output()[-2000:]}"

    def signal(self, number):
        if self.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.pid, number)

    def stop(self, seconds=SECONDS_MAX):
        """Asks the process to end, and returns its exit code."""
        self.terminate()
        return self.wait(seconds)

    def close(self):
        """Ends the process as a crash does."""
        self.signal(signal.SIGKILL)
        self.wait()
        for pipe in filter(None, [self.stdin, self.stdout]):
            with contextlib.suppress(BrokenPipeError):
                pipe.close()


class Sandbox(contextlib.ExitStack):
    """The folder, processes and threads of a test. Its end stops them, the newest first."""

    def __init__(self, folder):
        super().__init__()
        self.folder = folder

    def own(self, thing):
        self.callback(thing.close)
        return thing

    def spawn(self, name, *line, **options):
        """Starts a process. Its output goes to `name`.log."""
        return self.own(Process(line, self.folder / f"{name}.log", **{"cwd": self.folder} | options))

    def loop(self, step, pause=0):
        return self.own(Loop(step, pause))

    def show_logs(self):
        for log in (log for pattern in LOGS for log in sorted(self.folder.glob(pattern)) if log.is_file()):
            print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-8:], sep="\n")


def write_script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


def write_properties(path, settings):
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return path


def has_ended(pid):
    """Whether all threads have ended, so that the process holds no file. Some builds of Python lack `os.pidfd_open`."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True
    return "State:\tZ" in status and "Threads:\t1\n" in status


def memory(pid):
    """The bytes of the resident set, without files."""
    return int(re.search(r"RssAnon:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[1]) * 1_024


def processor_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
