"""Installs pinned programs below the target directory, and returns the command lines of Kafka clients.

| client | comes from | version |
|---|---|---|
| confluent-kafka, kafka-python, aiokafka | PyPI, before the tests start | `pyproject.toml` |
| kafkajs, @platformatic/kafka | npm | `drivers/node/package-lock.json` |
| Apache Kafka: Java client, Connect, brokers | Maven Central | `KAFKA` |
| franz-go, sarama, kafka-go | Go's module proxy | `go.mod` and `old-sarama.mod` in `drivers/go` |
| rskafka, krafka | crates.io | `Cargo.lock` in `drivers/rskafka` and `drivers/krafka` |
| kcat | the system's packages | as installed |

Nothing happens if the same version is already there, so a later run needs no network.
"""

import contextlib
import fcntl
import functools
import os
import shutil
import sys

from system.harness import processes
from system.harness.processes import ROOT

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
HOME = TARGET / "system"
DRIVERS = ROOT / "testing/system/drivers"
# The newest release of Apache Kafka, and the last one of the series before it.
KAFKA = "4.4.0"
OLD_KAFKA = "3.9.2"
# The drivers read and write JSON with it. The Java client needs it for tokens too, and cannot use Jackson 3.
JACKSON = "com.fasterxml.jackson.core:jackson-databind:2.23.0"
# The Java client needs it for tokens, but does not declare that.
JOSE4J = "org.bitbucket.b_c:jose4j:0.9.7"
# Kafka declares an older API, which would not find this logger.
SLF4J = ["org.slf4j:slf4j-api:2.0.20", "org.slf4j:slf4j-simple:2.0.20"]
# A driver runs for seconds, so the virtual machine has to start quickly.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

run = functools.partial(processes.run, timeout=None)


@contextlib.contextmanager
def locked(name, mode=fcntl.LOCK_EX):
    """A lock between the processes of pytest."""
    HOME.mkdir(parents=True, exist_ok=True)
    with open(HOME / f"{name}.lock", "w") as file:
        fcntl.flock(file, mode)
        yield


def installed(name, version, install):
    """Returns the folder `name`. Unless that has `version`, `install` gets its path first, and creates it."""
    folder, stamp = HOME / name, HOME / name / "installed"
    with locked(name):
        if not stamp.exists() or stamp.read_text() != version:
            shutil.rmtree(folder, ignore_errors=True)
            install(folder)
            stamp.write_text(version)
    return folder


def contents(folder, pattern):
    return "".join(file.read_text() for file in sorted(folder.glob(pattern)))


def pip(name, *packages):
    line = [sys.executable, "-m", "pip", "install", *packages]
    return installed(name, " ".join([sys.version, *packages]), lambda folder: run(*line, "--target", folder))


def conda(name, *packages):
    """Returns the folder of the programs."""
    line = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", *packages]
    return installed(name, " ".join(packages), lambda folder: run(*line, "--prefix", folder)) / "bin"


def maven(name, *artifacts):
    """Returns a class path with the `artifacts` and all that they need. Each is `group:artifact:version`."""

    def dependency(artifact):
        tags = zip(["groupId", "artifactId", "version"], artifact.split(":"), strict=True)
        return "<dependency>" + "".join(f"<{tag}>{text}</{tag}>" for tag, text in tags) + "</dependency>"

    def install(folder):
        folder.mkdir()
        own = "<modelVersion>4.0.0</modelVersion><groupId>a</groupId><artifactId>jars</artifactId><version>1</version>"
        dependencies = "".join(map(dependency, artifacts))
        (folder / "pom.xml").write_text(f"<project>{own}<dependencies>{dependencies}</dependencies></project>")
        run("mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=.", cwd=folder)

    return f"{installed(name, ' '.join(artifacts), install)}/*"


def kafka_jars(version, *artifacts):
    """Returns a class path with these `artifacts` of Apache Kafka. They log to standard error."""
    wanted = [f"org.apache.kafka:{artifact}:{version}" for artifact in artifacts]
    return maven("-".join([*artifacts, version]), *wanted, *SLF4J)


def npm(source):
    """Returns a copy of the folder `source`, with the packages of its lock file."""

    def install(folder):
        run("npm", "ci", "--no-audit", "--no-fund", cwd=shutil.copytree(source, folder))

    return installed(source.name, contents(source, "*.*"), install)


def cargo(source, *options):
    """Builds the crate in the folder `source`. Returns its target directory, which no other crate uses."""
    run("cargo", "build", "--locked", "--target-dir", HOME / source.name, *options, cwd=source)
    return HOME / source.name


def python(file, *arguments):
    return [sys.executable, "-B", DRIVERS / file, *arguments]


def node(file):
    return ["node", npm(DRIVERS / "node") / file]


def java(main, *options):
    """The program `main` that uses the Java client, with more options for the virtual machine."""
    jars = f"{kafka_jars(KAFKA, 'kafka-clients')}:{maven('jackson', JACKSON)}:{maven('jose4j', JOSE4J)}"
    line = ["javac", "--release", "25", "-cp", jars, "-proc:none", *DRIVERS.glob("*.java")]
    classes = installed("classes", KAFKA + contents(DRIVERS, "*.java"), lambda folder: run(*line, "-d", folder))
    return [*JAVA, *options, "-cp", f"{classes}:{jars}", main]


def go_program(name, source, module="go"):
    """Builds the folder `source`, with the versions in its file `module`.mod. Returns the program."""

    def install(folder):
        line = ["go", "build", f"-modfile={module}.mod", "-buildvcs=false", "-o", folder / name]
        run(*line, cwd=source, env=os.environ | {"CGO_ENABLED": "0"})

    return installed(f"{module}-{name}", contents(source, "*"), install) / name


def go(client, module="go"):
    """The driver for a client of Go."""
    return [go_program("driver", DRIVERS / "go", module), f"-client={client}"]


@functools.cache
def rust(client):
    return [cargo(DRIVERS / client) / f"debug/{client}-driver"]
