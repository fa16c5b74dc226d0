import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** A load of {@code test_quotas.py} for the Java client. {@code quota_load.py} describes the arguments. */
public final class QuotaLoad {
    private static final byte[] VALUE = new byte[1_024];
    private static final int IN_FLIGHT = 5;
    private static final AtomicLong RECORDS = new AtomicLong();
    private static final CountDownLatch FIRST_RECORD = new CountDownLatch(1);

    public static void main(String[] arguments) throws InterruptedException {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        // Several clients with one id cannot all register their metrics.
        Map<String, Object> shared =
                Map.of("bootstrap.servers", arguments[0], "client.id", arguments[3], "metric.reporters", "");
        String topic = arguments[2];
        int size = Integer.parseInt(arguments[5]);
        Runnable load = arguments[1].equals("produce")
                ? () -> produce(new HashMap<>(shared), topic, size, arguments[6])
                : () -> consume(new HashMap<>(shared), topic, size);
        for (int number = 0; number < Integer.parseInt(arguments[4]); number++) {
            new Thread(load).start();
        }
        FIRST_RECORD.await();
        Thread.sleep(1_000 * Long.parseLong(arguments[7]));
        System.out.println(RECORDS.get());
        Runtime.getRuntime().halt(0);
    }

    private static void produce(Map<String, Object> settings, String topic, int size, String acks) {
        settings.put("acks", acks);
        settings.put("enable.idempotence", acks.equals("all"));
        settings.put("max.in.flight.requests.per.connection", IN_FLIGHT);
        settings.put("batch.size", size);
        settings.put("linger.ms", 100);
        settings.put("buffer.memory", Math.max((IN_FLIGHT + 1L) * size, 1L << 20));
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        while (true) {
            producer.send(new ProducerRecord<byte[], byte[]>(topic, 0, null, VALUE), (metadata, error) -> {
                if (error != null) {
                    fail(error);
                }
            });
        }
    }

    private static void consume(Map<String, Object> settings, String topic, int size) {
        settings.put("fetch.max.bytes", size);
        settings.put("max.partition.fetch.bytes", size);
        settings.put("auto.offset.reset", "earliest");
        var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(List.of(new TopicPartition(topic, 0)));
        while (true) {
            if (RECORDS.addAndGet(consumer.poll(Duration.ofSeconds(1)).count()) > 0) {
                FIRST_RECORD.countDown();
            }
        }
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
