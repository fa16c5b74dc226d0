import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.DescribeShareGroupsOptions;
import org.apache.kafka.clients.admin.ListConfigResourcesOptions;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ShareGroupDescription;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Makes the calls of {@code kafka-share-groups.sh}, and those of {@code kafka-configs.sh} for a group. */
public final class ApacheShareAdmin {
    private static final String GROUP = "workers";
    private static final String RESET = "share.auto.offset.reset";
    private static final ConfigResource SETTINGS = new ConfigResource(ConfigResource.Type.GROUP, GROUP);
    private static final TopicPartition FULL = new TopicPartition("jobs", 0);
    private static final TopicPartition EMPTY = new TopicPartition("jobs", 1);

    private final String servers;
    private final Admin admin;

    private ApacheShareAdmin(String servers) {
        this.servers = servers;
        admin = Admin.create(Map.of("bootstrap.servers", servers));
    }

    /** The argument has the addresses of the nodes. */
    public static void main(String[] arguments) {
        try {
            ApacheShareAdmin test = new ApacheShareAdmin(arguments[0]);
            test.produce();
            test.settings();
            test.withMember();
            test.reset();
            test.delete();
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    private void produce() throws Exception {
        admin.createTopics(List.of(new NewTopic("jobs", 2, (short) 3))).all().get();
        Map<String, Object> settings = Map.of("bootstrap.servers", servers);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int number = 0; number < 10; number++) {
                producer.send(new ProducerRecord<>("jobs", 0, null, "job")).get();
            }
        }
    }

    /** A group has settings before it has members. Until then it is not listed. */
    private void settings() throws Exception {
        ApacheAdmin.same(setting().isDefault(), true);
        ApacheAdmin.fails(set("sometimes"), "InvalidConfigurationException");
        set("earliest").get();
        ApacheAdmin.same(setting().value(), "earliest");
        ApacheAdmin.same(setting().source(), ConfigEntry.ConfigSource.DYNAMIC_GROUP_CONFIG);
        var listed = admin.listConfigResources(Set.of(ConfigResource.Type.GROUP), new ListConfigResourcesOptions());
        ApacheAdmin.same(List.copyOf(listed.all().get()), List.of(SETTINGS));
        ApacheAdmin.same(groups(), List.of());
        ApacheAdmin.fails(admin.describeShareGroups(List.of(GROUP)).all(), "GroupIdNotFoundException");
    }

    /** Tools see the member and its progress, and cannot change the queues under it. */
    private void withMember() throws Exception {
        try (var consumer = consumer()) {
            ApacheAdmin.same(accept(consumer), List.of(0L, 1L, 2L, 3L));
            var members = List.copyOf(describe().members());
            ApacheAdmin.same(members.stream().map(member -> member.clientId()).toList(), List.of("worker"));
            ApacheAdmin.same(members.get(0).assignment().topicPartitions(), Set.of(FULL, EMPTY));
            ApacheAdmin.same(groups(), List.of("workers Stable"));
            ApacheAdmin.same(offsets(), Map.of(FULL, List.of(4L, 6L), EMPTY, List.of(0L, 0L)));
            ApacheAdmin.fails(admin.alterShareGroupOffsets(GROUP, Map.of(FULL, 0L)).all(), "GroupNotEmptyException");
            ApacheAdmin.fails(admin.deleteShareGroupOffsets(GROUP, Set.of("jobs")).all(), "GroupNotEmptyException");
            ApacheAdmin.fails(admin.deleteShareGroups(List.of(GROUP)).all(), "GroupNotEmptyException");
        }
        ApacheAdmin.until("an empty group", () -> describe().groupState() == GroupState.EMPTY);
    }

    /** A reset brings accepted records back. */
    private void reset() throws Exception {
        admin.alterShareGroupOffsets(GROUP, Map.of(FULL, 2L)).all().get();
        ApacheAdmin.same(offsets().get(FULL), List.of(2L, 8L));
        var unknown = Map.of(new TopicPartition("jobs", 2), 0L);
        ApacheAdmin.fails(admin.alterShareGroupOffsets(GROUP, unknown).all(), "UnknownTopicOrPartitionException");
        try (var consumer = consumer()) {
            ApacheAdmin.same(accept(consumer), List.of(2L, 3L, 4L, 5L));
        }
        ApacheAdmin.until("an empty group", () -> describe().groupState() == GroupState.EMPTY);
    }

    /** Without its offsets, a group keeps its settings. A deleted group loses them. */
    private void delete() throws Exception {
        admin.deleteShareGroupOffsets(GROUP, Set.of("jobs")).all().get();
        ApacheAdmin.same(offsets(), Map.of());
        try (var consumer = consumer()) {
            ApacheAdmin.same(accept(consumer), List.of(0L, 1L, 2L, 3L));
        }
        ApacheAdmin.until("an empty group", () -> describe().groupState() == GroupState.EMPTY);
        admin.deleteShareGroups(List.of(GROUP)).all().get();
        ApacheAdmin.same(groups(), List.of());
        ApacheAdmin.same(setting().isDefault(), true);
        ApacheAdmin.fails(admin.deleteShareGroups(List.of(GROUP)).all(), "GroupIdNotFoundException");
    }

    private KafkaShareConsumer<String, String> consumer() {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers,
                "group.id", GROUP,
                "client.id", "worker",
                "share.acquire.mode", "record_limit",
                "max.poll.records", 4);
        var consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("jobs"));
        return consumer;
    }

    /** Accepts the next records implicitly, and returns their offsets. */
    private static List<Long> accept(KafkaShareConsumer<String, String> consumer) throws Exception {
        List<Long> offsets = new ArrayList<>();
        ApacheAdmin.until("records", () -> {
            consumer.poll(Duration.ofMillis(300)).forEach(record -> offsets.add(record.offset()));
            return !offsets.isEmpty();
        });
        ApacheAdmin.same(consumer.commitSync().values().stream().map(error -> error.isEmpty()).toList(), List.of(true));
        return offsets;
    }

    /** The start and the lag of each queue. */
    private Map<TopicPartition, List<Long>> offsets() throws Exception {
        Map<TopicPartition, List<Long>> found = new HashMap<>();
        admin.listShareGroupOffsets(Map.of(GROUP, new ListShareGroupOffsetsSpec())).partitionsToOffsetInfo(GROUP).get()
                .forEach((place, queue) -> found.put(place, List.of(queue.startOffset(), queue.lag().orElseThrow())));
        return found;
    }

    private List<String> groups() throws Exception {
        return admin.listGroups(ListGroupsOptions.forShareGroups()).all().get().stream()
                .map(group -> group.groupId() + " " + group.groupState().orElseThrow())
                .toList();
    }

    private ShareGroupDescription describe() throws Exception {
        var options = new DescribeShareGroupsOptions().includeAuthorizedOperations(true);
        var group = admin.describeShareGroups(List.of(GROUP), options).all().get().get(GROUP);
        ApacheAdmin.same(group.authorizedOperations().size(), 5);
        return group;
    }

    private ConfigEntry setting() throws Exception {
        return admin.describeConfigs(List.of(SETTINGS)).all().get().get(SETTINGS).get(RESET);
    }

    private Future<Void> set(String value) {
        var change = new AlterConfigOp(new ConfigEntry(RESET, value), AlterConfigOp.OpType.SET);
        return admin.incrementalAlterConfigs(Map.of(SETTINGS, List.of(change))).all();
    }
}
