import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;

/** Prints the next value of a topic as the application `enricher`, and commits. Arguments: servers, topic, protocol, folder. */
public class StreamsGroup {
    public static void main(String[] arguments) throws Exception {
        var handled = new CountDownLatch(1);
        var builder = new StreamsBuilder();
        builder.stream(arguments[1]).foreach((key, value) -> {
            System.out.println(value);
            handled.countDown();
        });
        var settings = Map.of(
                "bootstrap.servers", arguments[0],
                "application.id", "enricher",
                "group.protocol", arguments[2],
                "state.dir", arguments[3],
                "default.key.serde", Serdes.StringSerde.class,
                "default.value.serde", Serdes.StringSerde.class);
        var application = new KafkaStreams(builder.build(), new StreamsConfig(settings));
        application.start();
        handled.await();
        application.close(Duration.ofSeconds(60));
    }
}
