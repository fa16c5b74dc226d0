"""Steps about topics and their settings. `run` is the `Sequence`."""

TOPIC = 2
TIMEOUT = {"timeout_ms": 60_000}
SET, DELETE, APPEND, SUBTRACT = range(4)
# No value lets a broker remove a record during a sequence.
SETTINGS = {
    "cleanup.policy": ["delete", "compact", "compact,delete"],
    "retention.ms": ["-1", "86400000"],
    "retention.bytes": ["-1", "1073741824"],
    "segment.bytes": ["1048576", "16777216"],
    "segment.ms": ["86400000"],
    "max.message.bytes": ["1000", "2000000"],
    "message.timestamp.type": ["CreateTime", "LogAppendTime"],
    "message.timestamp.before.max.ms": ["60000", "9223372036854775807"],
    "min.insync.replicas": ["1"],
    "min.compaction.lag.ms": ["0", "60000"],
    "delete.retention.ms": ["1000", "86400000"],
    "min.cleanable.dirty.ratio": ["0.1", "0.5"],
    "compression.type": ["producer"],
    "unclean.leader.election.enable": ["false"],
    "preallocate": ["false"],
    "flush.messages": ["1000"],
}
BAD_SETTINGS = [
    ("no.such.setting", "1"),
    ("retention.ms", "soon"),
    ("retention.ms", "-2"),
    ("cleanup.policy", "shred"),
    ("segment.bytes", "1"),
    ("max.message.bytes", "-1"),
    ("message.timestamp.type", "Never"),
    ("min.insync.replicas", "0"),
    ("min.cleanable.dirty.ratio", "1.5"),
    ("compression.type", "zip"),
    ("preallocate", "perhaps"),
]


def some_settings(run, count):
    chosen = {name: run.pick(SETTINGS[name]) for name in run.random.sample(sorted(SETTINGS), count)}
    if run.chance(0.15):
        chosen.update([run.pick(BAD_SETTINGS)])
    return [{"name": name, "value": value} for name, value in chosen.items()]


def setting_facts(configs):
    return ["a bad setting" for config in configs if (config["name"], config["value"]) in BAD_SETTINGS]


def look_up(run, name):
    """Learns the id, the partitions and the leader epochs of a topic."""
    body = {"topics": [{"name": name}], "allow_auto_topic_creation": False}
    found = run.ask("Metadata", body, version=12, is_user=False)["topics"][name]
    if found["error_code"] == "NONE":
        run.add_topic(name, found["topic_id"], len(found["partitions"]))


def first_topic(run, name=None):
    name = name or run.new_name("topic")
    topic = {"name": name, "num_partitions": run.pick([1, 2, 3]), "replication_factor": 1}
    run.ask("CreateTopics", {"topics": [topic], **TIMEOUT}, is_user=False)
    look_up(run, name)


def create_topics(run):
    version = run.version("CreateTopics")
    topic = {"name": run.new_name("topic"), "num_partitions": run.pick([1, 2]), "replication_factor": 1}
    topic["configs"] = some_settings(run, run.pick([0, 1, 3]))
    assigned = {"num_partitions": -1, "replication_factor": -1}
    on_broker = [{"partition_index": 0, "broker_ids": [0]}]
    changes = {
        "": {},
        "default numbers": assigned,
        "an existing topic": {"name": run.topic(may_be_unknown=False).name},
        "a bad name": {"name": run.pick([f"{run.prefix}a b", run.prefix + "x" * 250, "", ".."])},
        "no partitions": {"num_partitions": run.pick([0, -2])},
        "a bad number of replicas": {"replication_factor": run.pick([0, -2, 2, 3])},
        "an assignment": assigned | {"assignments": on_broker},
        "an assignment and numbers": {"assignments": on_broker},
        "an unknown broker": assigned | {"assignments": [{"partition_index": 0, "broker_ids": [7]}]},
        "a null value": {"configs": [{"name": "retention.ms", "value": None}]},
        "a repeated topic": {},
    }
    fact = run.fault(list(changes)[1:], 0.5)
    if fact:
        # Each broker may report either of two mistakes.
        topic["configs"] = []
    topic |= changes[fact]
    topics = [topic, topic] if fact == "a repeated topic" else [topic]
    body = {"topics": topics, "validate_only": run.chance(0.2), **TIMEOUT}
    facts = [fact, body["validate_only"] and "only a validation", *setting_facts(topic["configs"])]
    answer = run.ask("CreateTopics", body, *facts, version=version)
    if not run.errors(answer):
        look_up(run, topic["name"])


def delete_topics(run):
    version = run.version("DeleteTopics")
    topic = run.topic()
    fact = run.fault(["a repeated topic"], 0.1)
    by_id = version >= 6 and run.chance(0.5)
    copies = 2 if fact else 1
    named = {"name": None, "topic_id": topic.id} if by_id else {"name": topic.name}
    body = {"topics": [named] * copies, "topic_names": [topic.name] * copies, **TIMEOUT}
    if not run.errors(run.ask("DeleteTopics", body, fact, by_id and "a topic id", *topic.facts, version=version)):
        run.remove_topic(topic)
        if not run.topics:
            first_topic(run)


def create_again(run):
    topic = run.topic(may_be_unknown=False)
    run.ask("DeleteTopics", {"topic_names": [topic.name], **TIMEOUT}, version=5, is_user=False)
    run.remove_topic(topic)
    run.missing.pop()
    for producer in filter(None, [*run.producers, run.transaction.producer]):
        producer.batches = {place: sent for place, sent in producer.batches.items() if place[0] != topic.name}
    first_topic(run, topic.name)
    partitions = [{"partition_index": partition, "timestamp": -1} for partition in range(3)]
    body = {"replica_id": -1, "topics": [{"name": topic.name, "partitions": partitions}]}
    run.ask("ListOffsets", body, "a topic that is created again", version=3, is_user=False)
    body = {"group_id": run.group.name, "topics": [{"name": topic.name, "partition_indexes": [0, 1, 2]}]}
    run.ask("OffsetFetch", body, "a topic that is created again", version=1, is_user=False)


def create_partitions(run):
    topic = run.topic()
    more = run.pick([1, 1, 1, 0, -1])
    fact = run.fault(["an assignment", "an unknown broker", "a repeated topic"]) if more == 1 else ""
    assignments = {"an assignment": [{"broker_ids": [0]}], "an unknown broker": [{"broker_ids": [7]}]}.get(fact)
    asked = {"name": topic.name, "count": topic.partitions + more, "assignments": assignments}
    body = {"topics": [asked] * (2 if fact == "a repeated topic" else 1), "validate_only": run.chance(0.2), **TIMEOUT}
    if not run.errors(run.ask("CreatePartitions", body, fact, *topic.facts)):
        look_up(run, topic.name)


def metadata(run):
    version = run.version("Metadata")
    topics = run.some_topics()
    fact = run.fault(["all topics", "a topic id", "a new topic", "a bad name"], 0.4)
    # Before version 4, each request may create topics.
    named = [{"name": topic.name} for topic in topics if version >= 4 or not topic.facts]
    if fact == "a topic id":
        version = run.version("Metadata", 12)
        named = [{"name": None, "topic_id": topic.id} for topic in topics]
    elif fact == "a new topic":
        named = [{"name": run.new_name("topic")}]
    elif fact == "a bad name":
        named = [{"name": f"{run.prefix}a b"}]
    elif fact == "all topics" or not named:
        fact = "all topics"
        named = None
    body = {"topics": named, "allow_auto_topic_creation": fact == "a new topic"}
    body |= {f"include_{kind}_authorized_operations": run.chance(0.3) for kind in ["cluster", "topic"]}
    answer = run.ask("Metadata", body, fact, version=version)
    if fact == "a new topic" and not run.errors(answer):
        look_up(run, named[0]["name"])


def describe_topic_partitions(run):
    topics = sorted(run.some_topics(), key=lambda topic: topic.name)
    body = {"topics": [{"name": topic.name} for topic in topics], "response_partition_limit": run.pick([1, 2, 2_000])}
    if run.chance(0.3):
        body["cursor"] = {"topic_name": topics[0].name, "partition_index": run.pick([0, 1])}
    run.ask("DescribeTopicPartitions", body)


def describe_cluster(run):
    run.ask("DescribeCluster", {"include_cluster_authorized_operations": run.chance(0.5)})


def resource(topic):
    return {"resource_type": TOPIC, "resource_name": topic.name}


def describe_configs(run, topic=None):
    keys = run.pick([None, [*run.random.sample(sorted(SETTINGS), 3), "no.such.setting"]])
    resources = [resource(topic or run.topic()) | {"configuration_keys": keys}]
    body = {"resources": resources, "include_synonyms": run.chance(0.2), "include_documentation": run.chance(0.2)}
    run.ask("DescribeConfigs", body, body["include_synonyms"] and "synonyms")


def alter_configs(run):
    topic = run.topic()
    configs = some_settings(run, run.pick([0, 1, 3]))
    fact = configs and run.fault(["a repeated setting"], 0.1)
    resources = [resource(topic) | {"configs": configs * 2 if fact else configs}]
    run.ask("AlterConfigs", {"resources": resources, "validate_only": run.chance(0.2)}, fact, *topic.facts)
    describe_configs(run, topic)


def alter_configs_incrementally(run):
    topic = run.topic()
    configs = [one | {"config_operation": run.pick([SET, SET, DELETE])} for one in some_settings(run, run.pick([1, 2]))]
    in_list = {"config_operation": run.pick([APPEND, SUBTRACT])}
    special = {
        "a change of a list": [{"name": "cleanup.policy", "value": "compact"} | in_list],
        "a number as a list": [{"name": "retention.ms", "value": "86400000"} | in_list],
        "a repeated setting": [{"name": "retention.ms", "value": "-1", "config_operation": SET}] * 2,
        "a null value": [{"name": "retention.ms", "value": None, "config_operation": SET}],
    }
    fact = run.fault(list(special), 0.35)
    resources = [resource(topic) | {"configs": special.get(fact, configs)}]
    run.ask("IncrementalAlterConfigs", {"resources": resources, "validate_only": run.chance(0.2)}, fact, *topic.facts)
    describe_configs(run, topic)


TOPIC_STEPS = {create_topics: 4, delete_topics: 2, create_partitions: 2, metadata: 4}
TOPIC_STEPS |= {describe_topic_partitions: 2, describe_cluster: 1, create_again: 0.3}
SETTING_STEPS = {describe_configs: 1, alter_configs: 1, alter_configs_incrementally: 2}
