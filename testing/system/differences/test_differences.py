"""Sends seeded sequences of requests to Apache Kafka and to tidelog. The book must list each difference."""

import contextlib
import itertools

import pytest

from system.differences.brokers import USER, Apache, Broker
from system.differences.comparison import Diverged, Tally, Unlisted
from system.differences.sequence import Sequence
from system.differences.table import read_rows
from system.harness.apache import USERS
from system.harness.network import free_ports

SEQUENCES = 200
KAFKA_SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "num.partitions": 2,
    "controller.quorum.append.linger.ms": 0,
    "group.coordinator.append.linger.ms": 0,
    # A heartbeat gets its new assignment at once.
    "group.consumer.assignment.interval.ms": 0,
    "group.consumer.assignor.offload.enable": "false",
    # A group without offsets must not vanish between two steps.
    "offsets.retention.check.interval.ms": 86_400_000,
}
# Each of them, the API whose answer shows it, and the field.
DEFECTS = [
    ("TimeWithoutTimestamp", "ListOffsets", "timestamp"),
    ("ValidationAddsPartitions", "Metadata", "partitions"),
    ("FencedAsOldEpoch", "EndTxn", "error_code"),
]
# A sequence can run several times on one Kafka.
PREFIXES = (f"s{number}-" for number in itertools.count())


@pytest.fixture(scope="module")
def kafka(new_apache_kafka):
    with new_apache_kafka() as apache:
        apache.start(settings=KAFKA_SETTINGS)
        yield Apache(apache.servers, apache.sasl_servers)


def start_tidelog(cluster):
    plain, sasl = (f"127.0.0.1:{port}" for port in free_ports(2))
    listeners = {"kafka_listen": f"{plain},users={sasl}", "kafka_security": "users=sasl_plaintext"}
    cluster.start_alone(**listeners, kafka_default_partitions=2, kafka_replicas_min=1)
    cluster.add_user(USER, USERS[USER])
    return Broker(plain, sasl)


def unlisted_differences(brokers, rows, tally, seeds):
    """Yields the first one of each sequence."""
    for seed in seeds:
        with contextlib.closing(Sequence(brokers, rows, tally, seed, next(PREFIXES))) as sequence:
            try:
                sequence.play()
            except Diverged:
                tally.diverged += 1
            except Unlisted as unlisted:
                yield unlisted
            except Exception as error:
                error.add_note("\n".join([f"seed {seed}, after these requests:", *map(str, sequence.requests)]))
                raise


def test_each_difference_is_listed(kafka, cluster, option):
    rows = read_rows()
    tally = Tally()
    first = option("--seed", 1)
    seeds = range(first, first + option("--sequences", SEQUENCES))
    found = list(unlisted_differences([kafka, start_tidelog(cluster)], rows, tally, seeds))

    apis = {api for api, _ in tally.versions}
    print(f"\n{len(seeds)} sequences, of which a row has ended {tally.diverged} early")
    print(f"{tally.versions.total()} requests in {len(tally.versions)} versions of {len(apis)} APIs")
    print(f"{len(tally.errors)} errors of Kafka: {dict(tally.errors.most_common())}")
    for row in rows:
        if not tally.rows[row]:
            print(f"{row.place} has never matched: {row.line}")
    assert not found, "\n\n".join([f"{len(found)} sequences have failed. The first ones:", *map(str, found[:3])])


@pytest.mark.parametrize(("defect", "api", "field"), DEFECTS)
def test_a_seeded_defect_is_found(kafka, cluster, defect, api, field):
    cluster.variables["SEEDED_DEFECT"] = defect
    brokers = [kafka, start_tidelog(cluster)]
    with contextlib.closing(unlisted_differences(brokers, read_rows(), Tally(), range(1, SEQUENCES + 1))) as search:
        found = next(search, None)
    assert found, "no sequence has found it. Only a build of the tests or of the whole workspace has seeded defects"
    assert found.request.api == api and all(field in difference.path for difference in found.found), str(found)
    print(f"\n{defect}: seed {found.seed}, step {found.request.step}: {found.found[0]}")
