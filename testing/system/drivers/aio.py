"""Driver for aiokafka. `serve` describes the commands."""

import asyncio
import ssl
import sys
import threading

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.abc import AbstractTokenProvider
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.admin.config_resource import ConfigResource, ConfigResourceType
from aiokafka.errors import KafkaError, OffsetOutOfRangeError
from serve import CHECK_SECONDS, POLL_MS, SECONDS_MAX, ZERO_KEY, decode, encode, fetch_token, login, serve


class Tokens(AbstractTokenProvider):
    async def token(self):
        return await asyncio.to_thread(fetch_token, login())


async def outcome(future):
    try:
        return {"offset": (await future).offset}
    except OffsetOutOfRangeError as error:
        return {"conflict": repr(error)}
    except KafkaError as error:
        return {"error": repr(error)}


class Client:
    """Each command runs in the event loop of a thread, so that heartbeats continue between them."""

    def __init__(self, servers, login):
        self.settings = {"bootstrap_servers": servers}
        if login:
            self.settings |= {
                "security_protocol": "SASL_SSL",
                "ssl_context": ssl.create_default_context(cafile=login["ca"]),
                "sasl_mechanism": login["mechanism"],
                "sasl_plain_username": login["user"],
                "sasl_plain_password": login["password"],
                "sasl_oauth_token_provider": Tokens(),
            }
        self.producers = {}
        self.consumer = self.producer = self.appender = None
        self.loop = asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()

    def __getattr__(self, command):
        coroutine = getattr(type(self), f"_{command}")
        return lambda **request: asyncio.run_coroutine_threadsafe(coroutine(self, **request), self.loop).result()

    async def _send(self, topic, partition, codec, records):
        if codec not in self.producers:
            self.producers[codec] = AIOKafkaProducer(
                **self.settings, compression_type=None if codec == "none" else codec, enable_idempotence=True
            )
            await self.producers[codec].start()
        sent = [
            await self.producers[codec].send(
                topic,
                partition=partition,
                key=encode(key),
                value=encode(value),
                headers=[(name, encode(text)) for name, text in headers],
            )
            for key, value, headers in records
        ]
        await asyncio.wait_for(asyncio.gather(*sent), SECONDS_MAX)

    async def _new_producer(self, idempotent):
        self.appender = AIOKafkaProducer(**self.settings, acks="all", enable_idempotence=idempotent, max_batch_size=1)
        await self.appender.start()

    async def _append(self, topic, records):
        def send(key, value, headers):
            headers = [(name, encode(text)) for name, text in headers]
            return self.appender.send(topic, encode(value), encode(key), partition=0, headers=headers)

        sent = [await send(*record) for record in records]
        return [await outcome(future) for future in sent]

    async def _read(self, topic, partition):
        place = TopicPartition(topic, partition)
        # With "latest", a reset that has begun before overwrites the position of `seek_to_beginning`.
        consumer = AIOKafkaConsumer(**self.settings, enable_auto_commit=False, auto_offset_reset="earliest")
        await consumer.start()
        consumer.assign([place])
        end = (await consumer.end_offsets([place]))[place]
        records = []
        while await consumer.position(place) < end:
            for record in (await consumer.getmany(timeout_ms=POLL_MS)).get(place, []):
                headers = [(name, decode(text)) for name, text in record.headers]
                records.append((decode(record.key), decode(record.value), headers))
        await consumer.stop()
        return records

    async def _join(self, group, topic, reset, session_ms, heartbeat_ms, **more):
        self.consumer = AIOKafkaConsumer(
            topic,
            **self.settings,
            group_id=group,
            auto_offset_reset=reset,
            session_timeout_ms=session_ms,
            heartbeat_interval_ms=heartbeat_ms,
            **more,
        )
        await self.consumer.start()

    async def _poll(self):
        found = await self.consumer.getmany(timeout_ms=POLL_MS)
        return [decode(record.value) for records in found.values() for record in records]

    async def _assigned(self):
        return sorted(place.partition for place in self.consumer.assignment())

    async def _leave(self):
        # Without this commit, `stop` did not always return.
        try:
            await self.consumer.commit()
        except KafkaError:
            pass  # The group continues without this member, or nothing is assigned.
        await self.consumer.stop()

    async def _transactional(self, id, timeout_ms, send_ms):
        self.send_seconds = send_ms / 1_000
        self.producer = AIOKafkaProducer(**self.settings, transactional_id=id, transaction_timeout_ms=timeout_ms)
        await self.producer.start()

    async def _begin(self):
        await self.producer.begin_transaction()

    async def _write(self, topic, records):
        sent = [await self.producer.send(topic, encode(value), ZERO_KEY, partition) for partition, value in records]
        # The client itself retries for ever.
        await asyncio.wait_for(asyncio.shield(asyncio.gather(*sent)), self.send_seconds)

    async def _commit(self):
        await self.producer.commit_transaction()

    async def _abort(self):
        await self.producer.abort_transaction()

    async def _subscribe(self, group, topic, **times):
        if self.consumer:
            await self.consumer.stop()
        self.group = group
        await self._join(group, topic, "earliest", **times, enable_auto_commit=False, isolation_level="read_committed")

    async def _take(self):
        found = (await self.consumer.getmany(timeout_ms=POLL_MS)).values()
        return [(record.partition, record.offset, decode(record.value)) for records in found for record in records]

    async def _stage(self, topic, positions):
        offsets = {TopicPartition(topic, partition): offset for partition, offset in positions}
        await self.producer.send_offsets_to_transaction(offsets, self.group)

    async def _administer(self, work):
        admin = AIOKafkaAdminClient(**self.settings)
        await admin.start()
        try:
            return await work(admin)
        finally:
            await admin.close()

    async def _create(self, topic, partitions):
        created = await self._administer(lambda admin: admin.create_topics([NewTopic(topic, partitions, 3)]))
        assert all(error[1] == 0 for error in created.topic_errors), created

    async def _describe(self, topic):
        [found] = await self._administer(lambda admin: admin.describe_topics([topic]))
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        [answer] = await self._administer(lambda admin: admin.describe_configs([resource]))
        [(error, _, _, _, settings)] = answer.resources
        assert error == 0, answer
        return len(found["partitions"]), int({setting[0]: setting[1] for setting in settings}["segment.bytes"])

    async def _groups(self):
        return [group for group, _ in await self._administer(lambda admin: admin.list_consumer_groups())]

    async def _delete(self, topic):
        deleted = await self._administer(lambda admin: admin.delete_topics([topic]))
        assert all(error[1] == 0 for error in deleted.topic_error_codes), deleted

    async def _check(self):
        await asyncio.wait_for(self._administer(lambda admin: admin.list_topics()), CHECK_SECONDS)


serve(Client(sys.argv[1], login()))
