"""A client as a process that obeys commands. `drivers/serve.py` describes them."""

import contextlib
import json
import os
import signal
import subprocess
import threading


# A member that was killed is removed after this time, the shortest one that a broker allows.
SESSION_MS = 6_000
# Members learn of a rebalance by their heartbeats.
HEARTBEAT_MS = 500


class ClientError(Exception):
    """The client reported an error, or gave no answer."""


class Driver:
    """A running client. Its output goes to a log file."""

    def __init__(self, line, log, seconds_max):
        self.seconds_max = seconds_max
        with open(log, "w") as errors:
            # A session of its own, so that signals reach the programs that the driver starts.
            self.process = subprocess.Popen(
                line,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                start_new_session=True,
            )

    def __getattr__(self, command):
        return lambda **arguments: self.command(command, arguments)

    def command(self, name, arguments):
        watch = threading.Timer(self.seconds_max, self.kill)
        watch.start()
        try:
            print(json.dumps({"do": name, **arguments}), file=self.process.stdin, flush=True)
            line = self.process.stdout.readline()
        except BrokenPipeError:
            line = ""
        finally:
            watch.cancel()
        if not line:
            status = self.process.wait()
            is_late = status == -signal.SIGKILL
            raise ClientError(f"`{name}` " + (f"took more than {self.seconds_max} s" if is_late else f"ended the client with {status}"))
        answer = json.loads(line)
        if "error" in answer:
            raise ClientError(f"`{name}`: {answer['error']}")
        return answer["ok"]

    def signal(self, number):
        try:
            os.killpg(self.process.pid, number)
        except ProcessLookupError:
            pass

    def kill(self):
        """Ends the client as a crash does."""
        self.signal(signal.SIGKILL)

    def close(self):
        self.kill()
        self.process.wait()
        # It may have a command that the client has not read.
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.close()
        self.process.stdout.close()


class Member:
    """A member of a consumer group, with all values that it has received."""

    def __init__(self, driver, group, topic, reset, session_ms=SESSION_MS):
        self.driver = driver
        self.values = []
        self.has_left = False
        timing = {"session_ms": session_ms, "heartbeat_ms": HEARTBEAT_MS}
        driver.join(group=group, topic=topic, reset=reset, **timing)

    def poll(self):
        self.values += self.driver.poll()
        return self.values

    def assigned(self):
        return self.driver.assigned()

    def leave(self):
        self.driver.leave()
        self.kill()

    def kill(self):
        self.has_left = True
        self.driver.close()
