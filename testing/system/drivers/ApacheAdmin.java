import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.stream.Collectors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.DescribeTopicsOptions;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.PartitionReassignment;
import org.apache.kafka.clients.admin.QuorumInfo;
import org.apache.kafka.clients.admin.ScramCredentialInfo;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.clients.admin.TopicDescription;
import org.apache.kafka.clients.admin.UserScramCredentialDeletion;
import org.apache.kafka.clients.admin.UserScramCredentialUpsertion;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.TopicPartitionInfo;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AccessControlEntryFilter;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.quota.ClientQuotaFilter;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourcePatternFilter;
import org.apache.kafka.common.resource.ResourceType;

/** Makes the calls of Kafka's command line tools. {@code test_admin.py} has the arguments. */
public final class ApacheAdmin {
    private static final long MILLISECONDS_MAX = 120_000;

    private final String[] arguments;
    private final Admin admin;

    private ApacheAdmin(String[] arguments) {
        this.arguments = arguments;
        admin = login("SCRAM-SHA-512", "root", arguments[2]);
    }

    public static void main(String[] arguments) {
        try {
            ApacheAdmin test = new ApacheAdmin(arguments);
            test.users();
            test.quotas();
            test.filters();
            test.quorumAndSettings();
            test.elections();
            test.reassignments();
            test.replicas();
            test.pages();
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    /** A password works for its own mechanism, until it is removed. */
    private void users() throws Exception {
        ScramMechanism mechanism = ScramMechanism.SCRAM_SHA_256;
        ScramCredentialInfo info = new ScramCredentialInfo(mechanism, 16_384);
        admin.alterUserScramCredentials(List.of(new UserScramCredentialUpsertion("shop", info, "sesame"))).all().get();
        var slow = new UserScramCredentialUpsertion("shop", new ScramCredentialInfo(mechanism, 16_385), "other");
        fails(admin.alterUserScramCredentials(List.of(slow)).all(), "UnacceptableCredentialException: E2231");
        same(admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get(), Map.of());
        var users = admin.describeUserScramCredentials().all().get();
        same(users.keySet(), Set.of("root", "shop"));
        same(users.get("shop").credentialInfos(), List.of(info));
        for (String name : List.of("SCRAM-SHA-256", "PLAIN")) {
            try (Admin shop = login(name, "shop", "sesame")) {
                fails(shop.describeAcls(AclBindingFilter.ANY).values(), "ClusterAuthorizationException");
                fails(shop.listConfigResources().all(), "ClusterAuthorizationException");
                fails(shop.describeTopics(List.of("orders")).allTopicNames(), "TopicAuthorizationException");
            }
        }
        denied("SCRAM-SHA-512");
        admin.alterUserScramCredentials(List.of(new UserScramCredentialDeletion("shop", mechanism))).all().get();
        denied("SCRAM-SHA-256");
    }

    /** A byte rate is stored until it is removed. Kafka's other quotas are refused. */
    private void quotas() throws Exception {
        Map<String, String> parts = new HashMap<>(Map.of("user", "shop"));
        parts.put("client-id", null);
        ClientQuotaEntity entity = new ClientQuotaEntity(parts);
        alterQuota(entity, "producer_byte_rate", 1e6).get();
        fails(alterQuota(entity, "request_percentage", 50.0), "InvalidRequestException: E2234");
        var found = admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get();
        same(found, Map.of(entity, Map.of("producer_byte_rate", 1e6)));
        alterQuota(entity, "producer_byte_rate", null).get();
        same(admin.describeClientQuotas(ClientQuotaFilter.all()).entities().get(), Map.of());
    }

    private Future<Void> alterQuota(ClientQuotaEntity entity, String key, Double value) {
        var alteration = new ClientQuotaAlteration(entity, List.of(new ClientQuotaAlteration.Op(key, value)));
        return admin.alterClientQuotas(List.of(alteration)).all();
    }

    private void denied(String mechanism) throws Exception {
        try (Admin shop = login(mechanism, "shop", "sesame")) {
            fails(shop.listTopics().names(), "SaslAuthenticationException");
        }
    }

    /** The cluster selects the same ACLs as the filters of Kafka's own classes. */
    private void filters() throws Exception {
        List<AclBinding> all = new ArrayList<>(admin.describeAcls(AclBindingFilter.ANY).values().get());
        same(all.size(), 3);
        List<AclBinding> added = new ArrayList<>();
        for (String name : List.of("*", "ord", "orders", "orders-eu")) {
            for (PatternType type : List.of(PatternType.LITERAL, PatternType.PREFIXED)) {
                added.add(binding(name, type, AclOperation.READ, AclPermissionType.ALLOW));
                added.add(binding(name, type, AclOperation.DESCRIBE_CONFIGS, AclPermissionType.ALLOW));
                added.add(binding(name, type, AclOperation.READ, AclPermissionType.DENY));
            }
        }
        admin.createAcls(added).all().get();
        all.addAll(added);
        var topics = admin.describeTopics(List.of("orders"), new DescribeTopicsOptions().includeAuthorizedOperations(true));
        same(topics.allTopicNames().get().get("orders").authorizedOperations().size(), 8);
        var cluster = admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true));
        same(cluster.authorizedOperations().get().size(), 5);
        for (PatternType type : List.of(PatternType.ANY, PatternType.MATCH, PatternType.LITERAL, PatternType.PREFIXED)) {
            for (String name : new String[] {null, "*", "orders", "other", "kafka-cluster"}) {
                for (AclOperation operation : List.of(AclOperation.ANY, AclOperation.ALL, AclOperation.READ)) {
                    AclBindingFilter filter = new AclBindingFilter(
                            new ResourcePatternFilter(ResourceType.ANY, name, type),
                            new AccessControlEntryFilter(null, null, operation, AclPermissionType.ANY));
                    Set<AclBinding> expected = all.stream().filter(filter::matches).collect(Collectors.toSet());
                    same(Set.copyOf(admin.describeAcls(filter).values().get()), expected);
                }
            }
        }
        var ofShop = new AccessControlEntryFilter("User:shop", null, AclOperation.ANY, AclPermissionType.ANY);
        var deleted = admin.deleteAcls(List.of(new AclBindingFilter(ResourcePatternFilter.ANY, ofShop))).all().get();
        same(Set.copyOf(deleted), Set.copyOf(added));
        same(admin.describeAcls(AclBindingFilter.ANY).values().get().size(), 3);
    }

    private static AclBinding binding(String name, PatternType type, AclOperation operation, AclPermissionType permission) {
        return new AclBinding(
                new ResourcePattern(ResourceType.TOPIC, name, type),
                new AccessControlEntry("User:shop", "*", operation, permission));
    }

    private void quorumAndSettings() throws Exception {
        QuorumInfo quorum = admin.describeMetadataQuorum().quorumInfo().get();
        same(quorum.voters().size() + quorum.observers().size(), 4);
        same(quorum.nodes().keySet(), Set.of(0, 1, 2, 3));
        same(quorum.voters().stream().anyMatch(voter -> voter.replicaId() == quorum.leaderId()), true);
        var resources = admin.listConfigResources().all().get();
        same(resources.stream().map(ConfigResource::name).collect(Collectors.toSet()), Set.of("orders", "0", "1", "2", "3"));
        ConfigResource broker = new ConfigResource(ConfigResource.Type.BROKER, "2");
        Config settings = admin.describeConfigs(resources).all().get().get(broker);
        same(settings.get("node.id").value(), "2");
        same(settings.get("log.cleanup.policy").value(), "delete");
    }

    /** A node hands its leaders over, and an election brings them back. */
    private void elections() throws Exception {
        Set<TopicPartition> all =
                IntStream.range(0, 12).mapToObj(index -> new TopicPartition("orders", index)).collect(Collectors.toSet());
        until("preferred leaders", () -> admin.electLeaders(ElectionType.PREFERRED, null).partitions().get().isEmpty());
        fails(admin.electLeaders(ElectionType.UNCLEAN, all).all(), "PolicyViolationException: E2232");
        int node = describe("orders").partitions().get(0).leader().id();
        // The cluster may move them back by itself, before the election.
        until("an election that moves a leader", () -> {
            tidelog("cluster", "transfer-leader", "--node", "" + node, "--profile", arguments[4] + "/client.toml").waitFor();
            return admin.electLeaders(ElectionType.PREFERRED, all).partitions().get().containsValue(Optional.empty());
        });
        until("leaders on that node", () -> describe("orders").partitions().stream()
                .anyMatch(partition -> partition.leader() != null && partition.leader().id() == node));
    }

    /** A reassignment changes the number of replicas, and nothing else. */
    private void replicas() throws Exception {
        String profile = arguments[4] + "/client.toml";
        same(tidelog("channel", "create", "single", "--partitions", "1", "--replicas", "1", "--profile", profile).waitFor(), 0);
        until("the topic", () -> admin.listTopics().names().get().contains("single"));
        until("no moves", () -> admin.listPartitionReassignments().reassignments().get().isEmpty());
        int node = describe("single").partitions().get(0).replicas().get(0).id();
        int other = (node + 1) % 3;
        fails(reassign(), "NoReassignmentInProgressException");
        fails(reassign(other), "InvalidReplicaAssignmentException: E2763");
        reassign(node, other).get();
        until("the end of the moves", () -> admin.listPartitionReassignments().reassignments().get().isEmpty());
        until("three replicas", () -> describe("single").partitions().get(0).replicas().size() == 3);
        admin.deleteTopics(List.of("single")).all().get();
    }

    /** Without nodes, it cancels the reassignment. */
    private Future<Void> reassign(Integer... nodes) {
        var replicas = Optional.of(List.of(nodes)).filter(list -> !list.isEmpty()).map(NewPartitionReassignment::new);
        return admin.alterPartitionReassignments(Map.of(new TopicPartition("single", 0), replicas)).all();
    }

    /** The replicas of a node that leaves are listed while they move. */
    private void reassignments() throws Exception {
        until("no moves", () -> admin.listPartitionReassignments().reassignments().get().isEmpty());
        Process removal = tidelog("cluster", "remove-node", "3", "--dir", arguments[4]);
        Map<TopicPartition, PartitionReassignment> seen = new HashMap<>();
        while (removal.isAlive()) {
            seen.putAll(admin.listPartitionReassignments().reassignments().get());
        }
        same(removal.exitValue(), 0);
        same(seen.values().stream().anyMatch(move -> move.removingReplicas().equals(List.of(3))), true);
        until("the end of the moves", () -> admin.listPartitionReassignments().reassignments().get().isEmpty());
    }

    /** The pages of DescribeTopicPartitions add up to the answer of Metadata, which the client uses for topic ids. */
    private void pages() throws Exception {
        Map<String, Integer> sizes = Map.of("a", 2000, "b", 4096, "c", 3904);
        for (var size : sizes.entrySet()) {
            // The cluster continues a creation that takes longer than the request.
            var created = admin.createTopics(List.of(new NewTopic(size.getKey(), size.getValue(), (short) 3))).all();
            created.toCompletionStage().toCompletableFuture().exceptionally(error -> null).get();
        }
        until("the topics", () -> admin.listTopics().names().get().containsAll(sizes.keySet()));
        var options = new DescribeTopicsOptions().partitionSizeLimitPerResponse(1000);
        var paged = admin.describeTopics(List.of("a", "b", "bb", "c"), options).topicNameValues();
        fails(paged.get("bb"), "UnknownTopicOrPartitionException");
        for (String name : sizes.keySet()) {
            TopicDescription found = paged.get(name).get();
            same(found.partitions().size(), sizes.get(name));
            var byId = TopicCollection.ofTopicIds(List.of(found.topicId()));
            TopicDescription expected = admin.describeTopics(byId).allTopicIds().get().get(found.topicId());
            same(replicas(found).equals(replicas(expected)), true);
        }
    }

    /** The replicas of each partition, with their addresses and racks. */
    private static Map<Integer, Set<Node>> replicas(TopicDescription topic) {
        return topic.partitions().stream()
                .collect(Collectors.toMap(TopicPartitionInfo::partition, partition -> Set.copyOf(partition.replicas())));
    }

    private TopicDescription describe(String topic) throws Exception {
        return admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
    }

    private Admin login(String mechanism, String user, String password) {
        String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
        String settings = "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";";
        return Admin.create(Map.of(
                "bootstrap.servers", arguments[0],
                "security.protocol", "SASL_SSL",
                "ssl.truststore.type", "PEM",
                "ssl.truststore.location", arguments[1],
                "sasl.mechanism", mechanism,
                "sasl.jaas.config", settings.formatted(module, user, password)));
    }

    private Process tidelog(String... words) throws Exception {
        List<String> line = new ArrayList<>(List.of(arguments[3]));
        line.addAll(List.of(words));
        return new ProcessBuilder(line).inheritIO().start();
    }

    static void same(Object found, Object expected) {
        if (!Objects.equals(found, expected)) {
            throw new AssertionError("found %s, expected %s".formatted(found, expected));
        }
    }

    static void fails(Future<?> result, String expected) throws Exception {
        try {
            same(result.get(), expected);
        } catch (ExecutionException error) {
            if (!error.getCause().toString().contains(expected)) {
                throw error;
            }
        }
    }

    static void until(String what, Callable<Boolean> condition) throws Exception {
        long end = System.currentTimeMillis() + MILLISECONDS_MAX;
        while (!condition.call()) {
            if (System.currentTimeMillis() > end) {
                throw new AssertionError("not in time: " + what);
            }
            Thread.sleep(50);
        }
    }
}
