"""A client as a process that obeys commands. `drivers/serve.py` describes them."""

import json
import signal
import subprocess
import threading

from system.harness.cluster import PARTITIONS
from system.harness.processes import SECONDS_MAX

# A member that was killed is removed after this time, the shortest one that a broker allows.
SESSION_MS = 6_000
# Members learn of a rebalance by their heartbeats.
HEARTBEAT_MS = 500


class ClientError(Exception):
    """The client reported an error, or gave no answer."""


class Driver:
    """A running client. Each command is a method."""

    def __init__(self, sandbox, name, line, seconds_max=SECONDS_MAX):
        self.seconds_max = seconds_max
        self.process = sandbox.spawn(name, *line, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def __getattr__(self, command):
        return lambda **arguments: self.command(command, arguments)

    def command(self, name, arguments):
        watch = threading.Timer(self.seconds_max, self.process.signal, [signal.SIGKILL])
        watch.start()
        try:
            print(json.dumps({"do": name, **arguments}), file=self.process.stdin, flush=True)
            line = self.process.stdout.readline()
        except BrokenPipeError:
            line = ""
        finally:
            watch.cancel()
        if not line:
            raise ClientError(f"the client has ended, or has not answered `{name}` within {self.seconds_max} s")
        answer = json.loads(line)
        if "error" in answer:
            raise ClientError(f"`{name}`: {answer['error']}")
        return answer["ok"]

    def close(self):
        """Ends the client as a crash does."""
        self.process.close()


class Member:
    """A member of a consumer group, with all values that it has received."""

    def __init__(self, driver, group, topic, reset, session_ms=SESSION_MS):
        self.driver, self.values, self.has_left = driver, [], False
        driver.join(group=group, topic=topic, reset=reset, session_ms=session_ms, heartbeat_ms=HEARTBEAT_MS)

    def poll(self):
        self.values += [] if self.has_left else self.driver.poll()
        return self.values

    def assigned(self):
        return self.driver.assigned()

    def leave(self):
        self.driver.leave()
        self.kill()

    def kill(self):
        self.has_left = True
        self.driver.close()


def have_equal_shares(*members):
    return all(len(member.assigned()) == PARTITIONS // len(members) for member in members)
