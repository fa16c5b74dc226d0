// Measures the servers' CPU time for each record while the Java consumer follows many partitions, and only one of
// them gets records. The consumer uses fetch sessions, so the number of partitions should hardly matter.
//
// Usage: java -cp 'JARS/*' IdlePartitions.java SERVERS PID[,PID...] PARTITIONS...
//
// JARS is a folder with kafka-clients and what it needs. The processes must run on this machine. For each number of
// partitions, the program creates a topic, prints one line of JSON, and deletes the topic.

import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class IdlePartitions {
    static final int RECORDS_PER_SECOND = 500;
    static final int RECORD_BYTES = 1024;
    static final int STEADY_SECONDS = 3;
    static final int WARM_UP_SECONDS_MAX = 60;
    static final int SECONDS = 10;

    public static void main(String[] arguments) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", arguments[0]))) {
            for (var number : Arrays.copyOfRange(arguments, 2, arguments.length)) {
                var partitions = Optional.of(Integer.valueOf(number));
                var topic = new NewTopic("idle-" + System.nanoTime(), partitions, Optional.empty());
                admin.createTopics(List.of(topic)).all().get();
                measure(arguments[0], arguments[1], topic.name(), topic.numPartitions());
                admin.deleteTopics(List.of(topic.name())).all().get();
            }
        }
    }

    static void measure(String servers, String pids, String topic, int partitions) {
        Map<String, Object> producing = Map.of("bootstrap.servers", servers, "linger.ms", 0);
        Map<String, Object> consuming = Map.of("bootstrap.servers", servers);
        var bytes = new ByteArrayDeserializer();
        var timer = Executors.newSingleThreadScheduledExecutor();
        try (var producer = new KafkaProducer<>(producing, new ByteArraySerializer(), new ByteArraySerializer());
                var consumer = new KafkaConsumer<>(consuming, bytes, bytes)) {
            var all = IntStream.range(0, partitions).mapToObj(number -> new TopicPartition(topic, number)).toList();
            consumer.assign(all);
            all.forEach(partition -> consumer.seek(partition, 0));
            Runnable send = () -> producer.send(new ProducerRecord<>(topic, 0, null, new byte[RECORD_BYTES]));
            timer.scheduleAtFixedRate(send, 0, 1_000_000 / RECORDS_PER_SECOND, TimeUnit.MICROSECONDS);
            warmUp(consumer);
            long before = cpuNanos(pids);
            long records = consume(consumer, SECONDS);
            long micros = (cpuNanos(pids) - before) / 1000 / records;
            var line = "{\"partitions\": %d, \"records\": %d, \"server_us_per_record\": %d}%n";
            System.out.printf(line, partitions, records, micros);
        } finally {
            timer.shutdownNow();
        }
    }

    /** Returns once records arrive at the rate at which they are sent. A backlog would make each of them cheaper. */
    static void warmUp(KafkaConsumer<byte[], byte[]> consumer) {
        for (int second = 0, steady = 0; steady < STEADY_SECONDS; second++) {
            if (second == WARM_UP_SECONDS_MAX) {
                throw new IllegalStateException("records do not arrive at a steady rate; use an idle machine");
            }
            boolean isSteady = Math.abs(consume(consumer, 1) - RECORDS_PER_SECOND) <= RECORDS_PER_SECOND / 5;
            steady = isSteady ? steady + 1 : 0;
        }
    }

    /** Returns the number of records that arrive within the time. */
    static long consume(KafkaConsumer<byte[], byte[]> consumer, int seconds) {
        long records = 0;
        for (long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(seconds); System.nanoTime() - end < 0; ) {
            records += consumer.poll(Duration.ofMillis(100)).count();
        }
        return records;
    }

    static long cpuNanos(String pids) {
        var processes = Arrays.stream(pids.split(",")).map(pid -> ProcessHandle.of(Long.parseLong(pid)).orElseThrow());
        return processes.mapToLong(process -> process.info().totalCpuDuration().orElseThrow().toNanos()).sum();
    }
}
