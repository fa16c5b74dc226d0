// Prints vectors.json: a key and a token for each algorithm, signed by another library than the one that verifies them.
import { constants, generateKeyPairSync, sign } from 'node:crypto'

const encode = value => Buffer.from(JSON.stringify(value)).toString('base64url')
const claims = { iss: 'https://login.example.com', aud: 'tidelog', sub: 'shop', groups: ['ops'], exp: 1_800_000_600 }
const vector = (alg, type, size, options) => {
  const { publicKey, privateKey } = generateKeyPairSync(type, size)
  const message = `${encode({ alg, kid: alg })}.${encode(claims)}`
  const signature = sign(alg === 'EdDSA' ? null : 'sha256', Buffer.from(message), { key: privateKey, ...options })
  return { key: { ...publicKey.export({ format: 'jwk' }), kid: alg }, token: `${message}.${signature.toString('base64url')}` }
}
console.log(JSON.stringify({
  RS256: vector('RS256', 'rsa', { modulusLength: 2048 }),
  PS256: vector('PS256', 'rsa', { modulusLength: 2048 }, { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: 32 }),
  ES256: vector('ES256', 'ec', { namedCurve: 'P-256' }, { dsaEncoding: 'ieee-p1363' }),
  EdDSA: vector('EdDSA', 'ed25519'),
  short: vector('RS256', 'rsa', { modulusLength: 1024 }),
}, null, 2))
