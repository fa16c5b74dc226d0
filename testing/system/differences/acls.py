"""Steps that change and list ACLs. The other steps of such a sequence show their effect. `run` is the `Sequence`."""

from system.differences.brokers import USER

ANY = 1
TOPIC, GROUP, CLUSTER, TRANSACTION = range(2, 6)
MATCH, LITERAL, PREFIXED = range(2, 5)
DENY, ALLOW = 2, 3
ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, _, DESCRIBE_CONFIGS, ALTER_CONFIGS = range(2, 12)
OPERATIONS = {
    TOPIC: [READ, READ, WRITE, WRITE, CREATE, DELETE, ALTER, DESCRIBE, DESCRIBE_CONFIGS, ALTER_CONFIGS],
    GROUP: [READ, READ, DELETE, DESCRIBE],
    CLUSTER: [CREATE, DESCRIBE, DESCRIBE_CONFIGS],
    TRANSACTION: [WRITE, WRITE, DESCRIBE],
}


def some_acl(run):
    kind = run.pick([TOPIC, TOPIC, TOPIC, GROUP, GROUP, TRANSACTION, CLUSTER])
    literal = {TOPIC: run.topic().name, GROUP: run.group.name, TRANSACTION: run.transaction.name}
    if kind == CLUSTER:
        name, pattern = "kafka-cluster", LITERAL
    else:
        name, pattern = run.pick([(literal[kind], LITERAL), (run.prefix, PREFIXED), ("*", LITERAL)])
    acl = {"resource_type": kind, "resource_name": name, "resource_pattern_type": pattern}
    acl["principal"] = run.pick([f"User:{USER}"] * 6 + ["User:*", "User:other"])
    acl["host"] = run.pick(["*"] * 6 + ["127.0.0.1", "10.1.2.3"])
    acl["permission_type"] = DENY if run.chance(0.15) else ALLOW
    # In tidelog, `ALL` absorbs the other ACLs of its principal and resource. So the sequences do not mix them.
    earlier = [other["operation"] for other in run.acls if other | acl == other]
    is_all = ALL in earlier or (not earlier and kind != CLUSTER and run.chance(0.25))
    return acl | {"operation": ALL if is_all else run.pick(OPERATIONS[kind])}


def denials(run):
    denied = {acl["operation"] for acl in run.acls if acl["permission_type"] == DENY and acl["resource_type"] == TOPIC}
    names = {CREATE: "a denial of CREATE", DESCRIBE: "a denial of DESCRIBE"}
    return [name for operation, name in names.items() if denied & {operation, ALL}]


def create_acls(run):
    creations = []
    for _ in range(run.pick([1, 3, 5])):
        creations.append(some_acl(run))
        run.acls.append(creations[-1])
    changes = {"no name": {"resource_name": ""}, "a bad principal": {"principal": USER}}
    changes["another cluster"] = {"resource_type": CLUSTER, "resource_name": "other"}
    if fact := run.fault(list(changes), 0.15):
        creations.append(some_acl(run) | changes[fact])
    run.ask("CreateAcls", {"creations": creations}, fact, is_user=run.chance(0.1))


def some_filter(run):
    acl = run.pick(run.acls) if run.acls and run.chance(0.8) else some_acl(run)
    fields = {
        "resource_type_filter": [acl["resource_type"], ANY],
        "resource_name_filter": [acl["resource_name"], run.topic().name, None],
        "pattern_type_filter": [acl["resource_pattern_type"], ANY, MATCH],
        "principal_filter": [acl["principal"], None],
        "host_filter": [acl["host"], None],
        "operation": [acl["operation"], ANY],
        "permission_type": [acl["permission_type"], ANY],
    }
    return {name: run.pick(choices) for name, choices in fields.items()}


def describe_acls(run):
    run.ask("DescribeAcls", some_filter(run), is_user=run.chance(0.2))


def delete_acls(run):
    run.ask("DeleteAcls", {"filters": [some_filter(run)]}, is_user=run.chance(0.1))


ACL_STEPS = {create_acls: 3, describe_acls: 3, delete_acls: 1}
