#!/usr/bin/env bash
# Apache Kafka 4.4.0: records that DeleteRecords has confirmed as deleted return after the broker's process is killed.
#
# Guess:  the log start only rises. A confirmed deletion outlasts the end of a process, as a confirmed record does.
# Result: the earliest offset falls back. The script printed:
#           earliest offset after the deletion 5, after the restart 0
# Reason: the broker saves log starts once a minute (`log.flush.start.offset.checkpoint.interval.ms`).
# Hits:   tools that compare the log start of a copy with that of its source. Kafka Streams deletes records all the time.
#
# Needs JDK 17, Maven and python3.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m pip install --quiet --disable-pip-version-check --target . confluent-kafka==2.16.2
cat >pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion><groupId>a</groupId><artifactId>a</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version></dependency>
  </dependencies>
</project>
XML
mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars
python3 - <<'PYTHON'
import atexit, socket, subprocess, sys, time
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

JAVA = ["java", "-Xmx512m", "-cp", "jars/*"]
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(3)]
*ports, controller = [one.getsockname()[1] for one in sockets]
for one in sockets:
    one.close()
client = {"bootstrap.servers": f"127.0.0.1:{ports[0]}", "log_level": 0}

def start(node):
    """Node 0 is also the controller."""
    roles = "broker,controller" if node == 0 else "broker"
    second = f",CONTROLLER://127.0.0.1:{controller}" if node == 0 else ""
    with open(f"{node}.properties", "w") as file:
        print(f"node.id={node}", f"process.roles={roles}", f"log.dirs=data-{node}", "controller.listener.names=CONTROLLER",
              f"listeners=PLAINTEXT://127.0.0.1:{ports[node]}{second}", f"controller.quorum.voters=0@127.0.0.1:{controller}",
              "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT", sep="\n", file=file)
    line = ["kafka.tools.StorageTool", "format", "--ignore-formatted", "-t", "ZmluZGluZ3Mtb2Yta2Fma2E", "-c", file.name]
    subprocess.run(JAVA + line, check=True, capture_output=True)
    broker = subprocess.Popen(JAVA + ["kafka.Kafka", file.name], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    atexit.register(lambda: (broker.kill(), broker.wait()))
    return broker

def until(ask):
    """Repeats a question of a new admin client until the answer is neither `None` nor an error."""
    for _ in range(120):
        admin = AdminClient(client)
        try:
            if (answer := ask(admin)) is not None:
                return answer
        except Exception:
            pass
        time.sleep(1)
    sys.exit("no answer")

def offset(spec):
    place = TopicPartition("orders", 0)
    return until(lambda admin: admin.list_offsets({place: spec}, request_timeout=5)[place].result().offset)

def send(count, acks):
    """Returns the number of acknowledged records."""
    errors = []
    producer = Producer(client | {"acks": acks})
    for _ in range(count):
        producer.produce("orders", b"paid", on_delivery=lambda error, _: errors.append(error))
    producer.flush(60)
    return errors.count(None)

broker = start(0)
until(lambda admin: [admin.create_topics([NewTopic("orders", 1, 1)])["orders"].result()])
assert send(10, "all") == 10

# The broker may save the log start between the deletion and the kill. Then the next round deletes further records.
for below in [5, 6, 7]:
    until(lambda admin: [one.result() for one in admin.delete_records([TopicPartition("orders", 0, below)]).values()])
    before = offset(OffsetSpec.earliest())
    broker.kill()
    broker.wait()
    broker = start(0)
    after = offset(OffsetSpec.earliest())
    print(f"earliest offset after the deletion {before}, after the restart {after}")
    if after < before:
        sys.exit(0)
sys.exit(1)
PYTHON
