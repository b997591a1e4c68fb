// A provider, a replica that trusts it, `rowen login`, and a browser that types what it says.
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import Provider from 'oidc-provider'

const GROUPS = { ann: ['gpu-admins'], bob: ['lab'], eve: ['chess'], cy: ['lab'] }
const NAMES = { ann: 'ann', bob: 'bob@example.com', eve: 'eve', cy: 'Bob@example.com' }
const folder = mkdtempSync(join(tmpdir(), 'rowen-login-'))
const [issuer, rowen] = [`http://127.0.0.1:${await freePort()}`, `127.0.0.1:${await freePort()}`]
const env = { ...process.env, ROWEN_ADDR: rowen, XDG_CONFIG_HOME: folder, ROWEN_TOKEN: '' }

const provider = new Provider(issuer, {
  clients: [{
    client_id: 'rowen',
    token_endpoint_auth_method: 'none',
    grant_types: ['urn:ietf:params:oauth:grant-type:device_code'],
    response_types: [],
    redirect_uris: [],
  }],
  claims: { openid: ['sub'], profile: ['preferred_username'], groups: ['groups'] },
  conformIdTokenClaims: false, // as most providers do
  features: { deviceFlow: { enabled: true }, devInteractions: { enabled: true } },
  findAccount: (_, id) => ({
    accountId: id,
    claims: () => ({ sub: id, preferred_username: NAMES[id], groups: GROUPS[id] }),
  }),
  cookies: { keys: ['test'] },
})
const web = provider.listen(new URL(issuer).port, '127.0.0.1')

writeFileSync(join(folder, 'serve.toml'), `
data = "${folder}/data"
listen = "${rowen}"
bootstrap = true
[login]
issuer = "${issuer}"
client_id = "rowen"
scopes = ["profile", "groups"]
user_claim = "preferred_username"
user_domain = "example.com"
roles = [{ group = "gpu-admins", role = "operator" }, { group = "lab", role = "submitter", tenant = "lab" }]
`)
const serve = spawn(process.env.ROWEN, ['serve', '--config', join(folder, 'serve.toml')], { stdio: 'ignore' })
process.on('exit', () => {
  serve.kill('SIGKILL')
  rmSync(folder, { recursive: true, force: true })
})

while (run('status').status !== 0) await new Promise((wake) => setTimeout(wake, 200))
for (const [who, name, rights] of [['ann', 'operator/ann-', 'operate'], ['bob', 'tenant/lab/bob-', 'submit-jobs']]) {
  const { status, said } = await login(who)
  assert.equal(status, 0, said)
  const me = JSON.parse(run('whoami', '-o', 'json').stdout)
  assert.ok(me.name.startsWith(name) && me.rights.includes(rights), JSON.stringify(me))
  assert.equal(run('node', 'list').status === 0, who === 'ann', who)
  console.log(`ok    ${who} signs in as ${me.name}`)
}
assert.equal(run('submit', '--name', 'bobs', '--hold', '--', 'true').status, 0)
assert.match(await userOf('cy'), /^bob\.[0-9a-f]{8}$/)
assert.notEqual(run('cancel', '1').status, 0)
console.log('ok    another subject with the same name is another user')
NAMES.bob = 'robert@example.com'
assert.equal(await userOf('bob'), 'bob')
assert.equal(run('cancel', '1').status, 0)
console.log('ok    a new name at the provider changes nothing')
await userOf('ann')
const bound = (subject) => JSON.parse(run('user', 'list', '-o', 'json').stdout).find((user) => user.subject === subject)
assert.deepEqual(bound('bob'), { name: 'bob', tenant: 'lab', unix_user: 'bob', issuer, subject: 'bob' })
assert.equal(run('user', 'release', 'bob', '--tenant', 'lab').status, 0)
assert.equal(bound('bob'), undefined)
assert.doesNotMatch(run('token', 'list').stdout, /bob-/)
assert.equal(await userOf('bob'), 'robert')
console.log('ok    an operator releases a name')
assert.equal(run('logout').status, 0)
await userOf('ann')
const { name } = JSON.parse(run('whoami', '-o', 'json').stdout)
assert.equal(run('token', 'remove', name.split('/').at(-1)).status, 0)
const logout = run('logout')
assert.equal(logout.status, 0, logout.stderr)
assert.match(run('logout').stderr, /not signed in/)
console.log('ok    logging out succeeds after the token was revoked')
const { status, said } = await login('eve')
assert.notEqual(status, 0)
assert.match(said, /none of eve.s groups has a role: chess/)
console.log('ok    none of eve’s groups has a role')
assert.match(run('audit', 'export').stdout, /"who":"login\/ann-[0-9a-f]+","from":"127.0.0.1","what":"add token/)
web.close()
process.exit(0)

function run(...args) {
  return spawnSync(process.env.ROWEN, args, { env, encoding: 'utf8' })
}

async function userOf(who) {
  const { status, said } = await login(who)
  assert.equal(status, 0, said)
  return JSON.parse(run('whoami', '-o', 'json').stdout).user
}

async function login(who) {
  const child = spawn(process.env.ROWEN, ['login'], { env })
  const ended = new Promise((done) => child.on('exit', done))
  let [said, browsed] = ['', false]
  for (const stream of [child.stdout, child.stderr]) {
    stream.on('data', (text) => {
      said += text
      const url = said.match(/or open (\S+)\n/)
      if (url && !browsed) {
        browsed = true
        browse(url[1], who).catch((error) => { console.error(error); child.kill() })
      }
    })
  }
  return { status: await ended, said }
}

// Follows where it is led and submits every form, as somebody who agrees to all of it.
async function browse(url, who) {
  const cookies = new Map()
  let request = { method: 'GET' }
  for (let step = 0; step < 20; step += 1) {
    const headers = { ...request.headers, cookie: [...cookies].map(([name, value]) => `${name}=${value}`).join('; ') }
    const answer = await fetch(url, { ...request, headers, redirect: 'manual' })
    for (const cookie of answer.headers.getSetCookie()) {
      const [, name, value] = cookie.match(/^([^=]+)=([^;]*)/)
      value === '' ? cookies.delete(name) : cookies.set(name, value)
    }
    const page = await answer.text()
    if (answer.headers.get('location')) {
      [url, request] = [new URL(answer.headers.get('location'), url).href, { method: 'GET' }]
      continue
    }
    if (page.includes('Sign-in Success')) return
    const form = page.match(/<form[^>]*action="([^"]+)"[^>]*>([\s\S]*?)<\/form>/)
    assert.ok(form, `a page without a form: ${page}`)
    const fields = new URLSearchParams()
    for (const [input] of form[2].matchAll(/<input[^>]*>/g)) {
      const [name, value] = ['name', 'value'].map((field) => input.match(new RegExp(`${field}="([^"]*)"`))?.[1])
      if (name) fields.set(name, { login: who, password: 'x' }[name] ?? value ?? '')
    }
    url = new URL(form[1].replaceAll('&amp;', '&'), url).href
    const type = { 'content-type': 'application/x-www-form-urlencoded' }
    request = { method: 'POST', headers: type, body: fields.toString() }
  }
  throw new Error(`${who} is led in circles`)
}

function freePort() {
  return new Promise((done) => {
    const server = createServer().listen(0, '127.0.0.1', () => {
      const { port } = server.address()
      server.close(() => done(port))
    })
  })
}
