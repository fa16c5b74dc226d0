"""A seeded sequence of requests, and what it remembers of Kafka's answers in order to choose the next one.

It predicts no answer: Kafka is the only oracle. Each sequence has a subject, from which it takes most of its steps.
"""

import dataclasses

from system.differences import acls, consumers, groups, records, topics, transactions
from system.differences.brokers import UNKNOWN
from system.differences.comparison import Comparison, errors_in

STEPS = 30
SUBJECTS = {
    "topics": topics.TOPIC_STEPS,
    "settings": topics.SETTING_STEPS,
    "records": records.RECORD_STEPS,
    "offsets": groups.OFFSET_STEPS,
    "groups": groups.GROUP_STEPS | {consumers.live: 1},
    "transactions": transactions.TRANSACTION_STEPS,
    "ACLs": acls.ACL_STEPS,
}
OF_PRODUCERS = {"InitProducerId", "Produce", "AddPartitionsToTxn", "AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn"}
# Seeds take their subjects in turn.
TURNS = [*SUBJECTS, "records", "transactions", "ACLs"]


@dataclasses.dataclass
class Topic:
    name: str
    id: object
    partitions: int = 1
    facts: tuple = ()
    # Where each partition ends, apart from control batches.
    ends: dict = dataclasses.field(default_factory=dict)
    has_transactions: bool = False
    has_deletions: bool = False

    def facts_of(self, partition):
        return self.facts or (("an unknown partition",) if partition >= self.partitions else ())


class Sequence(Comparison):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.subject = TURNS[self.seed % len(TURNS)]
        self.names = 0
        self.topics = {}
        self.missing = [Topic(f"{self.prefix}no-topic", UNKNOWN["topic"], facts=("an unknown topic",))]
        self.producers = []
        self.group = groups.Group(f"{self.prefix}group")
        self.has_refused_group = False
        self.transaction = transactions.Transaction(f"{self.prefix}transaction", self.chance(0.5))
        self.acls = []
        self.user_produces = self.subject == "ACLs" and self.chance(0.85)

    def play(self):
        topics.first_topic(self)
        if self.subject == "ACLs":
            acls.create_acls(self)
            acls.create_acls(self)
        others = [steps for subject, steps in SUBJECTS.items() if subject != "ACLs"] + [records.RECORD_STEPS]
        share = 0.25 if self.subject in ("ACLs", "settings") else 0.75
        for _ in range(STEPS):
            self.steps(SUBJECTS[self.subject] if self.chance(share) else self.pick(others), 1)

    def steps(self, weights, count):
        for step in self.random.choices(list(weights), weights.values(), k=count):
            step(self)

    def ask(self, api, body, *facts, is_user=None, **options):
        """In a sequence about ACLs, the user sends most requests. Producers keep their principal."""
        if is_user is None and api in OF_PRODUCERS:
            is_user = self.user_produces != ("another principal" in facts)
        elif is_user is None:
            is_user = self.subject == "ACLs" and self.chance(0.85)
        return super().ask(api, body, *facts, is_user=is_user, **options)

    def standing_facts(self, is_user):
        denials = acls.denials(self) if is_user else []
        facts = {
            "an unused group": not self.group.is_used,
            "a refused first request": self.has_refused_group,
            "a deleted topic in the transaction": self.transaction.has_lost_topic,
        }
        return [*denials, *(fact for fact, holds in facts.items() if holds)]

    errors = staticmethod(errors_in)

    def pick(self, choices):
        return self.random.choice(choices)

    def chance(self, share):
        return self.random.random() < share

    def fault(self, facts, share=0.25):
        """One of the `facts`, or the empty text for an ordinary request."""
        return self.pick(facts) if self.chance(share) else ""

    def new_name(self, kind):
        self.names += 1
        return f"{self.prefix}{kind}-{self.names}"

    def add_topic(self, name, topic_id, partitions):
        self.topics.setdefault(name, Topic(name, topic_id)).partitions = partitions

    def remove_topic(self, topic):
        del self.topics[topic.name]
        self.transaction.has_lost_topic |= any(place[0] == topic.name for place in self.transaction.added)
        self.missing.append(Topic(topic.name, topic.id, facts=("an unknown topic",)))

    def topic(self, may_be_unknown=True):
        """Mostly the oldest one, so that requests meet."""
        if may_be_unknown and self.chance(0.1):
            return self.pick(self.missing)
        known = list(self.topics.values())
        return known[0] if self.chance(0.6) else self.pick(known)

    def some_topics(self):
        return list({topic.name: topic for topic in [self.topic(), self.topic()]}.values())

    def partition(self, topic):
        return topic.partitions if self.chance(0.05) else self.pick([0, self.random.randrange(topic.partitions)])

    def partitions(self, topic):
        return sorted({self.partition(topic), self.partition(topic)})
