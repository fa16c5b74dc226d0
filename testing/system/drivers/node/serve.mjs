// Serves the commands of a driver for Node.js. `drivers/serve.py` describes them.

import { Console } from 'node:console'
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { inspect } from 'node:util'

// How long `poll` waits for the first record.
const POLL_MS = 300
// The key of all records of transactions.
export const ZERO_KEY = Buffer.alloc(4)

// The clients print messages, but only answers go to the standard output.
globalThis.console = new Console(process.stderr, process.stderr)

/** The settings `tls` and `sasl`, if the second argument names a file with a login. */
export function login () {
  const file = process.argv[3]
  if (!file) {
    return {}
  }
  const { ca, mechanism, user: username, password, token_url: url } = JSON.parse(readFileSync(file))
  const token = () => fetchToken(url, btoa(`${username}:${password}`))
  // Each of the two clients has its own name for the callback.
  const credentials = url ? { token, oauthBearerProvider: async () => ({ value: await token() }) } : { username, password }
  return { tls: { ca: readFileSync(ca) }, sasl: { mechanism, ...credentials } }
}

/** Gets a token by client credentials. Retries while the provider restarts. */
async function fetchToken (url, basic) {
  const body = new URLSearchParams({ grant_type: 'client_credentials' })
  for (let left = 200; ; left--) {
    try {
      const answer = await fetch(url, { method: 'POST', headers: { authorization: `Basic ${basic}` }, body })
      return (await answer.json()).access_token
    } catch (error) {
      if (left === 0) {
        throw error
      }
      await sleep(POLL_MS)
    }
  }
}

/** Answers until the standard input ends. */
export async function serve (client) {
  for await (const line of createInterface({ input: process.stdin })) {
    const { do: command, ...request } = JSON.parse(line)
    let answer
    try {
      answer = { ok: (await client[command](request)) ?? null }
    } catch (error) {
      answer = { error: inspect(error) }
    }
    process.stdout.write(JSON.stringify(answer) + '\n')
  }
  process.exit(0)
}

/** What a member has received, and `poll` has not returned yet. */
export class Received {
  #values = []
  #error = null

  add (value) {
    this.#values.push(value)
  }

  /** Ends the member: the next calls of `take` fail. */
  fail (error) {
    this.#error = error
  }

  async take () {
    const end = Date.now() + POLL_MS
    while (this.#values.length === 0 && Date.now() < end) {
      if (this.#error) {
        throw this.#error
      }
      await sleep(20)
    }
    return this.#values.splice(0)
  }
}

export const encode = text => (text === null ? null : Buffer.from(text))
export const decode = data => data?.toString() ?? null
