"""Steps about classic consumer groups and their offsets. `run` is the `Sequence`.

A group has at most two members, because Kafka chooses freely among several candidates for its leader.
"""

import dataclasses

from kafka.protocol.consumer.metadata import ConsumerProtocolSubscription

from system.differences.brokers import UNKNOWN

# No session and no rebalance expires during a sequence.
TIMEOUTS = {"session_timeout_ms": 600_000, "rebalance_timeout_ms": 600_000}


@dataclasses.dataclass
class Member:
    client: str
    instance: str | None
    subscription: bytes
    id: str = ""

    def fields(self):
        return {"member_id": self.id, "group_instance_id": self.instance}


@dataclasses.dataclass
class Group:
    name: str
    generation: int = 0
    # Whether it has had a member or an offset, and whether it has lost its last member.
    is_used: bool = False
    was_emptied: bool = False
    # The first one is the leader.
    members: list = dataclasses.field(default_factory=list)


def some_group(run):
    """Sometimes one that no request has named before."""
    return Group(run.new_name("other")) if run.chance(0.1) else run.group


def identity(run, group):
    """The fields by which a request claims to come from a member, and what is wrong with them."""
    if not group.members:
        nobody = {"member_id": UNKNOWN["member"], "group_instance_id": None, "generation_id": group.generation}
        return nobody, "an unknown member"
    member = run.pick(group.members)
    changes = {
        "": {},
        "an old generation": {"generation_id": group.generation - 1},
        "a later generation": {"generation_id": group.generation + 1},
        "an unknown member": {"member_id": UNKNOWN["member"]},
        "an unknown instance": {"group_instance_id": "no-instance"},
    }
    fact = run.fault(list(changes)[1:], 0.4)
    return member.fields() | {"generation_id": group.generation} | changes[fact], fact


def some_offsets(run):
    """Returns the topics of a commit, and what is wrong with them."""
    topic = run.topic()
    fact = run.fault(["large metadata"], 0.05)

    def committed(partition):
        metadata = "m" * 5_000 if fact else run.pick([None, "", "note"])
        fields = {"partition_index": partition, "committed_offset": run.random.randrange(20)}
        return fields | {"committed_leader_epoch": run.pick([-1, 0]), "committed_metadata": metadata}

    return [{"name": topic.name, "partitions": [committed(partition) for partition in run.partitions(topic)]}], fact


def commit_offsets(run):
    group = some_group(run)
    fields, fact = identity(run, group)
    if run.chance(0.2 if group.members else 0.85):
        fields, fact = {"member_id": "", "generation_id": -1}, "no member"
    fields["generation_id_or_member_epoch"] = fields.pop("generation_id")
    topics, other = some_offsets(run)
    answer = run.ask(
        "OffsetCommit",
        {"group_id": group.name, "topics": topics, **fields},
        fact,
        other,
        not group.members and "no members",
    )
    note_commit(run, group, answer)


def note_commit(run, group, answer):
    partitions = [partition for topic in answer["topics"].values() for partition in topic["partitions"].values()]
    group.is_used |= any(partition["error_code"] == "NONE" for partition in partitions)
    run.has_refused_group |= not group.is_used


def fetch_offsets(run):
    version = run.version("OffsetFetch")
    topics = [{"name": topic.name, "partition_indexes": run.partitions(topic)} for topic in run.some_topics()]
    asked = {"group_id": some_group(run).name, "topics": None if version >= 2 and run.chance(0.3) else topics}
    body = asked | {"groups": [asked], "require_stable": run.chance(0.2)}
    run.ask(
        "OffsetFetch",
        body,
        asked["topics"] is None and "all topics",
        body["require_stable"] and "stable offsets",
        version=version,
    )


def delete_offsets(run):
    topic = run.topic()
    topics = [{"name": topic.name, "partitions": [{"partition_index": one} for one in run.partitions(topic)]}]
    run.ask("OffsetDelete", {"group_id": some_group(run).name, "topics": topics})


def find_coordinator(run):
    version = run.version("FindCoordinator")
    kind = run.pick([0, 1]) if version >= 1 else 0
    key = run.transaction.name if kind else run.group.name
    run.ask("FindCoordinator", {"key": key, "coordinator_keys": [key], "key_type": kind}, version=version)


def describe_groups(run):
    run.ask("DescribeGroups", {"groups": [some_group(run).name], "include_authorized_operations": run.chance(0.3)})


def list_groups(run):
    states = run.pick([[], [], ["Stable"], ["empty", "PreparingRebalance"]])
    body = {"states_filter": states, "types_filter": run.pick([[], [], ["classic"], ["consumer"]])}
    run.ask("ListGroups", body)


def delete_groups(run):
    group = some_group(run)
    if not run.errors(run.ask("DeleteGroups", {"groups_names": [group.name]})):
        group.generation = 0
        group.is_used = False


def heartbeat(run):
    group = some_group(run)
    fields, fact = identity(run, group)
    run.ask("Heartbeat", {"group_id": group.name, **fields}, fact)


def join_body(group, member):
    protocols = [{"name": name, "metadata": member.subscription} for name in ["range", "roundrobin"]]
    return {"group_id": group.name, "protocol_type": "consumer", "protocols": protocols, **member.fields(), **TIMEOUTS}


def join_wrongly(run):
    changes = {
        "a short session": {"session_timeout_ms": 1},
        "no group name": {"group_id": ""},
        "an unknown member": {"member_id": UNKNOWN["member"]},
        "no protocols": {"protocols": []},
    }
    if run.group.members:
        changes["another protocol type"] = {"protocol_type": "connect"}
        changes["another protocol"] = {"protocols": [{"name": "sticky", "metadata": b""}]}
    fact = run.pick(list(changes))
    run.ask("JoinGroup", join_body(run.group, Member("main", None, b"")) | changes[fact], fact)
    run.has_refused_group |= not run.group.is_used


def begin_join(run, member, version=None):
    version = run.version("JoinGroup", 5 if member.instance else 0) if version is None else version
    fact = run.group.was_emptied and "a group that has lost all members"
    return run.begin("JoinGroup", join_body(run.group, member), fact, version=version, client=member.client)


def subscription(run):
    topics = [run.topic(may_be_unknown=False).name]
    return bytes(ConsumerProtocolSubscription(version=0, topics=topics, user_data=run.random.randbytes(4)).encode())


def add_member(run):
    group = run.group
    if len(group.members) == 2:
        return leave(run)
    name = run.new_name("member")
    member = Member(name, name if run.chance(0.3) else None, subscription(run))
    version = run.version("JoinGroup", 5 if member.instance else 0)
    if version >= 4 and not member.instance:
        member.id = run.finish(begin_join(run, member, version))["member_id"]
    group.members.append(member)
    rebalance(run, member, begin_join(run, member, version))


def change_subscription(run):
    if run.group.members:
        member = run.pick(run.group.members)
        member.subscription = subscription(run)
        rebalance(run, member, begin_join(run, member))


def restart_static_member(run):
    """It gets a new id without a rebalance, and its old id is fenced."""
    group = run.group
    for member in [member for member in group.members if member.instance][:1]:
        old = member.fields()
        member.id = ""
        member.id = run.finish(begin_join(run, member))["member_id"]
        body = {"group_id": group.name, "generation_id": group.generation, **old}
        run.ask("Heartbeat", body, version=run.version("Heartbeat", 3))
        run.finish(begin_sync(run, member, []))


def rebalance(run, first, request):
    """Completes the rebalance that the JoinGroup `request` of the member `first` begins."""
    group = run.group
    joins = [(first, request)]
    for other in [member for member in group.members if member is not first]:
        run.await_rebalance(group.name, 2)
        # A member whose id is still unknown would get its name from a description.
        run.steps(DURING_REBALANCE if first.id else {list_groups: 1}, run.pick([0, 2]))
        joins.append((other, begin_join(run, other)))
    for member, join in joins:
        answer = run.finish(join)
        assert not run.errors(answer), f"both brokers have refused {join}: {answer}"
        member.id = answer["member_id"]
        group.generation = answer["generation_id"]
        group.is_used = True
        group.was_emptied = False
    run.steps(DURING_REBALANCE, run.pick([0, 2]))
    assignments = [{"member_id": member.id, "assignment": run.random.randbytes(3)} for member in group.members]
    syncs = [begin_sync(run, member, []) for member in group.members[1:]]
    for sync in [begin_sync(run, group.members[0], assignments), *syncs]:
        run.finish(sync)


def begin_sync(run, member, assignments):
    body = {"group_id": run.group.name, "generation_id": run.group.generation, "assignments": assignments}
    body |= {"protocol_type": "consumer", "protocol_name": "range", **member.fields()}
    return run.begin("SyncGroup", body, client=member.client)


def sync_again(run):
    group = some_group(run)
    fields, fact = identity(run, group)
    body = {"group_id": group.name, "protocol_type": "consumer", "protocol_name": run.pick(["range"] * 4 + ["sticky"])}
    run.ask("SyncGroup", body | fields | {"assignments": []}, fact)


def leave(run):
    group = some_group(run)
    is_member = group.members and run.chance(0.8)
    member = run.pick(group.members) if is_member else Member("main", None, b"", UNKNOWN["member"])
    body = {"group_id": group.name, "member_id": member.id, "members": [member.fields()]}
    if not run.errors(run.ask("LeaveGroup", body, not is_member and "an unknown member")):
        group.members.remove(member)
        group.was_emptied = not group.members
        for other in group.members:
            run.steps(DURING_REBALANCE, run.pick([0, 2]))
            rebalance(run, other, begin_join(run, other))


DURING_REBALANCE = {heartbeat: 3, commit_offsets: 3, describe_groups: 2, list_groups: 1, delete_groups: 1}
OFFSET_STEPS = {commit_offsets: 6, fetch_offsets: 6, delete_offsets: 2, find_coordinator: 1, describe_groups: 1}
OFFSET_STEPS |= {list_groups: 1, delete_groups: 1}
GROUP_STEPS = {add_member: 4, change_subscription: 1, restart_static_member: 2, leave: 2, join_wrongly: 2}
GROUP_STEPS |= {heartbeat: 3, sync_again: 2, describe_groups: 2, commit_offsets: 3, delete_offsets: 1}
