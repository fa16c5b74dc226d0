#!/usr/bin/env bash
# kafkajs 2.2.4: a consumer of committed records gets aborted ones if their key is the integer 0.
#
# Guess:  the consumer drops all records of an aborted transaction, whatever they contain.
# Result: it delivers the first record with a key of four zero bytes, and all later ones of that transaction.
# Reason: it recognizes the control record of an abort by its key alone, and does not check the batch's control bit.
# Hits:   topics whose keys are 32-bit integers, as Java's IntegerSerializer writes them, on every broker that leaves
#         the filtering to its clients.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --silent --no-audit --no-fund kafkajs@2.2.4
cat >fetch.js <<'JAVASCRIPT'
const Batch = require('kafkajs/src/consumer/batch')

const integer = value => {
  const bytes = Buffer.alloc(4)
  bytes.writeInt32BE(value)
  return bytes
}

// A decoded fetch: one transaction with these keys, its abort, and the broker's list of aborted transactions.
const delivered = keys => {
  const record = (key, offset, isControlRecord) => ({
    offset: String(offset),
    key: integer(key),
    isControlRecord,
    batchContext: { producerId: '7', inTransaction: true, isControlBatch: isControlRecord }
  })
  const messages = [...keys.map((key, offset) => record(key, offset, false)), record(0, keys.length, true)]
  const abortedTransactions = [{ producerId: '7', firstOffset: '0' }]
  const batch = new Batch('orders', '0', { partition: 0, highWatermark: String(messages.length), messages, abortedTransactions })
  return batch.messages.map(({ key }) => key.readInt32BE())
}

const [without, withZero] = [delivered([1, 2, 3, 4]), delivered([1, 0, 3, 4])]
console.log('aborted keys 1 2 3 4 deliver', without, 'and aborted keys 1 0 3 4 deliver', withZero)
if (without.length > 0 || withZero.join() !== '0,3,4') throw new Error('the behaviour has changed')
JAVASCRIPT
node fetch.js
