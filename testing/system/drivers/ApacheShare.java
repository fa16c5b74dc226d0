import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Driver for the share consumer of Apache Kafka's Java client. {@code serve.py} describes the commands. */
public final class ApacheShare {
    private static final ObjectMapper JSON = new ObjectMapper();
    /** How long {@code lock} waits for the first record. */
    private static final Duration POLL = Duration.ofMillis(300);
    private static final List<ApacheShare> WORKERS = new ArrayList<>();

    private final KafkaShareConsumer<String, String> consumer;
    /** The records of the last {@code lock}. */
    private final List<ConsumerRecord<String, String>> held = new ArrayList<>();

    private ApacheShare(String servers, JsonNode request) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers,
                "group.id", request.get("group").asText(),
                "share.acknowledgement.mode", "explicit",
                "share.acquire.mode", request.get("record_limit").asBoolean() ? "record_limit" : "batch_optimized",
                "max.poll.records", request.get("records_max").asInt());
        consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(request.get("topic").asText()));
    }

    /** Answers until the standard input ends. */
    public static void main(String[] arguments) throws Exception {
        PrintStream answers = System.out;
        // Whatever the client prints is no answer.
        System.setOut(System.err);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            Map<String, Object> answer;
            try {
                answer = Collections.singletonMap("ok", answer(arguments[0], JSON.readTree(line)));
            } catch (Exception error) {
                error.printStackTrace();
                answer = Map.of("error", error.toString());
            }
            answers.println(JSON.writeValueAsString(answer));
            answers.flush();
        }
        // The threads of the client must not keep the process alive.
        Runtime.getRuntime().halt(0);
    }

    private static Object answer(String servers, JsonNode request) {
        int worker = request.path("worker").asInt();
        return switch (request.get("do").asText()) {
            case "share" -> {
                WORKERS.add(new ApacheShare(servers, request));
                yield WORKERS.size() - 1;
            }
            case "lock" -> WORKERS.get(worker).lock();
            case "settle" -> WORKERS.get(worker).settle(request.get("types"));
            case "stop" -> {
                WORKERS.get(worker).consumer.close();
                yield null;
            }
            default -> throw new IllegalArgumentException("unknown command: " + request);
        };
    }

    private Object lock() {
        held.clear();
        consumer.poll(POLL).forEach(held::add);
        return held.stream()
                .map(one -> List.of(one.partition(), one.offset(), one.deliveryCount().orElseThrow(), one.value()))
                .toList();
    }

    private Object settle(JsonNode types) {
        for (int place = 0; place < held.size(); place++) {
            String type = types.get(place).asText().toUpperCase(Locale.ROOT);
            consumer.acknowledge(held.get(place), AcknowledgeType.valueOf(type));
        }
        Map<Integer, String> results = new HashMap<>();
        consumer.commitSync()
                .forEach((place, error) -> results.put(place.partition(), error.map(Object::toString).orElse(null)));
        if (types.path(0).asText().equals("renew") && results.values().stream().allMatch(error -> error == null)) {
            // The client takes the next acknowledgement only after a poll has returned the renewed records again.
            do {
                lock();
            } while (held.isEmpty());
        }
        return results;
    }
}
