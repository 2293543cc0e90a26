import { deepEqual, equal, ok, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { fingerprintOf, makeAuthority } from '../../trust/certificates.ts'
import { admitMachine } from './admit.ts'
import { removedMachines, withoutMachine, type Registry } from '../model/registry.ts'
import { parseTokenFingerprint, checkToken, makeToken, tokenLifetimeMs } from './token.ts'

const alone: Registry = {
  version: 1,
  machines: [{ machine: 1, id: 'a', host: 'db1', port: 1, etcd: { clients: 2, peers: 3 } }],
  members: [{ node: 1, machine: 1 }],
  nextMachine: 2,
  nextNode: 2,
}
const asked = { id: 'b', host: 'db2', port: 1, etcd: { clients: 2, peers: 3 }, nodes: 2 }

test('a joining machine gets numbers that were never used, and the same ones if it repeats the request', () => {
  const two = admitMachine(alone, asked)
  deepEqual(two.members.slice(1), [
    { node: 2, machine: 2 },
    { node: 3, machine: 2 },
  ])
  const again = admitMachine(two, { ...asked, host: 'db2.example.com' })
  deepEqual([again.members, again.nextNode, again.machines[1]?.host], [two.members, 4, 'db2.example.com'])
  const removed = { ...two, machines: alone.machines, members: alone.members }
  deepEqual(admitMachine(removed, { ...asked, id: 'c', nodes: 1 }).members[1], { node: 4, machine: 3 })
  throws(() => admitMachine(two, { ...asked, id: 'c', nodes: 14 }), /the maximum is 16/)
})

test('a token is valid for one day and one cluster, and identifies the CA that the cluster must present', async () => {
  const authority = fingerprintOf((await makeAuthority('test')).cert)
  const token = makeToken('secret', authority, 0, 0)
  equal(parseTokenFingerprint(` ${token}\n`), authority)
  checkToken('secret', token, tokenLifetimeMs - 1, 0)
  throws(() => checkToken('secret', token, tokenLifetimeMs + 2_000, 0), /has expired/)
  throws(() => checkToken('another', token, 0, 0), /not issued by this cluster/)
  for (const wrong of ['', 'aw1', token.slice(3), `${token}.x`])
    throws(() => parseTokenFingerprint(wrong), /invalid join token/, wrong)
})

test('removing a machine revokes every earlier token, and a token cannot be edited to look newer', () => {
  const [before, after] = [0, 1].map((removals) => makeToken('secret', 'a'.repeat(43), 0, removals))
  ok(before && after)
  throws(() => checkToken('secret', before, 0, 1), /the token is revoked/)
  checkToken('secret', after, 0, 1)
  // The checking machine has not seen the removal yet.
  checkToken('secret', after, 0, 0)
  throws(() => checkToken('secret', after, 0, 2), /the token is revoked/)
  throws(() => checkToken('secret', after, tokenLifetimeMs + 2_000, 1), /has expired/)
  throws(() => checkToken('secret', after.replace('-1.', '-2.'), 0, 2), /not issued by this cluster/)
})

test('a token issued by release 1a45dd7 is valid until a machine is removed', () => {
  const token = 'aw1.aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa.1uo0.XUtLy7gAJwsPR1wH3tJvVYspxZb-bQEZqqhTuCIu-Rw'
  checkToken('secret', token, 0, 0)
  throws(() => checkToken('secret', token, 0, 1), /the token is revoked/)
})

test('a machine counts as removed only if its number was issued and is no longer registered', () => {
  const three = admitMachine(admitMachine(alone, asked), { ...asked, id: 'c' })
  deepEqual(removedMachines(three), [])
  deepEqual(removedMachines(withoutMachine(withoutMachine(three, 3), 1)), [1, 3])
})
