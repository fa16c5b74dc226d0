"""Driver for kafka-python. `serve` describes the commands."""

import concurrent.futures
import logging
import sys
import threading

from kafka import ConsumerRebalanceListener, KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, NewTopic
from kafka.errors import KafkaConnectionError, KafkaError, OffsetOutOfRangeError
from kafka.net.sasl.oauth import AbstractTokenProvider
from kafka.structs import OffsetAndMetadata
from serve import (
    CHECK_SECONDS,
    POLL_MS,
    RECONNECT_MS,
    SECONDS_MAX,
    ZERO_KEY,
    Member,
    decode,
    encode,
    fetch_token,
    login,
    serve,
)


class Listener(ConsumerRebalanceListener):
    """Counts how often a member gets or loses partitions."""

    callbacks = 0

    def on_partitions_assigned(self, _places):
        self.callbacks += 1

    on_partitions_revoked = on_partitions_lost = on_partitions_assigned


class LostRequests(logging.Handler):
    """Gives up a call of a transaction whose request the client has lost.

    kafka-python 3.0.12 may drop such a request while a node fails, and its call then never returns. It logs a warning,
    and only after that does a call get a deadline. So a node that never answers still fails the test.
    """

    WARNING = "Got an exception when trying to find a node"
    PATIENCE_SECONDS = 5

    def __init__(self):
        super().__init__()
        self.has_warned = False
        logging.getLogger("kafka.producer.sender").addHandler(self)

    def emit(self, record):
        self.has_warned |= self.WARNING in record.getMessage()

    def call(self, method, *arguments):
        self.has_warned, result = False, concurrent.futures.Future()

        def run():
            try:
                result.set_result(method(*arguments))
            except Exception as error:
                result.set_exception(error)

        threading.Thread(target=run, daemon=True).start()
        while True:
            had_warned = self.has_warned
            if concurrent.futures.wait([result], self.PATIENCE_SECONDS).done:
                return result.result()
            if had_warned:
                raise TimeoutError("the client has lost its request")


LOST = LostRequests()


class Tokens(AbstractTokenProvider):
    def token(self):
        return fetch_token(login())


def outcome(future):
    try:
        return {"offset": future.get(timeout=SECONDS_MAX).offset}
    except OffsetOutOfRangeError as error:
        return {"conflict": repr(error)}
    except KafkaError as error:
        return {"error": repr(error)}


class Client:
    def __init__(self, servers, login):
        self.settings = {"bootstrap_servers": servers.split(",")}
        if login:
            self.settings |= {
                "security_protocol": "SASL_SSL",
                "ssl_cafile": login["ca"],
                "sasl_mechanism": login["mechanism"],
                "sasl_plain_username": login["user"],
                "sasl_plain_password": login["password"],
                "sasl_oauth_token_provider": Tokens(),
            }
        self.producers = {}
        self.member = self.consumer = self.producer = self.appender = None

    def send(self, topic, partition, codec, records):
        if codec not in self.producers:
            self.producers[codec] = KafkaProducer(
                **self.settings, compression_type=None if codec == "none" else codec, acks="all", linger_ms=5
            )
        sent = [
            self.producers[codec].send(
                topic,
                partition=partition,
                key=encode(key),
                value=encode(value),
                headers=[(name, encode(text)) for name, text in headers],
            )
            for key, value, headers in records
        ]
        for future in sent:
            future.get(timeout=SECONDS_MAX)

    def new_producer(self, idempotent):
        self.appender = KafkaProducer(**self.settings, acks="all", enable_idempotence=idempotent, batch_size=0)

    def append(self, topic, records):
        def send(key, value, headers):
            headers = [(name, encode(text)) for name, text in headers]
            return self.appender.send(topic, encode(value), encode(key), headers, partition=0)

        sent = [send(*record) for record in records]
        return [outcome(future) for future in sent]

    def read(self, topic, partition):
        place = TopicPartition(topic, partition)
        consumer = KafkaConsumer(**self.settings, enable_auto_commit=False)
        consumer.assign([place])
        end = consumer.end_offsets([place])[place]
        consumer.seek_to_beginning()
        records = []
        while consumer.position(place) < end:
            for record in consumer.poll(timeout_ms=POLL_MS).get(place, []):
                headers = [(name, decode(text)) for name, text in record.headers]
                records.append((decode(record.key), decode(record.value), headers))
        consumer.close()
        return records

    def join(self, group, topic, reset, session_ms, heartbeat_ms):
        consumer = KafkaConsumer(
            **self.settings,
            group_id=group,
            auto_offset_reset=reset,
            session_timeout_ms=session_ms,
            heartbeat_interval_ms=heartbeat_ms,
        )
        self.listener = Listener()
        consumer.subscribe([topic], listener=self.listener)

        def poll():
            try:
                found = consumer.poll(timeout_ms=POLL_MS)
            except KafkaConnectionError:
                # The client passes this on if a node dies while it asks for metadata. An application polls again.
                return []
            return [decode(record.value) for records in found.values() for record in records]

        def assigned():
            return [place.partition for place in consumer.assignment()]

        self.member = Member(poll, assigned, consumer.close)

    def poll(self):
        return self.member.take()

    def assigned(self):
        return self.member.partitions

    def rebalances(self):
        return self.listener.callbacks

    def leave(self):
        self.member.leave()

    def transactional(self, id, timeout_ms, send_ms):
        if self.producer:
            self.producer.close(timeout=0)
        self.producer = KafkaProducer(
            **self.settings,
            transactional_id=id,
            transaction_timeout_ms=timeout_ms,
            delivery_timeout_ms=send_ms,
            request_timeout_ms=send_ms,
            reconnect_backoff_max_ms=RECONNECT_MS,
        )
        LOST.call(self.producer.init_transactions)

    def begin(self):
        self.producer.begin_transaction()

    def write(self, topic, records):
        for future in [self.producer.send(topic, encode(value), ZERO_KEY, partition=place) for place, value in records]:
            future.get(timeout=SECONDS_MAX)

    def commit(self):
        LOST.call(self.producer.commit_transaction)

    def abort(self):
        LOST.call(self.producer.abort_transaction)

    def subscribe(self, group, topic, session_ms, heartbeat_ms):
        if self.consumer:
            self.consumer.close()
        self.consumer = KafkaConsumer(
            topic,
            **self.settings,
            group_id=group,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            isolation_level="read_committed",
            session_timeout_ms=session_ms,
            heartbeat_interval_ms=heartbeat_ms,
        )

    def take(self):
        found = self.consumer.poll(timeout_ms=POLL_MS).values()
        return [(record.partition, record.offset, decode(record.value)) for records in found for record in records]

    def stage(self, topic, positions):
        offsets = {
            TopicPartition(topic, partition): OffsetAndMetadata(offset, "", -1) for partition, offset in positions
        }
        LOST.call(self.producer.send_offsets_to_transaction, offsets, self.consumer.group_metadata())

    @property
    def admin(self):
        return KafkaAdminClient(**self.settings)

    def create(self, topic, partitions):
        self.admin.create_topics([NewTopic(topic, partitions, 3)])

    def describe(self, topic):
        [found] = self.admin.describe_topics([topic])
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        settings = self.admin.describe_configs([resource], config_filter="all")["topic"][topic]
        return len(found["partitions"]), int(settings["segment.bytes"]["value"])

    def groups(self):
        return [group["group_id"] for group in self.admin.list_groups()]

    def delete(self, topic):
        self.admin.delete_topics([topic])

    def check(self):
        KafkaAdminClient(**self.settings, bootstrap_timeout_ms=CHECK_SECONDS * 1_000).list_topics()


serve(Client(sys.argv[1], login()))
