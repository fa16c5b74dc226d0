// Driver for @platformatic/kafka. `drivers/serve.py` describes the commands.
//
// Keys, values and headers are buffers. With texts, the client would keep one header of each name.

import { setTimeout } from 'node:timers/promises'
import { inspect } from 'node:util'
import { Received, ZERO_KEY, decode, encode, login, serve } from './serve.mjs'
import { Admin, ConfigResourceTypes, Consumer, Producer } from '@platformatic/kafka'

// How long a fetch waits for records.
const FETCH_MS = 300
// Time between two commits. Without it, the client commits after each answer with records, unless the
// commit before is still under way. Then the offsets of the last records are never committed.
const COMMIT_MS = 100

const connection = {
  clientId: 'platformatic',
  bootstrapBrokers: process.argv[2].split(','),
  ...login(),
  // By default, the client gives up after 3 s, which an election on a busy machine can outlast.
  retries: 60,
  retryDelay: 500
}

class Client {
  producers = {}
  admin = new Admin(connection)

  async send ({ topic, partition, codec, records }) {
    this.producers[codec] ??= new Producer({
      ...connection,
      autocreateTopics: true,
      idempotent: true,
      retries: 120,
      compression: codec
    })
    await this.producers[codec].send({ messages: records.map(record => toMessage(topic, partition, record)) })
  }

  new_producer ({ idempotent }) {
    this.appender = new Producer({ ...connection, idempotent })
  }

  append ({ topic, records }) {
    return Promise.all(records.map(async record => {
      try {
        const { offsets: [{ offset }] } = await this.appender.send({ messages: [toMessage(topic, 0, record)] })
        return { offset: Number(offset) }
      } catch (error) {
        const conflict = error.findBy?.('apiId', 'OFFSET_OUT_OF_RANGE')
        return conflict ? { conflict: `${error} ${conflict}` } : { error: inspect(error, { depth: 6 }) }
      }
    }))
  }

  /** Reads as the only member of a group, because the client cannot read without one. */
  async read ({ topic, partition }) {
    const groupId = `reads-${topic}-${partition}`
    const consumer = new Consumer({ ...connection, groupId, maxWaitTime: FETCH_MS })
    const end = (await consumer.listOffsets({ topics: [topic] })).get(topic)[partition]
    const records = []
    const stream = await consumer.consume({ topics: [topic], mode: 'earliest', autocommit: false })
    for await (const message of stream) {
      if (message.partition !== partition) {
        continue
      }
      const headers = [...message.headers].map(([name, text]) => [decode(name), decode(text)])
      records.push([decode(message.key), decode(message.value), headers])
      if (message.offset + 1n >= end) {
        break
      }
    }
    await consumer.close(true)
    return records
  }

  async join ({ group, topic, reset, session_ms: sessionTimeout, heartbeat_ms: heartbeatInterval }) {
    const consumer = new Consumer({
      ...connection,
      groupId: group,
      sessionTimeout,
      heartbeatInterval,
      maxWaitTime: FETCH_MS
    })
    this.member = { consumer, topic, reset, received: new Received() }
    consumer.on('error', error => this.member.received.fail(error))
    await this.follow()
  }

  /** Reads on after an error. The client ends a stream if its topic is deleted and created again. */
  async follow () {
    const { consumer, topic, reset, received } = this.member
    const stream = await consumer.consume({ topics: [topic], mode: 'committed', fallbackMode: reset, autocommit: COMMIT_MS })
    stream.on('data', message => received.add(decode(message.value)))
    stream.on('error', error => {
      console.error(error)
      this.follow().catch(error => received.fail(error))
    })
    this.member.stream = stream
  }

  poll () {
    return this.member.received.take()
  }

  assigned () {
    const { consumer, topic } = this.member
    return consumer.assignments?.find(assignment => assignment.topic === topic)?.partitions ?? []
  }

  async leave () {
    // A stream that closes during a commit forgets the offsets of later records.
    while (this.member.stream.offsetsToCommit.size > 0) {
      await setTimeout(COMMIT_MS)
    }
    await this.member.stream.close()
    await this.member.consumer.close()
  }

  async transactional ({ id, timeout_ms: timeout, send_ms: sendMs }) {
    await this.transactions?.close()
    const retries = Math.ceil(sendMs / connection.retryDelay)
    this.transactions = new Producer({ ...connection, idempotent: true, transactionalId: id, timeout, retries })
    // The client fences other producers when it begins its first transaction.
    await this.begin()
    await this.transaction.cancel()
  }

  async begin () {
    this.transaction = await this.transactions.beginTransaction()
  }

  async write ({ topic, records }) {
    const messages = records.map(([partition, value]) => ({ topic, partition, key: ZERO_KEY, value: encode(value) }))
    await this.transaction.send({ messages })
  }

  async commit () {
    await this.transaction.commit()
  }

  async abort () {
    await this.transaction.abort()
  }

  async subscribe ({ group: groupId, topic, session_ms: sessionTimeout, heartbeat_ms: heartbeatInterval }) {
    await this.member?.consumer.close(true)
    const consumer = new Consumer({ ...connection, groupId, sessionTimeout, heartbeatInterval, maxWaitTime: FETCH_MS })
    // The client takes the offset of a transaction from a message.
    const [received, messages] = [new Received(), new Map()]
    this.member = { consumer, received, messages }
    consumer.on('error', error => received.fail(error))
    const stream = await consumer.consume({ topics: [topic], mode: 'committed', fallbackMode: 'earliest', autocommit: false })
    stream.on('error', error => received.fail(error))
    stream.on('data', message => {
      messages.set(`${message.partition} ${message.offset + 1n}`, message)
      received.add([message.partition, Number(message.offset), decode(message.value)])
    })
  }

  take () {
    return this.poll()
  }

  async stage ({ positions }) {
    await this.transaction.addConsumer(this.member.consumer)
    for (const position of positions) {
      await this.transaction.addOffset(this.member.messages.get(position.join(' ')))
    }
  }

  async create ({ topic, partitions }) {
    await this.admin.createTopics({ topics: [topic], partitions, replicas: 3 })
  }

  async describe ({ topic }) {
    const metadata = await this.admin.metadata({ topics: [topic], forceUpdate: true })
    const [{ configs }] = await this.admin.describeConfigs({
      resources: [{ resourceType: ConfigResourceTypes.TOPIC, resourceName: topic, configurationKeys: null }]
    })
    const setting = configs.find(({ name }) => name === 'segment.bytes')
    return [metadata.topics.get(topic).partitionsCount, Number(setting.value)]
  }

  async groups () {
    return [...(await this.admin.listGroups()).keys()]
  }

  async delete ({ topic }) {
    await this.admin.deleteTopics({ topics: [topic] })
  }

  async check () {
    await this.admin.listTopics()
  }
}

function toMessage (topic, partition, [key, value, headers]) {
  const encoded = new Map(headers.map(([name, text]) => [encode(name), encode(text)]))
  return { topic, partition, key: encode(key), value: encode(value), headers: encoded }
}

serve(new Client())
