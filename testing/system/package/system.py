"""What all parts of check.py need: commands, waits, and a copy of the minimal system."""
import contextlib
import shutil
import subprocess
import time

WAIT_SECONDS = 90
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
CONFIG = "etc/tidelog/config.toml"
# The configuration of a single node in docs/operations/install.md.
SINGLE_NODE = 'data_dir = "/var/lib/tidelog/data"\nkafka.listen = "127.0.0.1:9092"\n'
CLIENT = ("tidelog", "--profile", "/var/lib/tidelog/data/client.toml")


def attempt(*command, **options):
    return subprocess.run([str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          timeout=2 * WAIT_SECONDS, **options)


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{' '.join(done.args)} exited with {done.returncode}:\n{done.stdout}"
    return done.stdout.strip()


def until(what, condition):
    deadline = time.monotonic() + WAIT_SECONDS
    while not (found := condition()):
        assert time.monotonic() < deadline, f"not within {WAIT_SECONDS} s: {what}"
        time.sleep(0.2)
    return found


def shown(what):
    print(f"  {what}", flush=True)


@contextlib.contextmanager
def running(command, log, **options):
    """A process that is stopped at the end. Prints the end of its log after a failure."""
    with open(log, "w") as out:
        process = subprocess.Popen([str(word) for word in command], stdin=subprocess.DEVNULL, stdout=out, stderr=out,
                                   **options)
    try:
        yield process
    except BaseException:
        print(log.read_text()[-3000:])
        raise
    finally:
        process.terminate()
        try:
            process.wait(WAIT_SECONDS)
        finally:
            process.kill()


def copy_with_package(minimal, packages, scratch):
    """Returns a copy of the minimal system that has the Debian package as the file /tidelog.deb."""
    root = scratch / "system"
    run("cp", "--archive", "--one-file-system", minimal, root)
    [package] = packages.glob("*.deb")
    shutil.copy(package, root / "tidelog.deb")
    return root
