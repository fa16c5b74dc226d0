"""The life of a group with `group.protocol=consumer` (KIP-848), as one step. `run` is the `Sequence`.

The session of a member lasts only 45 s, so all members have left when the step ends. Each broker decides by
its timers which heartbeat moves a partition. So the test compares the group between its rebalances.
"""

import dataclasses

JOIN, LEAVE = 0, -1
UNKNOWN_EPOCH = 1_000


@dataclasses.dataclass
class Member:
    group: str
    id: str
    # Epochs are names, as other ids.
    epoch: object = JOIN


def heartbeat(run, member, *facts, **changes):
    body = {"group_id": member.group, "member_id": member.id, "member_epoch": member.epoch} | changes
    answer = run.ask("ConsumerGroupHeartbeat", body, *facts, version=1, is_user=False)
    if not run.errors(answer):
        member.epoch = answer["member_epoch"]


def subscription(topic):
    # This assignor has only one possible result.
    fields = {"subscribed_topic_names": [topic.name], "server_assignor": "range"}
    return fields | {"rebalance_timeout_ms": 600_000, "topic_partitions": []}


def send_wrong_heartbeat(run, member, topic):
    changes = {
        "a later epoch": {"member_epoch": UNKNOWN_EPOCH},
        "an unknown member": {"member_id": "nobody"},
        "an unknown assignor": {"server_assignor": "no-assignor"},
        "no subscription": {"member_id": "nobody", "member_epoch": JOIN, "topic_partitions": []},
        "no group name": {"group_id": ""},
    }
    fact = run.pick(list(changes))
    heartbeat(run, member, fact, **changes[fact])


def some_identity(run, member):
    changes = {"": {}, "a later epoch": {"epoch": UNKNOWN_EPOCH}, "an unknown member": {"id": "nobody"}}
    fact = run.fault(list(changes)[1:], 0.4)
    return dataclasses.replace(member, **changes[fact]), fact


def commit(run, member, topic):
    sender, fact = some_identity(run, member)
    partitions = [{"partition_index": run.partition(topic), "committed_offset": run.random.randrange(20)}]
    body = {"group_id": member.group, "member_id": sender.id, "generation_id_or_member_epoch": sender.epoch}
    body["topics"] = [{"name": topic.name, "partitions": partitions}]
    run.ask("OffsetCommit", body, fact, "KIP-848", version=9)


def fetch_offsets(run, member, topic):
    sender, fact = some_identity(run, member)
    asked = {"group_id": member.group, "member_id": sender.id, "member_epoch": sender.epoch}
    asked["topics"] = [{"name": topic.name, "partition_indexes": run.partitions(topic)}]
    run.ask("OffsetFetch", {"groups": [asked]}, fact, "KIP-848", version=9)


def describe(run, member, topic):
    body = {"group_ids": [member.group], "include_authorized_operations": run.chance(0.3)}
    run.ask("ConsumerGroupDescribe", body, "KIP-848")


def delete(run, member, topic):
    run.ask("DeleteGroups", {"groups_names": [member.group]}, "KIP-848")


PROBES = [send_wrong_heartbeat, commit, commit, fetch_offsets, describe, describe, delete]


def live(run):
    group = run.new_name("consumers")
    topic = run.topic(may_be_unknown=False)
    members = []

    def rebalance():
        for side in run.sides:
            side.await_assignment(group)
        for member in members:
            # A heartbeat with all fields gets the assignment, even if that has not changed.
            heartbeat(run, member, **subscription(topic))
        for probe in run.random.choices(PROBES, k=3):
            probe(run, run.pick(members), topic)

    for name in run.pick(["a", "ab", "ba"]):
        members.append(Member(group, f"{group}-{name}"))
        heartbeat(run, members[-1], **subscription(topic))
        rebalance()
    while members:
        heartbeat(run, members.pop(run.random.randrange(len(members))), member_epoch=LEAVE)
        if members:
            rebalance()
    run.ask("ListGroups", {}, "KIP-848")
    run.ask("DeleteGroups", {"groups_names": [group]}, "KIP-848", is_user=False)
