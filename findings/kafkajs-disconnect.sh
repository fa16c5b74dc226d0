#!/usr/bin/env bash
# kafkajs 2.2.4: a consumer that is disconnected while it joins its group joins anyway, and gets records.
#
# Guess:  when `disconnect()` has returned, the consumer is no member and calls no handler.
# Result: it joins afterwards and delivers records.
# Reason: a stop does not end a join. If the join then fails on the closed connection, the consumer restarts itself.
# Hits:   applications that replace a consumer after an error. The client joins again by itself after a lost connection,
#         so they cannot see the moment. The old consumer then keeps partitions that the new one never gets.
#
# The broker is the mock cluster of librdkafka.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-audit --no-fund kafkajs@2.2.4
python3 -m pip install --quiet --disable-pip-version-check --target . confluent-kafka==2.16.2
cat >consume.js <<'JAVASCRIPT'
const { Kafka, logLevel } = require('kafkajs')
const { setTimeout: sleep } = require('node:timers/promises')

async function main () {
  const kafka = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING })
  const consumer = kafka.consumer({ groupId: 'billing', sessionTimeout: 6_000, heartbeatInterval: 1_000 })
  const [producer, seen] = [kafka.producer(), []]
  await Promise.all([consumer.connect(), producer.connect()])
  await consumer.subscribe({ topic: 'orders', fromBeginning: true })
  consumer.on(consumer.events.GROUP_JOIN, () => seen.push('joined'))
  consumer.run({ eachMessage: async () => seen.push('record') })
  // The broker answers the first join after 3 s.
  await sleep(1_000)
  await consumer.disconnect()
  seen.push('disconnected')
  await producer.send({ topic: 'orders', messages: [{ value: 'paid' }] })
  for (let tenths = 0; tenths < 400 && !seen.includes('record'); tenths++) await sleep(100)
  console.log(seen.join(', '))
  process.exit(seen.join() === 'disconnected,joined,record' ? 0 : 1)
}
main()
JAVASCRIPT
python3 - <<'PYTHON'
import subprocess

from confluent_kafka import Producer

cluster = Producer({"test.mock.num.brokers": 1, "log_level": 0})
[broker] = cluster.list_topics("orders", timeout=30).brokers.values()
subprocess.run(["node", "consume.js", f"{broker.host}:{broker.port}"], check=True, timeout=120)
PYTHON
