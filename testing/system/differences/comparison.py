"""Sends each request of one sequence to both brokers, and judges their answers by the table."""

import collections
import dataclasses
import pprint
import random

from system.differences.brokers import Side, wait
from system.differences.table import differences

CHANGE_METADATA = {"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs"}
CHANGE_METADATA |= {"CreateAcls", "DeleteAcls"}


@dataclasses.dataclass
class Request:
    step: int
    api: str
    version: int
    body: dict
    # What the sequence knows about the request, in the words of the table.
    facts: set
    # The name of the connection.
    client: str
    is_user: bool

    def __str__(self):
        sender = "the user" if self.is_user else "an administrator"
        return f"step {self.step}: {self.api} {self.version} of {sender} {sorted(self.facts)}: {self.body}"


class Diverged(Exception):
    """After a listed difference, the brokers have different states."""


class Unlisted(AssertionError):
    def __init__(self, seed, requests, request, found, answers):
        self.seed = seed
        self.request = request
        self.found = found
        lines = [f"seed {seed} has a difference that the table lacks. Repeat it with `--seed {seed} --sequences 1`."]
        lines += [*(f"  {earlier}"[:300] for earlier in requests if earlier is not request), str(request)]
        for name, answer in zip(["Kafka", "tidelog"], answers):
            lines.append(f"{name}: {pprint.pformat(answer, width=160, sort_dicts=False, compact=True)}")
        super().__init__("\n".join([*lines, *map(str, found)]))


@dataclasses.dataclass
class Tally:
    """What all sequences have compared."""

    versions: collections.Counter = dataclasses.field(default_factory=collections.Counter)
    errors: collections.Counter = dataclasses.field(default_factory=collections.Counter)
    rows: collections.Counter = dataclasses.field(default_factory=collections.Counter)
    diverged: int = 0


class Comparison:
    def __init__(self, brokers, rows, tally, seed, prefix):
        self.rows = rows
        self.tally = tally
        self.seed = seed
        self.prefix = prefix
        self.random = random.Random(seed)
        self.sides = [Side(broker, prefix) for broker in brokers]
        self.requests = []

    def version(self, api, first=0, last=1_000):
        """One that both brokers have. Clients mostly use the newest."""
        common = set.intersection(*(side.broker.versions_of(api) for side in self.sides))
        common = sorted(version for version in common if first <= version <= last)
        return self.random.choice([common[-1], *self.random.choices(common, k=2)])

    def standing_facts(self, is_user):
        """The facts of each request, which earlier steps have made true."""
        return []

    def begin(self, api, body, *facts, version=None, client="main", is_user=False):
        version = self.version(api) if version is None else version
        facts = set(filter(None, [*facts, *self.standing_facts(is_user)]))
        request = Request(len(self.requests), api, version, body, facts, client, is_user)
        self.requests.append(request)
        for side in self.sides:
            side.send(request)
        return request

    def finish(self, request):
        """Returns the answer of Kafka."""
        answers = [side.receive(request) for side in self.sides]
        if "ask Kafka again" in self.actions(request, answers):
            wait(f"another answer of Kafka to {request}", lambda: self.repeat_for_kafka(request, answers))
        if "ask tidelog again" in self.actions(request, answers):
            self.repeat(1, request, answers)

        found = differences(*answers)
        if unlisted := [difference for difference in found if not self.row_of(request, difference)]:
            raise Unlisted(self.seed, self.requests, request, unlisted, answers)
        actions = self.actions(request, answers)
        if "ask tidelog again" in actions:
            raise Unlisted(self.seed, self.requests, request, found, answers)
        self.tally.versions[request.api, request.version] += 1
        self.tally.errors.update(errors_in(answers[0]))
        if "end" in actions:
            raise Diverged
        if "renumber" in actions:
            self.sides[1].renumber(answers[1], answers[0])
        self.settle(request)
        return answers[0]

    def ask(self, *arguments, **options):
        return self.finish(self.begin(*arguments, **options))

    def row_of(self, request, difference):
        return next((row for row in self.rows if row.lists(request, difference)), None)

    def actions(self, request, answers):
        rows = {self.row_of(request, difference) for difference in differences(*answers)} - {None}
        self.tally.rows.update(rows)
        return {row.action for row in rows}

    def repeat(self, number, request, answers):
        self.sides[number].send(request)
        answers[number] = self.sides[number].receive(request)

    def repeat_for_kafka(self, request, answers):
        self.settle(request)
        self.repeat(0, request, answers)
        return "ask Kafka again" not in self.actions(request, answers)

    def settle(self, request):
        may_create = request.api == "Metadata" and "a new topic" in request.facts
        for side in self.sides:
            if may_create or (request.api in CHANGE_METADATA and not request.body.get("validate_only")):
                side.broker.await_metadata()
            if request.api in ("EndTxn", "InitProducerId") and request.body["transactional_id"]:
                side.broker.await_transaction(request.body["transactional_id"])

    def await_rebalance(self, group, members):
        for side in self.sides:
            side.broker.await_rebalance(group, members)

    def close(self):
        """Deletes the topics and the ACLs. Groups and transactional ids cost little, and stay."""
        everything = {"resource_type_filter": 1, "pattern_type_filter": 1, "operation": 1, "permission_type": 1}
        everything |= {"resource_name_filter": None, "principal_filter": None, "host_filter": None}
        for side in self.sides:
            side.close()
            control = side.broker.control
            topics = [topic["name"] for topic in control.ask("Metadata", 9, {"topics": None})["topics"]]
            own = [name for name in topics if name.startswith(self.prefix)]
            control.ask("DeleteTopics", 5, {"topic_names": own, "timeout_ms": 60_000})
            control.ask("DeleteAcls", 3, {"filters": [everything]})
            side.broker.await_metadata()


def errors_in(answer):
    """The errors of all structures of an answer."""
    inner = [errors_in(value) for value in answer.values() if isinstance(value, dict)]
    own = {value for name, value in answer.items() if name.endswith("error_code")}
    return own.union(*inner) - {"NONE"}
