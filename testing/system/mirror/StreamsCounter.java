import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.Topology;
import org.apache.kafka.streams.processor.StateRestoreListener;

/**
 * Counts the values of a topic by their first word, exactly once, and writes each new count to another topic.
 *
 * <p>Arguments: servers, application id, input, output, state directory. Whenever it begins to process, it prints how many records
 * it has restored from the changelog. It closes gracefully when its standard input ends, and exits with 1 after an error.
 */
public class StreamsCounter {
    public static void main(String[] arguments) throws Exception {
        var topology = topology(arguments[2], arguments[3]);
        var settings = settings(arguments[0], arguments[1], arguments[4]);
        var application = new KafkaStreams(topology, new StreamsConfig(settings));
        var restored = new Restored();
        application.setGlobalStateRestoreListener(restored);
        application.setStateListener((state, previous) -> report(state, restored));
        application.start();

        System.in.readAllBytes();
        var isClosed = application.close(Duration.ofSeconds(60));
        System.exit(isClosed ? 0 : 1);
    }

    /** The new key needs a repartition topic, and the count a changelog. */
    static Topology topology(String input, String output) {
        var builder = new StreamsBuilder();
        builder.<String, String>stream(input)
                .groupBy((key, value) -> value.split(" ")[0])
                .count()
                .toStream()
                .mapValues(count -> count.toString())
                .to(output);
        return builder.build();
    }

    static Map<String, Object> settings(String servers, String id, String directory) {
        var settings = new HashMap<String, Object>();
        settings.put("bootstrap.servers", servers);
        settings.put("application.id", id);
        settings.put("state.dir", directory);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("replication.factor", 3);
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, each input has one output.
        settings.put("statestore.cache.max.bytes", 0);
        // Streams deletes the processed records of a repartition topic. By default, it does so only every 30 s.
        settings.put("repartition.purge.interval.ms", 2_000);
        settings.put("commit.interval.ms", 500);
        return settings;
    }

    static void report(KafkaStreams.State state, Restored restored) {
        if (state == KafkaStreams.State.RUNNING) {
            System.out.println("running after " + restored.records + " restored records");
        }
        if (state == KafkaStreams.State.ERROR) {
            Runtime.getRuntime().halt(1);
        }
    }

    static class Restored implements StateRestoreListener {
        final AtomicLong records = new AtomicLong();

        @Override
        public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

        @Override
        public void onBatchRestored(TopicPartition partition, String store, long last, long count) {
            records.addAndGet(count);
        }

        @Override
        public void onRestoreEnd(TopicPartition partition, String store, long count) {}
    }
}
