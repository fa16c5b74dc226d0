// A real OpenID Connect provider for tests: node provider.mjs PORT REDIRECT_URI. Each start has a new signing key.
//
// | client | secret | gets |
// |---|---|---|
// | shop, billing | see PROGRAMS | a token for `tidelog` with the group `programs`, valid for TOKEN_SECONDS |
// | console | secret-of-console | an ID token for any name and password; `userinfo` has the group `ops` |

import { generateKeyPairSync, randomUUID } from 'node:crypto'
import Provider from 'oidc-provider'

const PROGRAMS = { shop: 'secret-of-shop', billing: 'secret+of/billing=' }
const [port, redirect] = process.argv.slice(2)

const clients = [{ client_id: 'console', client_secret: 'secret-of-console', redirect_uris: [redirect] }]
for (const [id, secret] of Object.entries(PROGRAMS)) {
  const flows = { grant_types: ['client_credentials'], response_types: [], redirect_uris: [] }
  clients.push({ client_id: id, client_secret: secret, ...flows })
}
const { privateKey } = generateKeyPairSync('rsa', { modulusLength: 2048 })
// Only the tokens for a resource are JWTs.
const resourceIndicators = {
  defaultResource: (_, { clientId }) => (clientId in PROGRAMS ? 'urn:tidelog' : undefined),
  getResourceServerInfo: () => ({ audience: 'tidelog', scope: 'kafka', accessTokenFormat: 'jwt' })
}

new Provider(`http://localhost:${port}`, {
  clients,
  claims: { openid: ['sub'], groups: ['groups'] },
  cookies: { keys: [randomUUID()] },
  extraTokenClaims: () => ({ groups: ['programs'] }),
  features: { clientCredentials: { enabled: true }, resourceIndicators },
  findAccount: (_, name) => ({ accountId: name, claims: () => ({ sub: name, groups: ['ops'] }) }),
  jwks: { keys: [{ kid: randomUUID(), ...privateKey.export({ format: 'jwk' }) }] },
  pkce: { required: () => true },
  ttl: { ClientCredentials: Number(process.env.TOKEN_SECONDS) }
}).listen(port, '127.0.0.1')
