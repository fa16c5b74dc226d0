#!/usr/bin/env bash
# Apache Kafka 4.4.0: below `min.insync.replicas`, it acknowledges records with `acks=1`, and hides them from all readers.
#
# Guess:  `min.insync.replicas` concerns only `acks=all`. Once the leader is the only in-sync replica, the latest offset
#         covers each record that it has acknowledged.
# Result: the latest offset stays where it was until the follower returns. The script printed:
#           acknowledged 20; latest offset without the follower 10, with it 20
# Reason: the high watermark does not rise while a partition has too few in-sync replicas (KIP-966).
# Hits:   tools that take the latest offset for proof that they have copied everything.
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

start(0)
follower = start(1)
until(lambda admin: len(admin.list_topics(timeout=5).brokers) == 2 or None)
topic = NewTopic("orders", 1, replica_assignment=[[0, 1]], config={"min.insync.replicas": "2"})
until(lambda admin: [admin.create_topics([topic])["orders"].result()])
in_sync = lambda nodes: lambda admin: sorted(admin.list_topics("orders", 5).topics["orders"].partitions[0].isrs) == nodes or None
acknowledged = send(10, "all")

follower.terminate()
follower.wait()
until(in_sync([0]))
acknowledged += send(10, "1")
time.sleep(5)
without = offset(OffsetSpec.latest())

start(1)
until(in_sync([0, 1]))
time.sleep(5)
later = offset(OffsetSpec.latest())
print(f"acknowledged {acknowledged}; latest offset without the follower {without}, with it {later}")
sys.exit((acknowledged, without, later) != (20, 10, 20))
PYTHON
