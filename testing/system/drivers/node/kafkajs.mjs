// Driver for kafkajs. `drivers/serve.py` describes the commands.

import { setTimeout as sleep } from 'node:timers/promises'
import { Received, ZERO_KEY, decode, login, serve } from './serve.mjs'
import { lz4Compress, lz4Decompress, snappyCompress, snappyDecompress } from '@platformatic/wasm-utils'
import kafkajs from 'kafkajs'
import { zstdCompressSync, zstdDecompressSync } from 'node:zlib'

const { CompressionCodecs, CompressionTypes, ConfigResourceTypes, Kafka } = kafkajs

// The client has gzip only, and takes other codecs from its users.
for (const [name, compress, decompress] of [
  ['Snappy', snappyCompress, snappyDecompress],
  ['LZ4', lz4Compress, lz4Decompress],
  ['ZSTD', zstdCompressSync, zstdDecompressSync]
]) {
  CompressionCodecs[CompressionTypes[name]] = () => ({
    compress: async encoder => compress(encoder.buffer),
    decompress: async data => decompress(data)
  })
}
const CODECS = { none: 'None', gzip: 'GZIP', snappy: 'Snappy', lz4: 'LZ4', zstd: 'ZSTD' }

// The client learns of a rebalance between two fetches.
const FETCH_MS = 300

// By default, the client gives up after 5 attempts, which an election on a busy machine can outlast.
const retry = { retries: 30, maxRetryTime: 1_000 }
const { tls: ssl, sasl } = login()
const connection = { clientId: 'kafkajs', brokers: process.argv[2].split(','), ssl, sasl, retry }

class Client {
  kafka = new Kafka(connection)
  producer = null
  admin = null

  async send ({ topic, partition, codec, records }) {
    if (!this.producer) {
      this.producer = this.kafka.producer({ idempotent: true })
      await this.producer.connect()
    }
    const messages = records.map(([key, value, headers]) => {
      return { partition, key, value, headers: group(headers) }
    })
    await this.producer.send({ topic, messages, compression: CompressionTypes[CODECS[codec]] })
  }

  async new_producer ({ idempotent }) {
    this.appender = this.kafka.producer({ idempotent })
    await this.appender.connect()
  }

  append ({ topic, records }) {
    return Promise.all(records.map(async ([key, value, headers]) => {
      try {
        const messages = [{ partition: 0, key, value, headers: group(headers) }]
        const [{ baseOffset }] = await this.appender.send({ topic, messages })
        return { offset: Number(baseOffset) }
      } catch (error) {
        return { [error.type === 'OFFSET_OUT_OF_RANGE' ? 'conflict' : 'error']: String(error) }
      }
    }))
  }

  /** Reads as the only member of a group, because the client cannot read without one. */
  async read ({ topic, partition }) {
    const admin = await this.administration()
    const ends = await admin.fetchTopicOffsets(topic)
    const end = BigInt(ends.find(one => one.partition === partition).high)
    const groupId = `reads-${topic}-${partition}`
    const consumer = this.kafka.consumer({ groupId, maxWaitTimeInMs: FETCH_MS })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: true })
    const records = []
    await new Promise((resolve, reject) => {
      consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || reject(payload.error))
      const eachMessage = async ({ partition: place, message }) => {
        if (place !== partition) {
          return
        }
        records.push([decode(message.key), decode(message.value), flatten(message.headers)])
        if (BigInt(message.offset) + 1n >= end) {
          resolve()
        }
      }
      consumer.run({ autoCommit: false, eachMessage }).catch(reject)
    })
    await consumer.disconnect()
    return records
  }

  join (request) {
    return this.consume(request, true, ({ message }) => decode(message.value))
  }

  /** Starts a member. `describe` gives what it keeps of a record. */
  async consume ({ group, topic, reset, session_ms: sessionTimeout, heartbeat_ms: heartbeatInterval }, autoCommit, describe) {
    const received = new Received()
    const member = { group, received, partitions: [], isRestarting: false, hasLeft: false }
    const consumer = this.kafka.consumer({
      groupId: group,
      sessionTimeout,
      heartbeatInterval,
      maxWaitTimeInMs: FETCH_MS,
      // 5 is the default of consumers, which any `retry` replaces.
      retry: { retries: 5, restartOnFailure: async () => (member.isRestarting = !member.hasLeft) }
    })
    this.member = Object.assign(member, { consumer })
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
      member.partitions = payload.memberAssignment[topic] ?? []
      member.isRestarting = false
    })
    consumer.on(consumer.events.CRASH, ({ payload }) => {
      member.isRestarting = payload.restart
      if (!payload.restart) received.fail(payload.error)
    })
    await consumer.connect()
    await consumer.subscribe({ topic, fromBeginning: reset === 'earliest' })
    await consumer.run({ autoCommit, eachMessage: async record => received.add(describe(record)) })
  }

  poll () {
    return this.member.received.take()
  }

  assigned () {
    return this.member.partitions
  }

  /** The client ignores a disconnect while it joins, and then keeps its partitions: findings/kafkajs-disconnect.sh. */
  async leave () {
    this.member.hasLeft = true
    while (this.member.isRestarting) await sleep(FETCH_MS)
    await this.member.consumer.disconnect()
  }

  async transactional ({ id, timeout_ms: transactionTimeout, send_ms: sendMs }) {
    // The new producer fences the old one, and so need not wait for it.
    this.transactions?.disconnect().catch(() => {})
    this.transactions = this.kafka.producer({
      transactionalId: id,
      transactionTimeout,
      idempotent: true,
      maxInFlightRequests: 1,
      retry: { retries: Math.ceil(sendMs / retry.maxRetryTime) + 1, maxRetryTime: retry.maxRetryTime }
    })
    await this.transactions.connect()
    // The client fences other producers when it begins its first transaction.
    await this.begin()
    await this.abort()
  }

  async begin () {
    this.transaction = await this.transactions.transaction()
  }

  /** If one broker refuses a send, the client may repeat the batches of the others with new sequence numbers. */
  async write ({ topic, records }) {
    for (const [partition, value] of records) {
      await this.transaction.send({ topic, messages: [{ partition, key: ZERO_KEY, value }] })
    }
  }

  async commit () {
    await this.transaction.commit()
  }

  async abort () {
    await this.transaction.abort()
  }

  async subscribe (request) {
    if (this.member) await this.leave()
    const describe = ({ partition, message }) => [partition, Number(message.offset), decode(message.value)]
    await this.consume({ ...request, reset: 'earliest' }, false, describe)
  }

  take () {
    return this.poll()
  }

  async stage ({ topic, positions }) {
    const partitions = positions.map(([partition, offset]) => ({ partition, offset: String(offset) }))
    await this.transaction.sendOffsets({ consumerGroupId: this.member.group, topics: [{ topic, partitions }] })
  }

  async administration () {
    if (!this.admin) {
      this.admin = this.kafka.admin()
      await this.admin.connect()
    }
    return this.admin
  }

  async create ({ topic, partitions }) {
    const admin = await this.administration()
    await admin.createTopics({ topics: [{ topic, numPartitions: partitions, replicationFactor: 3 }] })
  }

  async describe ({ topic }) {
    const admin = await this.administration()
    const { topics: [found] } = await admin.fetchTopicMetadata({ topics: [topic] })
    const resources = [{ type: ConfigResourceTypes.TOPIC, name: topic }]
    const answer = await admin.describeConfigs({ resources, includeSynonyms: false })
    const setting = answer.resources[0].configEntries.find(({ configName }) => configName === 'segment.bytes')
    return [found.partitions.length, Number(setting.configValue)]
  }

  async groups () {
    const { groups } = await (await this.administration()).listGroups()
    return groups.map(({ groupId }) => groupId)
  }

  async delete ({ topic }) {
    await (await this.administration()).deleteTopics({ topics: [topic] })
  }

  async check () {
    await this.administration()
  }
}

/** The client takes an object, with a list of values for each name. */
function group (headers) {
  const names = {}
  for (const [name, text] of headers) {
    (names[name] ??= []).push(text)
  }
  return names
}

function flatten (names) {
  return Object.entries(names ?? {}).flatMap(([name, values]) => {
    return [values].flat().map(value => [name, decode(value)])
  })
}

serve(new Client())
