#!/usr/bin/env bash
# kafkajs 2.2.4: `sendOffsets` fails at once if the coordinator of the group is loading or has moved.
#
# Guess:  it repeats TxnOffsetCommit after the errors 14, 15 and 16, as after error 3. Its code lists all four.
# Result: it repeats the request only after error 3, UNKNOWN_TOPIC_OR_PARTITION.
# Reason: that list has Kafka's present names of the errors, and its table of error codes has older ones.
# Hits:   every exactly-once application when a coordinator changes, and a broker that wants the request repeated.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-audit --no-fund kafkajs@2.2.4
cat >offsets.js <<'JAVASCRIPT'
const createManager = require('kafkajs/src/producer/eosManager')
const { createErrorFromCode } = require('kafkajs/src/protocol/error')

// The requests that one call sends to a coordinator that answers the first one with this error.
const requests = async code => {
  let count = 0
  const nothing = async () => {}
  const coordinator = {
    initProducerId: async () => ({ producerId: '7', producerEpoch: 0 }),
    addOffsetsToTxn: nothing,
    txnOffsetCommit: async () => {
      if (++count === 1) throw createErrorFromCode(code)
    }
  }
  const cluster = { retry: { initialRetryTime: 1 }, refreshMetadataIfNecessary: nothing, findGroupCoordinator: async () => coordinator }
  const manager = createManager({ logger: { debug() {} }, cluster, transactional: true, transactionalId: 'billing' })
  await manager.initProducerId()
  manager.beginTransaction()
  const topics = [{ topic: 'orders', partitions: [{ partition: 0, offset: '1' }] }]
  await manager.sendOffsets({ consumerGroupId: 'billing', topics }).catch(() => {})
  return count
}

Promise.all([3, 14, 15, 16].map(requests)).then(counts => {
  console.log('requests after the errors 3, 14, 15 and 16:', counts)
  if (counts.join() !== '2,1,1,1') throw new Error('the behaviour has changed')
})
JAVASCRIPT
node offsets.js
