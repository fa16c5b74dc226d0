"""As ZoneConsumer.java, for librdkafka."""

import sys

from confluent_kafka import Consumer, TopicPartition

servers, topic, zone = sys.argv[1:]
settings = {"group.id": "unused", "log_level": 0, "enable.auto.commit": False, "auto.offset.reset": "error"}
consumer = Consumer({"bootstrap.servers": servers, "client.rack": zone, **settings})
consumer.assign([TopicPartition(topic, one, 0) for one in consumer.list_topics(topic).topics[topic].partitions])
while True:
    if (record := consumer.poll(1)) is not None:
        assert not record.error(), record.error()
        print(record.partition(), record.offset(), flush=True)
