import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.GroupListing;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.OffsetOutOfRangeException;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeaders;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Driver for the Java client of Apache Kafka. {@code serve.py} describes the commands. */
public final class ApacheClient {
    private static final ObjectMapper JSON = new ObjectMapper();
    /** How long {@code poll} waits for the first record. */
    private static final Duration POLL = Duration.ofMillis(300);
    private static final String GROUP_PROTOCOL = System.getProperty("group.protocol", "classic");
    /** The key of all records of transactions. */
    private static final String ZERO_KEY = "\0\0\0\0";
    /** Time limit of {@code check}. */
    private static final ListTopicsOptions CHECK = new ListTopicsOptions().timeoutMs(15_000);

    /** The settings of all connections. */
    private final Map<String, Object> connection = new HashMap<>();
    private final Map<String, KafkaProducer<String, String>> producers = new HashMap<>();
    private final Admin admin;
    private Member member;
    private Stream stream;
    /** The producer of {@code append}. */
    private KafkaProducer<String, String> appender;
    private KafkaProducer<String, String> transactional;
    /** The consumer of committed records. */
    private KafkaConsumer<String, String> subscriber;

    private ApacheClient(String[] arguments) throws IOException {
        connection.put("bootstrap.servers", arguments[0]);
        JsonNode settings = JSON.readTree(System.getenv().getOrDefault("KAFKA_SETTINGS", "{}"));
        settings.properties().forEach(setting -> connection.put(setting.getKey(), setting.getValue().asText()));
        if (arguments.length > 1) {
            JsonNode login = JSON.readTree(new File(arguments[1]));
            connection.putAll(login(login));
            if (login.has("token_url")) {
                connection.putAll(tokens(login));
            }
        }
        admin = Admin.create(connection);
    }

    /** Answers until the standard input ends. */
    public static void main(String[] arguments) throws Exception {
        PrintStream answers = System.out;
        // Whatever the client prints is no answer.
        System.setOut(System.err);
        ApacheClient client = new ApacheClient(arguments);
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            Map<String, Object> answer;
            try {
                answer = Collections.singletonMap("ok", client.answer(JSON.readTree(line)));
            } catch (Exception error) {
                StringWriter text = new StringWriter();
                error.printStackTrace(new PrintWriter(text, true));
                answer = Map.of("error", text.toString());
            }
            answers.println(JSON.writeValueAsString(answer));
            answers.flush();
        }
        // The threads of the client must not keep the process alive.
        Runtime.getRuntime().halt(0);
    }

    /** The settings for TLS and for {@code login}, with the names that {@code serve.py} describes. */
    private static Map<String, Object> login(JsonNode login) {
        String mechanism = login.get("mechanism").asText();
        String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
        String settings = "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";"
                .formatted(module, login.get("user").asText(), login.get("password").asText());
        return Map.of(
                "security.protocol", "SASL_SSL",
                "ssl.truststore.type", "PEM",
                "ssl.truststore.location", login.get("ca").asText(),
                "sasl.mechanism", mechanism,
                "sasl.jaas.config", settings);
    }

    /** The settings that get tokens by client credentials. */
    private static Map<String, Object> tokens(JsonNode login) {
        String url = login.get("token_url").asText();
        String classes = "org.apache.kafka.common.security.oauthbearer.";
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", url);
        return Map.of(
                "sasl.jaas.config", classes + "OAuthBearerLoginModule required;",
                "sasl.login.callback.handler.class", classes + "OAuthBearerLoginCallbackHandler",
                "sasl.oauthbearer.token.endpoint.url", url,
                "sasl.oauthbearer.client.credentials.client.id", login.get("user").asText(),
                "sasl.oauthbearer.client.credentials.client.secret", login.get("password").asText());
    }

    private Object answer(JsonNode request) throws Exception {
        String topic = request.path("topic").asText();
        return switch (request.get("do").asText()) {
            case "send" -> send(topic, request);
            case "new_producer" -> newProducer(request.get("idempotent").asBoolean());
            case "append" -> append(topic, request.get("records"));
            case "read" -> read(new TopicPartition(topic, request.get("partition").asInt()));
            case "join" -> join(topic, request);
            case "poll" -> member.take();
            case "assigned" -> member.partitions;
            case "leave" -> member.leave();
            case "create" -> create(new NewTopic(topic, request.get("partitions").asInt(), (short) 3));
            case "describe" -> describe(topic);
            case "groups" -> admin.listGroups().all().get().stream().map(GroupListing::groupId).toList();
            case "delete" -> admin.deleteTopics(List.of(topic)).all().get();
            case "check" -> admin.listTopics(CHECK).names().get();
            case "stream" -> stream(request);
            case "delivered" -> stream.delivered.size();
            case "offsets" -> stream.offsets;
            case "finish" -> stream.finish();
            case "transactional" -> transactional(request);
            case "begin" -> run(transactional::beginTransaction);
            case "write" -> write(topic, request.get("records"));
            case "commit" -> run(transactional::commitTransaction);
            case "abort" -> run(transactional::abortTransaction);
            case "subscribe" -> subscribe(topic, request);
            case "take" -> take();
            case "stage" -> stage(topic, request.get("positions"));
            default -> throw new IllegalArgumentException(request.toString());
        };
    }

    private Object send(String topic, JsonNode request) throws Exception {
        KafkaProducer<String, String> producer = producers.computeIfAbsent(
                request.get("codec").asText(),
                codec -> new KafkaProducer<>(
                        with(Map.of("compression.type", codec)),
                        new StringSerializer(),
                        new StringSerializer()));
        for (Future<?> one : sendAll(producer, topic, request.get("partition").asInt(), request.get("records"))) {
            one.get();
        }
        return null;
    }

    private static List<Future<RecordMetadata>> sendAll(
            KafkaProducer<String, String> producer, String topic, int partition, JsonNode records) {
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        for (JsonNode record : records) {
            RecordHeaders headers = new RecordHeaders();
            for (JsonNode header : record.get(2)) {
                headers.add(header.get(0).asText(), header.get(1).asText().getBytes(StandardCharsets.UTF_8));
            }
            String key = record.get(0).textValue();
            String value = record.get(1).textValue();
            sent.add(producer.send(new ProducerRecord<>(topic, partition, key, value, headers)));
        }
        return sent;
    }

    private Object newProducer(boolean isIdempotent) {
        Map<String, Object> settings = with(Map.of("enable.idempotence", isIdempotent, "batch.size", 0));
        appender = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
        return null;
    }

    private Object append(String topic, JsonNode records) throws InterruptedException {
        List<Object> outcomes = new ArrayList<>();
        for (Future<RecordMetadata> one : sendAll(appender, topic, 0, records)) {
            try {
                outcomes.add(Map.of("offset", one.get().offset()));
            } catch (ExecutionException failure) {
                boolean isConflict = failure.getCause() instanceof OffsetOutOfRangeException;
                outcomes.add(Map.of(isConflict ? "conflict" : "error", failure.getCause().toString()));
            }
        }
        return outcomes;
    }

    private Object stream(JsonNode request) {
        stream = new Stream(with(Map.of()), request);
        stream.start();
        return null;
    }

    /** Sends the records of a plan again and again, each time with a new producer. */
    private static final class Stream extends Thread {
        private final Map<String, Object> settings;
        private final JsonNode request;
        private final BlockingQueue<String> delivered = new LinkedBlockingQueue<>();
        private final BlockingQueue<String> errors = new LinkedBlockingQueue<>();
        private final Map<String, Long> offsets = Collections.synchronizedMap(new HashMap<>());
        private final List<Thread> closing = new ArrayList<>();
        private volatile boolean isOver;

        private Stream(Map<String, Object> settings, JsonNode request) {
            this.settings = settings;
            this.request = request;
        }

        @Override
        public void run() {
            try {
                for (int number = 0; !isOver; number++) {
                    var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                    follow(producer, number);
                    // It waits for its reports while the next one sends.
                    Thread close = new Thread(producer::close);
                    closing.add(close);
                    close.start();
                }
            } catch (Exception error) {
                errors.add("the producer has stopped: " + error);
            }
        }

        private void follow(KafkaProducer<String, String> producer, int number) throws InterruptedException {
            String topic = request.get("topic").asText();
            for (JsonNode step : request.get("plan")) {
                if (isOver) {
                    return;
                }
                Thread.sleep(request.get("pause_ms").asLong());
                String value = number + " " + step.get(1).asText();
                producer.send(new ProducerRecord<>(topic, step.get(0).asInt(), null, value), (place, error) -> {
                    if (error == null) {
                        delivered.add(value);
                        offsets.put(value, place.offset());
                    } else {
                        errors.add(value + ": " + error);
                    }
                });
            }
        }

        private Object finish() throws InterruptedException {
            isOver = true;
            join();
            for (Thread close : closing) {
                close.join();
            }
            return List.of(delivered, errors);
        }
    }

    private Object read(TopicPartition place) {
        List<Object> records = new ArrayList<>();
        try (KafkaConsumer<String, String> consumer = consumer(Map.of("enable.auto.commit", false))) {
            consumer.assign(List.of(place));
            long end = consumer.endOffsets(List.of(place)).get(place);
            consumer.seekToBeginning(List.of(place));
            while (consumer.position(place) < end) {
                for (ConsumerRecord<String, String> record : consumer.poll(POLL)) {
                    List<Object> headers = new ArrayList<>();
                    for (Header header : record.headers()) {
                        String text = new String(header.value(), StandardCharsets.UTF_8);
                        headers.add(List.of(header.key(), text));
                    }
                    records.add(Arrays.asList(record.key(), record.value(), headers));
                }
            }
        }
        return records;
    }

    private static Object run(Runnable step) {
        step.run();
        return null;
    }

    private Object transactional(JsonNode request) {
        if (transactional != null) {
            transactional.close(Duration.ZERO);
        }
        Map<String, Object> settings = Map.of(
                "transactional.id", request.get("id").asText(),
                "transaction.timeout.ms", request.get("timeout_ms").asInt(),
                "delivery.timeout.ms", request.get("send_ms").asInt(),
                "request.timeout.ms", request.get("send_ms").asInt(),
                "linger.ms", 0);
        transactional = new KafkaProducer<>(with(settings), new StringSerializer(), new StringSerializer());
        return run(transactional::initTransactions);
    }

    private Object write(String topic, JsonNode records) throws Exception {
        List<Future<?>> sent = new ArrayList<>();
        for (JsonNode record : records) {
            String value = record.get(1).asText();
            sent.add(transactional.send(new ProducerRecord<>(topic, record.get(0).asInt(), ZERO_KEY, value)));
        }
        for (Future<?> one : sent) {
            one.get();
        }
        return null;
    }

    private Object subscribe(String topic, JsonNode request) {
        if (subscriber != null) {
            subscriber.close();
        }
        Map<String, Object> settings = memberSettings(request, "earliest");
        settings.putAll(Map.of("enable.auto.commit", false, "isolation.level", "read_committed"));
        subscriber = consumer(settings);
        return run(() -> subscriber.subscribe(List.of(topic)));
    }

    private Object take() {
        List<Object> records = new ArrayList<>();
        subscriber.poll(POLL).forEach(one -> records.add(List.of(one.partition(), one.offset(), one.value())));
        return records;
    }

    private Object stage(String topic, JsonNode positions) {
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        for (JsonNode position : positions) {
            var offset = new OffsetAndMetadata(position.get(1).asLong());
            offsets.put(new TopicPartition(topic, position.get(0).asInt()), offset);
        }
        return run(() -> transactional.sendOffsetsToTransaction(offsets, subscriber.groupMetadata()));
    }

    private static Map<String, Object> memberSettings(JsonNode request, String reset) {
        Map<String, Object> settings = new HashMap<>(Map.of(
                "group.id", request.get("group").asText(),
                "group.protocol", GROUP_PROTOCOL,
                "auto.offset.reset", reset));
        // With the newer group protocol, the broker chooses these times.
        if (GROUP_PROTOCOL.equals("classic")) {
            settings.put("session.timeout.ms", request.get("session_ms").asInt());
            settings.put("heartbeat.interval.ms", request.get("heartbeat_ms").asInt());
        }
        return settings;
    }

    private Object join(String topic, JsonNode request) {
        member = new Member(topic, consumer(memberSettings(request, request.get("reset").asText())));
        member.start();
        return null;
    }

    private Object create(NewTopic topic) throws Exception {
        return admin.createTopics(List.of(topic)).all().get();
    }

    private Object describe(String topic) throws Exception {
        ConfigResource resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        Config settings = admin.describeConfigs(List.of(resource)).all().get().get(resource);
        TopicDescription found = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
        return List.of(found.partitions().size(), Long.parseLong(settings.get("segment.bytes").value()));
    }

    private KafkaConsumer<String, String> consumer(Map<String, Object> settings) {
        return new KafkaConsumer<>(with(settings), new StringDeserializer(), new StringDeserializer());
    }

    private Map<String, Object> with(Map<String, Object> settings) {
        Map<String, Object> all = new HashMap<>(connection);
        all.putAll(settings);
        return all;
    }

    /** Reads for ever, as applications do. A client that is not polled takes part in no rebalance. */
    private static final class Member extends Thread {
        private final String topic;
        private final KafkaConsumer<String, String> consumer;
        private final BlockingQueue<String> values = new LinkedBlockingQueue<>();
        private volatile List<Integer> partitions = List.of();
        private volatile boolean isLeaving;
        private volatile Exception error;

        private Member(String topic, KafkaConsumer<String, String> consumer) {
            this.topic = topic;
            this.consumer = consumer;
        }

        @Override
        public void run() {
            // Closing it commits, and leaves the group.
            try (consumer) {
                if (topic.startsWith("^")) {
                    consumer.subscribe(new SubscriptionPattern(topic));
                } else {
                    consumer.subscribe(List.of(topic));
                }
                while (!isLeaving) {
                    consumer.poll(POLL).forEach(record -> values.add(record.value()));
                    var assigned = consumer.assignment().stream().map(TopicPartition::partition);
                    partitions = assigned.sorted().toList();
                }
            } catch (Exception failure) {
                error = failure;
            }
        }

        private List<String> take() throws Exception {
            check();
            List<String> taken = new ArrayList<>();
            String first = values.poll(POLL.toMillis(), TimeUnit.MILLISECONDS);
            if (first != null) {
                taken.add(first);
                values.drainTo(taken);
            }
            return taken;
        }

        private Object leave() throws Exception {
            isLeaving = true;
            join();
            check();
            return null;
        }

        private void check() throws Exception {
            if (error != null) {
                throw error;
            }
        }
    }
}
