// An OpenID Connect provider at the URL in $ISSUER. Every account is in the group `lab`.
import Provider from 'oidc-provider'

const issuer = new URL(process.env.ISSUER)
const grant = 'urn:ietf:params:oauth:grant-type:device_code'
const client = { client_id: 'rowen', token_endpoint_auth_method: 'none', grant_types: [grant] }
const configuration = {
  clients: [{ ...client, response_types: [], redirect_uris: [] }],
  claims: { openid: ['sub'], profile: ['preferred_username'], groups: ['groups'] },
  features: { deviceFlow: { enabled: true } },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, preferred_username: sub, groups: ['lab'] }) }),
}
new Provider(issuer.origin, configuration).listen(issuer.port, issuer.hostname, () => console.log('listening'))
