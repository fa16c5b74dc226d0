"""The two brokers, and the translation of all that a broker may choose freely.

Requests and answers of a sequence use names instead of such values. So both brokers get the same request, and their
answers can be equal. Everything that this module does not map is compared as it is.

| value | becomes |
|---|---|
| id of a topic, producer, member or fetch session | a name with the step that first showed it. It must stay the same |
| epoch of a member of KIP-848 | a name, if it is that of its last heartbeat |
| epoch of its group | `an epoch` |
| leader epoch | its distance from the epoch that Metadata first showed for the partition |
| host, port, cluster id | `own`, if it is that of the broker |
| time of the broker's clock | `now`, if it lies within the sequence |
| text for people | nothing |
| order of a list whose items have keys | nothing |
| topic, group or transactional id of another sequence | nothing |
"""

import re
import time
import uuid

from kafka import errors

from system.differences.wire import CLASSES, Connection, add_classes, decode_batches, encode_batch
from system.harness.apache import USERS
from system.harness.processes import until

USER = "shop"
IDS = {"topic_id": "topic", "producer_id": "producer", "member_id": "member", "leader": "member"}
IDS |= {"session_id": "session"}
TEXTS = {"error_message", "batch_index_error_message", "documentation"}
TIMES = {"timestamp", "max_timestamp", "last_timestamp", "log_append_time_ms", "transaction_start_time_ms"}
PARTITIONS = ["partition", "partition_index", "index"]
# The fields that identify an item of a list. Items without any are identified by their place.
KEYS = [*PARTITIONS, "name", "topic", "key", "group_id", "transactional_id", "member_id", "node_id", "broker_id"]
KEYS += ["resource_type", "resource_name", "pattern_type", "principal", "host", "operation", "permission_type"]
FIRST_KEYS = {"records": "last_offset", "content": "offset", "active_producers": "producer_id"}
FIRST_KEYS |= {"aborted_transactions": "first_offset", "brokers": None, "coordinators": "key"}
# Ids that no broker has given out.
UNKNOWN = {"topic": uuid.UUID(int=77), "producer": 1 << 40, "member": "nobody"}
OF_A_SEQUENCE = re.compile(r"s\d+-")


def wait(what, condition):
    return until(what, condition, pause_max=0.05)


def error_name(code):
    return getattr(errors.for_code(code), "message", None) or str(code) if code else "NONE"


class Broker:
    """A broker with a listener for administrators, and one for `USER`."""

    def __init__(self, address, sasl_address):
        self.addresses = {False: address, True: sasl_address}
        self.control = Connection(address)
        self.cluster_id = self.control.ask("Metadata", 12, {"topics": []})["cluster_id"]
        apis = self.control.ask("ApiVersions", 0, {})["api_keys"]
        self.versions = {api["api_key"]: range(api["min_version"], api["max_version"] + 1) for api in apis}

    def versions_of(self, api):
        kind = CLASSES[f"{api}Request"]
        return set(self.versions[kind.API_KEY]) & set(range(kind.valid_versions[0], kind.valid_versions[1] + 1))

    def await_metadata(self):
        """Returns once all changes of topics, settings and ACLs have their effect. tidelog answers only then."""

    def await_transaction(self, name):
        """Returns once the coordinator has noted the end of a transaction. Both brokers do that after their answer."""

        def has_ended():
            [found] = self.control.ask("DescribeTransactions", 0, {"transactional_ids": [name]})["transaction_states"]
            return not found["transaction_state"].startswith("Prepare")

        wait(f"the end of the transaction of {name}", has_ended)

    def await_rebalance(self, group, members):
        """Returns once the group has so many members, and waits for them to join."""

        def has_begun():
            [found] = self.control.ask("DescribeGroups", 5, {"groups": [group]})["groups"]
            return found["group_state"] == "PreparingRebalance" and len(found["members"]) == members

        wait(f"a rebalance of {group}", has_begun)


class Apache(Broker):
    """Kafka answers a change when its controller has committed it. The broker applies it later."""

    mark = 1_000

    def __init__(self, address, sasl_address):
        super().__init__(address, sasl_address)
        add_classes("ConsumerGroupHeartbeat", "ConsumerGroupDescribe")
        # Kafka creates the topics of its coordinators at their first use, and then loads them.
        for kind in [0, 1]:
            find = {"key": "first", "key_type": kind}
            wait("a coordinator", lambda: not self.control.ask("FindCoordinator", 3, find)["error_code"])
        fetch = {"group_id": "first", "topics": None}
        wait("loaded groups", lambda: not self.control.ask("OffsetFetch", 7, fetch)["error_code"])
        for name in [None, "first"]:
            init = {"transactional_id": name, "transaction_timeout_ms": 60_000}
            wait("producer ids", lambda: not self.control.ask("InitProducerId", 4, init)["error_code"])

    def await_metadata(self):
        # The broker applies its metadata log in order, a piece at a time, and shows quotas at the start of a piece.
        # So the first mark proves that the piece with the change has begun, and the second one that it has ended.
        self.pass_mark()
        self.pass_mark()

    def pass_mark(self):
        self.mark += 1
        entity = [{"entity_type": "client-id", "entity_name": "mark"}]
        change = {"entity": entity, "ops": [{"key": "producer_byte_rate", "value": float(self.mark)}]}
        [result] = self.control.ask("AlterClientQuotas", 1, {"entries": [change]})["entries"]
        assert result["error_code"] == 0, result

        def is_shown():
            entries = self.control.ask("DescribeClientQuotas", 1, {"components": []})["entries"]
            return [value["value"] for entry in entries for value in entry["values"]] == [self.mark]

        wait("Kafka applies its metadata", is_shown)


class Side:
    """The connections and the ids that one sequence has at one broker."""

    def __init__(self, broker, prefix):
        self.broker = broker
        self.prefix = prefix
        self.start_ms = int(time.time() * 1_000)
        self.connections = {}
        self.names = {}
        self.ids = {}
        self.topics = {}
        self.epochs = {}
        # Where the numbers of this broker have parted from those of Kafka. See `renumber`.
        self.generation_shift = 0
        self.producer_epochs = {}

    def connection(self, request):
        place = (request.client, request.is_user)
        if place not in self.connections:
            login = (USER, USERS[USER]) if request.is_user else None
            self.connections[place] = Connection(self.broker.addresses[request.is_user], login)
        return self.connections[place]

    def close(self):
        for connection in self.connections.values():
            connection.close()

    def send(self, request):
        self.connection(request).send(request.api, request.version, self.concrete(request.body))

    def receive(self, request):
        answer = self.connection(request).receive(request.api, request.version)
        return self.abstract(answer, request, None)

    def await_assignment(self, group):
        """Lets the members of a group of KIP-848 release and take partitions, until the group is stable."""
        control = self.broker.control

        def is_stable():
            [found] = control.ask("ConsumerGroupDescribe", 0, {"group_ids": [group]})["groups"]
            for member in found["members"]:
                self.ids[f"epoch of {member['member_id']}"] = member["member_epoch"]
                body = {"group_id": group, "member_id": member["member_id"], "member_epoch": member["member_epoch"]}
                control.ask("ConsumerGroupHeartbeat", 1, body | {"topic_partitions": kept_partitions(member)})
            return found["group_state"] == "Stable"

        wait(f"a stable {group}", is_stable)

    def renumber(self, answer, of_kafka):
        """From this answer on, a generation or the epochs of a producer count as in Kafka's answer."""
        if "generation_id" in answer:
            self.generation_shift += of_kafka["generation_id"] - answer["generation_id"]
        else:
            own = self.own_epoch(answer["producer_id"], answer["producer_epoch"])
            self.producer_epochs.setdefault(answer["producer_id"], []).append((own, of_kafka["producer_epoch"]))

    def own_epoch(self, producer, epoch):
        pairs = [(0, 0), *self.producer_epochs.get(producer, [])]
        return next((epoch - theirs + own for own, theirs in reversed(pairs) if theirs <= epoch), epoch)

    def common_epoch(self, producer, epoch):
        pairs = [(0, 0), *self.producer_epochs.get(producer, [])]
        return next((epoch - own + theirs for own, theirs in reversed(pairs) if own <= epoch), epoch)

    def locate(self, fields, place):
        """The topic and the partition that a structure is about, inside of one about `place`."""
        topic, partition = place or (None, None)
        topic_id = self.ids.get(fields.get("topic_id"), fields.get("topic_id"))
        topic = fields.get("name") or fields.get("topic") or self.topics.get(topic_id) or topic
        return topic, next((fields[name] for name in PARTITIONS if name in fields), partition)

    def concrete(self, value, field=None, place=None):
        """A part of a request, with the values of this broker."""
        if isinstance(value, list):
            return value if field == "records" else [self.concrete(item, field, place) for item in value]
        if isinstance(value, dict):
            place = self.locate(value, place)
            fields = {name: self.concrete(item, name, place) for name, item in value.items()}
            for start in ["", "v3_and_below_"]:
                if (epoch := f"{start}producer_epoch") in value:
                    fields[epoch] = self.own_epoch(value[f"{start}producer_id"], value[epoch])
            return encode_batch(**fields) if field == "records" else fields
        if field in ("leader_epoch", "current_leader_epoch") and value >= 0:
            return value + self.epochs.get(place, 0)
        if value in self.ids:
            return self.ids[value]
        if field in ("generation_id", "generation_id_or_member_epoch") and value > 0:
            return max(value - self.generation_shift, 0)
        return value

    def abstract(self, fields, request, place):
        """A structure of an answer, without the values that this broker has chosen."""
        if fields.get("topic_id") and fields.get("name") and fields["topic_id"] not in self.topics:
            # A topic that is created again has new leader epochs.
            self.epochs = {place: epoch for place, epoch in self.epochs.items() if place[0] != fields["name"]}
            self.topics[fields["topic_id"]] = fields["name"]
        place = self.locate(fields, place)
        if fields.get("records") is not None:
            fields["records"] = mark_aborted(decode_batches(fields["records"]), fields["aborted_transactions"] or [])
        if request.api == "Fetch" and "responses" in fields:
            fields["responses"] = merge_topics(fields["responses"])
        if request.api == "Metadata" and "leader_epoch" in fields:
            self.epochs.setdefault(place, fields["leader_epoch"])
        kept = [name for name in fields if name not in TEXTS]
        found = {name: self.abstract_field(name, fields[name], request, place) for name in kept}
        if found.get("member_epoch", 0) > 0:
            found["member_epoch"] = self.name_of_epoch(found["member_id"], found["member_epoch"], request)
        if "producer_epoch" in found:
            found["producer_epoch"] = self.common_epoch(found["producer_id"], found["producer_epoch"])
        return found

    def abstract_field(self, field, value, request, place):
        if isinstance(value, dict):
            return self.abstract(value, request, place)
        if isinstance(value, list) and all(isinstance(item, dict) for item in value):
            own = [item for item in value if not self.is_foreign(item)]
            items = [self.abstract(item, request, place) for item in own]
            return Keyed(field, items)
        if isinstance(value, set) or field in ("partitions", "unknown_state_filters"):
            return sorted(value)
        if field.endswith("error_code"):
            return error_name(value)
        if field in IDS:
            return self.name_of(IDS[field], value, request, place)
        if field in ("group_epoch", "assignment_epoch") and value > 0:
            return "an epoch"
        if field == "generation_id" and value > 0:
            return value + self.generation_shift
        if field == "leader_epoch" and value >= 0:
            return value - self.epochs.get(place, 0)
        if field in TIMES and self.start_ms - 1_000 <= value <= time.time() * 1_000 + 1_000:
            return "now"
        host, port = self.broker.addresses[request.is_user].split(":")
        own = {"host": host, "port": int(port), "cluster_id": self.broker.cluster_id}
        return "own" if field in own and own[field] == value and "Acls" not in request.api else value

    def name_of_epoch(self, member, epoch, request):
        name = f"epoch of {member}"
        if request.api == "ConsumerGroupHeartbeat" and epoch >= self.ids.get(name, 0):
            self.ids[name] = epoch
        return name if self.ids.get(name) == epoch else f"not the {name}"

    def is_foreign(self, item):
        names = [item.get(key) for key in ["name", "group_id", "transactional_id", "resource_name"]]
        names = [name for name in names if name and not name.startswith(self.prefix)]
        return any(name == "first" or OF_A_SEQUENCE.match(name) for name in names)

    def name_of(self, kind, value, request, place):
        # A member of KIP-848 chooses its own id.
        is_chosen = kind == "member" and "-consumers-" in (value or "")
        if value in (None, "", -1, *UNKNOWN.values()) or is_chosen or (value == 0 and kind != "producer"):
            return value
        key = (kind, value)
        if key not in self.names:
            name = f"{kind} {place[0]} of step {request.step}" if kind == "topic" else f"{kind} of step {request.step}"
            while name in self.ids:
                name += " again"
            self.names[key] = name
            self.ids[name] = value
        return self.names[key]


class Keyed(dict):
    """The items of a list by their keys. An item that repeats a key is kept too."""

    def __init__(self, field, items):
        for number, item in enumerate(items):
            names = [FIRST_KEYS[field]] if field in FIRST_KEYS else KEYS
            parts = [str(item[name]) for name in names if item.get(name) is not None]
            key = " ".join(parts) or str(item.get("topic_id") or number)
            while key in self:
                key += " again"
            self[key] = item


def kept_partitions(member):
    """Those that a described member has, and need not release."""
    target = {one["topic_id"]: set(one["partitions"]) for one in member["target_assignment"]["topic_partitions"]}
    owned = {one["topic_id"]: set(one["partitions"]) for one in member["assignment"]["topic_partitions"]}
    return [
        {"topic_id": topic, "partitions": sorted(owned[topic] & target[topic])} for topic in owned if topic in target
    ]


def merge_topics(topics):
    """A fetch may return the partitions of a topic in several parts."""
    merged = {}
    for topic in topics:
        first = merged.setdefault(topic.get("topic") or topic.get("topic_id"), topic | {"partitions": []})
        first["partitions"] += topic["partitions"]
    return list(merged.values())


def mark_aborted(batches, aborted):
    """Finds the batches that a consumer of committed records drops."""
    for transaction in aborted:
        for batch in batches:
            is_later = batch["base_offset"] >= transaction["first_offset"]
            if is_later and batch["producer_id"] == transaction["producer_id"]:
                if batch["kind"] == "abort":
                    break
                batch["kind"] = "aborted"
    return batches
