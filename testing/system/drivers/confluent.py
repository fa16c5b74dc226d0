"""Driver for confluent-kafka. `serve` describes the commands."""

import itertools
import json
import os
import sys
import threading
import time

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from serve import CHECK_SECONDS, POLL_MS, RECONNECT_MS, SECONDS_MAX, ZERO_KEY, Member, decode, encode, login, serve

# By default, librdkafka waits a minute for a silent node.
SEND_SECONDS_MAX = 100


def end_of(consumer, partition):
    """Retries during an election, because the library does not: findings/librdkafka-watermarks-without-leader.sh."""
    passing = [KafkaError._UNKNOWN_PARTITION, KafkaError.LEADER_NOT_AVAILABLE, KafkaError.NOT_LEADER_FOR_PARTITION]
    deadline = time.monotonic() + CHECK_SECONDS
    while True:
        try:
            return consumer.get_watermark_offsets(partition, timeout=SECONDS_MAX)[1]
        except KafkaException as error:
            if error.args[0].code() not in passing or time.monotonic() > deadline:
                raise
        consumer.list_topics(partition.topic, timeout=SECONDS_MAX)
        time.sleep(POLL_MS / 1_000)


def failure(error):
    return {"conflict" if error.code() == KafkaError.OFFSET_OUT_OF_RANGE else "error": str(error)}


class Stream(threading.Thread):
    """Sends the records of a plan again and again, each time with a new producer."""

    def __init__(self, settings, topic, plan, pause_ms):
        super().__init__(daemon=True)
        self.settings, self.topic, self.plan, self.pause = settings, topic, plan, pause_ms / 1_000
        self.is_over = threading.Event()
        self.producers, self.delivered, self.errors, self.offsets = [], [], [], {}

    def report(self, error, record):
        if error:
            self.errors.append(f"{decode(record.value())}: {error}")
        else:
            self.delivered.append(decode(record.value()))
            self.offsets[decode(record.value())] = record.offset()

    def run(self):
        try:
            for number in itertools.count():
                self.producers = [producer for producer in self.producers if len(producer)]
                self.producers.append(Producer(self.settings | {"on_delivery": self.report}))
                for partition, value in self.plan:
                    if self.is_over.wait(self.pause):
                        return
                    self.producers[-1].produce(self.topic, f"{number} {value}", partition=partition)
                    for producer in self.producers:
                        producer.poll(0)
        except Exception as error:
            self.errors.append(f"the producer has stopped: {error}")

    def finish(self):
        self.is_over.set()
        self.join()
        for producer in self.producers:
            if left := producer.flush(SECONDS_MAX):
                self.errors.append(f"{left} records without a report")
        return [self.delivered, self.errors]


class Client:
    def __init__(self, servers, login, settings):
        # For members of consumer groups.
        self.settings = settings
        self.servers = {"bootstrap.servers": servers} | json.loads(os.environ.get("KAFKA_SETTINGS", "{}"))
        if login:
            self.servers |= {
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": login["ca"],
                "sasl.mechanism": login["mechanism"],
                "sasl.username": login["user"],
                "sasl.password": login["password"],
            }
        if login and "token_url" in login:
            self.servers |= {
                "sasl.oauthbearer.method": "oidc",
                "sasl.oauthbearer.token.endpoint.url": login["token_url"],
                "sasl.oauthbearer.client.id": self.servers.pop("sasl.username"),
                "sasl.oauthbearer.client.secret": self.servers.pop("sasl.password"),
            }
        self.producers = {}
        self.member = self.consumer = self.producer = self.appender = None
        # Its destructor ends all calls that are under way.
        self.admin = AdminClient(self.servers)

    def send(self, topic, partition, codec, records):
        settings = self.servers | {"compression.type": codec, "enable.idempotence": True}
        producer = self.producers.setdefault(codec, None) or Producer(settings)
        self.producers[codec] = producer
        failed = []
        for key, value, headers in records:
            producer.produce(
                topic,
                partition=partition,
                key=encode(key),
                value=encode(value),
                headers=[(name, encode(text)) for name, text in headers],
                on_delivery=lambda error, _: failed.append(error) if error else None,
            )
            producer.poll(0)
        left = producer.flush(SEND_SECONDS_MAX)
        assert not failed and not left, (failed[:3], left)

    def new_producer(self, idempotent):
        self.appender = Producer(self.servers | {"enable.idempotence": idempotent, "batch.num.messages": 1})

    def append(self, topic, records):
        outcomes = {}

        def report(error, record):
            outcomes[decode(record.value())] = failure(error) if error else {"offset": record.offset()}

        for key, value, headers in records:
            try:
                self.appender.produce(topic, value, key, 0, report, headers=[*map(tuple, headers)])
            except KafkaException as error:
                outcomes[value] = failure(error.args[0])
        assert self.appender.flush(SECONDS_MAX) == 0, "some records have no report"
        return [outcomes[value] for _, value, _ in records]

    def stream(self, topic, plan, pause_ms):
        settings = self.servers | {"enable.idempotence": True, "reconnect.backoff.max.ms": 500}
        self.streaming = Stream(settings, topic, plan, pause_ms)
        self.streaming.start()

    def delivered(self):
        return len(self.streaming.delivered)

    def finish(self):
        return self.streaming.finish()

    def offsets(self):
        return self.streaming.offsets

    def read(self, topic, partition):
        consumer = Consumer(self.servers | {"group.id": "unused", "enable.auto.commit": False})
        end = end_of(consumer, TopicPartition(topic, partition))
        consumer.assign([TopicPartition(topic, partition, OFFSET_BEGINNING)])
        records, last = [], -1
        while last + 1 < end:
            for record in consumer.consume(500, POLL_MS / 1_000):
                assert not record.error(), record.error()
                last = record.offset()
                headers = [(name, decode(text)) for name, text in record.headers() or []]
                records.append((decode(record.key()), decode(record.value()), headers))
        consumer.close()
        return records

    def member_settings(self, group, reset, session_ms, heartbeat_ms):
        # With the newer group protocol, the broker chooses these times.
        times = {"session.timeout.ms": session_ms, "heartbeat.interval.ms": heartbeat_ms}
        settings = self.servers | self.settings | ({} if "group.protocol" in self.settings else times)
        return settings | {"group.id": group, "auto.offset.reset": reset}

    def join(self, group, topic, reset, session_ms, heartbeat_ms):
        consumer = Consumer(self.member_settings(group, reset, session_ms, heartbeat_ms))
        self.callbacks = []

        def note(_consumer, places):
            self.callbacks.append(places)

        consumer.subscribe([topic], on_assign=note, on_revoke=note, on_lost=note)

        def poll():
            found = consumer.consume(500, POLL_MS / 1_000)
            # Errors are reports: librdkafka continues on its own.
            return [decode(record.value()) for record in found if not record.error()]

        def assigned():
            return [place.partition for place in consumer.assignment()]

        self.member = Member(poll, assigned, consumer.close)

    def poll(self):
        return self.member.take()

    def assigned(self):
        return self.member.partitions

    def rebalances(self):
        return len(self.callbacks)

    def leave(self):
        self.member.leave()

    def transactional(self, id, timeout_ms, send_ms):
        times = {
            "transaction.timeout.ms": timeout_ms,
            "message.timeout.ms": send_ms,
            "reconnect.backoff.max.ms": RECONNECT_MS,
        }
        # With the default strategy, librdkafka 2.16.0 may never return from `send_offsets_to_transaction`:
        # docs/applications/transactions.md.
        self.producer = Producer(self.servers | times | {"transactional.id": id, "metadata.recovery.strategy": "none"})
        self.producer.init_transactions(SECONDS_MAX)

    def begin(self):
        self.producer.begin_transaction()

    def write(self, topic, records):
        errors = []
        for partition, value in records:
            self.producer.produce(topic, value, ZERO_KEY, partition, on_delivery=lambda error, _: errors.append(error))
        left = self.producer.flush(SECONDS_MAX)
        assert not any(errors) and not left, (errors, left)

    def commit(self):
        self.producer.commit_transaction(SECONDS_MAX)

    def abort(self):
        self.producer.abort_transaction(SECONDS_MAX)

    def subscribe(self, group, topic, **times):
        if self.consumer is not None:
            self.consumer.close()
        self.consumer = Consumer(self.member_settings(group, "earliest", **times) | {"enable.auto.commit": False})
        self.consumer.subscribe([topic])

    def take(self):
        found = self.consumer.consume(500, POLL_MS / 1_000)
        return [(record.partition(), record.offset(), decode(record.value())) for record in found if not record.error()]

    def stage(self, topic, positions):
        offsets = [TopicPartition(topic, partition, offset) for partition, offset in positions]
        self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), SECONDS_MAX)

    def create(self, topic, partitions):
        for created in self.admin.create_topics([NewTopic(topic, partitions, 3)]).values():
            created.result()

    def describe(self, topic):
        found = self.admin.list_topics(topic, timeout=SECONDS_MAX).topics[topic]
        [settings] = self.admin.describe_configs([ConfigResource(ConfigResource.Type.TOPIC, topic)]).values()
        return len(found.partitions), int(settings.result()["segment.bytes"].value)

    def groups(self):
        return [group.group_id for group in self.admin.list_consumer_groups().result().valid]

    def delete(self, topic):
        for deleted in self.admin.delete_topics([topic]).values():
            deleted.result()

    def check(self):
        self.admin.list_topics(timeout=CHECK_SECONDS)


# The first argument may be a setting for members of consumer groups.
settings = dict([sys.argv.pop(1).split("=")]) if "=" in sys.argv[1] else {}
serve(Client(sys.argv[1], login(), settings))
