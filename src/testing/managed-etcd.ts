/**
 * Direct access to the etcd that the machines of a loopback test cluster run, independent of what `allwrite status` reports.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { listMembers, removeMember, fetchMemberStatus, type EtcdMember, type MemberStatus } from '../etcd/index.ts'
import type { EtcdAddress } from '../journal/etcd/address.ts'
import type { Cluster } from './cluster.ts'
import { until, untilSucceeds } from './wait.ts'

const addressOf = (target: Cluster, caller: Cluster = target): EtcdAddress => {
  const file = (name: string): string => join(caller.dir, 'tls', name)
  return {
    members: [`127.0.0.1:${Number(new URL(target.url).port) + 8}`],
    tls: { ca: file('ca.crt'), cert: file('machine.crt'), key: file('machine.key') },
  }
}

/** Returns the member list that `machine` reports. It must be a voting member. Waits for a quorum. */
export const etcdMembersOf = (machine: Cluster): Promise<readonly EtcdMember[]> =>
  untilSucceeds('etcd lists its members', async () => (await listMembers(addressOf(machine))).members)

/** Requests the status of the member of `target` with the certificate of `caller`. */
export const etcdStatusAt = (target: Cluster, caller: Cluster): Promise<MemberStatus> =>
  fetchMemberStatus(addressOf(target, caller))

/** Removes the member called `name` without telling any supervisor. */
export const removeEtcdMember = async (via: Cluster, name: string): Promise<void> => {
  const member = (await etcdMembersOf(via)).find((one) => one.name === name)
  assert(member, `${name} is a member`)
  await until(`etcd removes ${name}`, () => removeMember(addressOf(via), member.id).then(() => true), { everyMs: 500 })
}
