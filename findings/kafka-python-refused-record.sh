#!/usr/bin/env bash
# kafka-python 3.0.12: after the broker has refused one record, an idempotent producer fails all later ones with that error.
#
# Guess:  a record without a key fails in a compacted topic. Later valid records of the same producer succeed, as in
#         Kafka's Java client.
# Result: they fail with the old error, also in another topic. Idempotence is the default. Without it, the producer
#         continues. With Apache Kafka 4.4.0, the script printed for a valid record, one without a key, a valid one, and
#         one for another topic:
#           Java:                     ok, InvalidRecordException, ok, ok
#           kafka-python:             ok, InvalidRecordError, InvalidRecordError, InvalidRecordError
#           the same, not idempotent: ok, InvalidRecordError, ok, ok
# Reason: `classify_batch_error` treats the error as fatal for the producer. Its comment says that only the batch fails.
# Hits:   services with one long-lived producer. One bad record stops all their writes until they create a new producer.
#
# Needs JDK 17, Maven and python3.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m pip install --quiet --disable-pip-version-check --target . kafka-python==3.0.12
cat >pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion><groupId>a</groupId><artifactId>a</artifactId><version>1</version>
  <dependencies>
    <dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>4.4.0</version></dependency>
  </dependencies>
</project>
XML
mvn --batch-mode --quiet dependency:copy-dependencies -DoutputDirectory=jars
cat >Send.java <<'JAVA'
import java.util.*;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.StringSerializer;

/** Creates the topics, and sends the same records as the Python code. */
public class Send {
    public static void main(String[] arguments) throws Exception {
        try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", arguments[0]))) {
            var compacted = new NewTopic("prices", 1, (short) 1).configs(Map.of("cleanup.policy", "compact"));
            admin.createTopics(List.of(compacted, new NewTopic("orders", 1, (short) 1))).all().get();
        }
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "enable.idempotence", true);
        var results = new ArrayList<String>();
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (var record : new String[][] {{"prices", "a"}, {"prices", null}, {"prices", "b"}, {"orders", "c"}}) {
                try {
                    producer.send(new ProducerRecord<>(record[0], record[1], "7")).get();
                    results.add("ok");
                } catch (ExecutionException error) {
                    results.add(error.getCause().getClass().getSimpleName());
                }
            }
        }
        System.out.println(String.join(", ", results));
    }
}
JAVA
python3 - <<'PYTHON'
import atexit, logging, socket, subprocess
from kafka import KafkaProducer
from kafka.errors import KafkaError

logging.disable()
JAVA = ["java", "-Xmx512m", "-cp", "jars/*"]
sockets = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
server, controller = [f"127.0.0.1:{one.getsockname()[1]}" for one in sockets]
for one in sockets:
    one.close()

with open("broker.properties", "w") as file:
    print("node.id=0", "process.roles=broker,controller", "log.dirs=data", "controller.listener.names=CONTROLLER",
          f"listeners=PLAINTEXT://{server},CONTROLLER://{controller}", f"controller.quorum.voters=0@{controller}",
          "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT", sep="\n", file=file)
line = ["kafka.tools.StorageTool", "format", "-t", "ZmluZGluZ3Mtb2Yta2Fma2E", "-c", file.name]
subprocess.run(JAVA + line, check=True, capture_output=True)
broker = subprocess.Popen(JAVA + ["kafka.Kafka", file.name], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
atexit.register(lambda: (broker.kill(), broker.wait()))

def send(**settings):
    """Waits for each record before it sends the next one, so no two share a batch."""
    producer, results = KafkaProducer(bootstrap_servers=server, **settings), []
    for topic, key in [("prices", b"a"), ("prices", None), ("prices", b"b"), ("orders", b"c")]:
        try:
            producer.send(topic, key=key, value=b"7").get(timeout=30)
            results.append("ok")
        except KafkaError as error:
            results.append(type(error).__name__)
    producer.close(timeout=5)
    return ", ".join(results)

# Java's admin client waits until the broker has started.
java = subprocess.check_output(JAVA + ["Send.java", server], text=True, timeout=180).splitlines()[-1]
idempotent, plain = send(), send(enable_idempotence=False)
print(f"Java:                     {java}")
print(f"kafka-python:             {idempotent}")
print(f"the same, not idempotent: {plain}")
assert java == "ok, InvalidRecordException, ok, ok", "the behaviour of Java has changed"
assert idempotent == "ok, InvalidRecordError, InvalidRecordError, InvalidRecordError", "the behaviour has changed"
assert plain == "ok, InvalidRecordError, ok, ok", "the behaviour without idempotence has changed"
PYTHON
