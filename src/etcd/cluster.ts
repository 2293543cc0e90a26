/**
 * Reads and changes the membership of an etcd cluster, through any live member.
 *
 * Contract: if the outcome of a call is unknown, the call can be repeated. A change that has already been made is not
 * an error. etcd itself rejects a change that would lose the quorum.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../core/errors.ts'
import { timeLimit } from '../journal/cancel.ts'
import type { EtcdAddress as Address } from '../journal/etcd/address.ts'
import { EtcdError, Member, statusUnavailable } from '../journal/etcd/member.ts'
import { bytesField, encode } from '../journal/etcd/protobuf.ts'
import {
  addLearnerRequest,
  memberIdRequest,
  memberList,
  updateMemberRequest,
  membersAfterAdd,
  memberStatus,
} from './messages.ts'
import type { MemberList, MemberStatus } from './messages.ts'

/** The request timeout, in ms. It is longer than etcd's own wait for a quorum and an election. */
const answerMsMax = 10_000

/** How long a learner may take to apply an entry of the leader's term before it is replaced, ms. */
const learnerMsMax = 5_000
const learnerPollMs = 100

export interface EtcdAddress extends Address {
  /**
   * Connections that stay open for later calls, by member. A caller that polls needs them, because a TLS handshake costs both sides far
   * more than a request. It must disconnect them.
   */
  readonly connections?: Map<string, Member>
}

const never = new AbortController().signal

/** @throws AllwriteError unavailable if no member responds, or there is no quorum */
export const listMembers = (etcd: EtcdAddress, signal: AbortSignal = never): Promise<MemberList> =>
  askOne(etcd, signal, async (ask) => {
    // MemberList returns the member's local state. A linearizable read first, which needs a quorum, brings it up to
    // date.
    await ask('KV/Range', encode(bytesField(1, '/')))
    return memberList(await ask('Cluster/MemberList', Buffer.alloc(0)))
  })

/**
 * Adds the member at `peer` (HOST:PORT) as a learner, which receives all writes but does not vote.
 * @throws AllwriteError unavailable if etcd cannot make the change now
 */
export const addLearner = async (etcd: EtcdAddress, peer: string, signal: AbortSignal = never): Promise<MemberList> =>
  membersAfterAdd(await ask(etcd, 'Cluster/MemberAdd', addLearnerRequest(peer), signal))

/**
 * Updates a member's peer address.
 * @throws AllwriteError unavailable if etcd cannot make the change now
 */
export const updateMemberAddress = async (
  etcd: EtcdAddress,
  id: bigint,
  peer: string,
  signal: AbortSignal = never,
): Promise<void> => {
  await ask(etcd, 'Cluster/MemberUpdate', updateMemberRequest(id, peer), signal)
}

/**
 * Promotes a learner to a voting member. A learner that is stuck is removed instead, and its machine joins again.
 * @throws AllwriteError unavailable if etcd cannot make the change now, for example because the learner has not caught
 * up
 */
export const promoteMember = async (etcd: EtcdAddress, id: bigint, signal: AbortSignal = never): Promise<void> => {
  if (await isStuckLearner(etcd, id, signal)) return removeMember(etcd, id, signal)
  await unless(/can only promote a learner member$/, ask(etcd, 'Cluster/MemberPromote', memberIdRequest(id), signal))
}

/**
 * An older etcd with one voter replicates an entry as committed before it writes the entry to its own WAL (etcd#14370). If the voter crashes
 * in between, the learner keeps an entry that the voter has lost, and rejects everything from later terms. etcd still promotes such a learner
 * if it has 90% of the log, and the cluster then has no quorum.
 */
const isStuckLearner = async (etcd: EtcdAddress, id: bigint, signal: AbortSignal): Promise<boolean> => {
  const { members } = await listMembers(etcd, signal)
  const [voter, ...otherVoters] = members.filter(({ isLearner }) => !isLearner)
  const learner = members.find((member) => member.id === id && member.isLearner)
  if (voter?.client === undefined || otherVoters.length > 0 || learner?.client === undefined) return false
  const { term } = await fetchMemberStatus({ ...etcd, members: [voter.client] }, signal)
  using limit = timeLimit(signal, learnerMsMax)
  while (!limit.signal.aborted) {
    const status = await fetchMemberStatus({ ...etcd, members: [learner.client] }, limit.signal).catch(() => undefined)
    if (status !== undefined && status.term >= term) return false
    await delay(learnerPollMs)
  }
  return true
}

/**
 * Removes a member. If it is the leader, leadership is transferred first. Otherwise the other members might never learn
 * of the removal, and would wait for its vote.
 * @throws AllwriteError unavailable if etcd cannot make the change now, for example because too few other members are
 * connected
 */
export const removeMember = async (etcd: EtcdAddress, id: bigint, signal: AbortSignal = never): Promise<void> => {
  if ((await fetchMemberStatus(etcd, signal)).leader === id) {
    const { members } = await listMembers(etcd, signal)
    const voters = members.filter((member) => !member.isLearner && member.id !== id)
    for (const { id: transferee, client } of voters) {
      if (client === undefined || !(await answers({ ...etcd, members: [client] }, signal))) continue
      await moveLeader(etcd, transferee, signal)
      break
    }
  }
  await unless(/member not found$/, ask(etcd, 'Cluster/MemberRemove', memberIdRequest(id), signal))
}

/**
 * Transfers leadership to another voting member.
 * @throws AllwriteError unavailable if etcd cannot make the change now
 */
export const moveLeader = async (etcd: EtcdAddress, to: bigint, signal: AbortSignal = never): Promise<void> => {
  const { leader } = await fetchMemberStatus(etcd, signal)
  if (leader === to) return
  const { members } = await listMembers(etcd, signal)
  const client = members.find(({ id }) => id === leader)?.client
  // Only the leader accepts this request.
  const leading = client === undefined ? etcd : { ...etcd, members: [client] }
  await ask(leading, 'Maintenance/MoveLeader', memberIdRequest(to), signal)
}

/**
 * Returns the status of the first member that responds. It needs no quorum.
 * @throws AllwriteError unavailable
 */
export const fetchMemberStatus = async (etcd: EtcdAddress, signal: AbortSignal = never): Promise<MemberStatus> =>
  memberStatus(await ask(etcd, 'Maintenance/Status', Buffer.alloc(0), signal))

const answers = (etcd: EtcdAddress, signal: AbortSignal): Promise<boolean> =>
  fetchMemberStatus(etcd, signal).then(
    () => true,
    () => false,
  )

/** Awaits a change, and ignores the error that matches `done`, which means that the change was already made. */
const unless = async (done: RegExp, change: Promise<Buffer>): Promise<void> => {
  try {
    await change
  } catch (error) {
    if (!(error instanceof AllwriteError) || !done.test(error.detail ?? '')) throw error
  }
}

type Ask = (method: string, request: Buffer) => Promise<Buffer>

const ask = (etcd: EtcdAddress, method: string, request: Buffer, signal: AbortSignal): Promise<Buffer> =>
  askOne(etcd, signal, (ask) => ask(method, request))

/** Runs `questions` against each member in turn, until one returns a result or a definite rejection. */
const askOne = async <T>(etcd: EtcdAddress, signal: AbortSignal, run: (ask: Ask) => Promise<T>): Promise<T> => {
  const troubles: string[] = []
  for (const name of etcd.members) {
    const member = etcd.connections?.get(name) ?? new Member(name, etcd.tls)
    // The call owns the connection until it has succeeded.
    etcd.connections?.delete(name)
    using limit = timeLimit(signal, answerMsMax)
    // The signal alone would not end a request that is still waiting for its connection.
    limit.signal.addEventListener('abort', () => member.disconnect(), { once: true })
    try {
      const result = await run((method, request) => member.request(method, request, limit.signal))
      if (!signal.aborted && etcd.connections?.has(name) === false) etcd.connections.set(name, member)
      return result
    } catch (error) {
      if (signal.aborted) throw new AllwriteError('cancelled', 'the call was cancelled', { cause: signal.reason })
      if (!(error instanceof EtcdError)) throw error
      if (error.status !== statusUnavailable && !error.isFromLearner) {
        throw new AllwriteError('unavailable', 'etcd cannot perform the request now', {
          detail: error.message,
          cause: error,
        })
      }
      troubles.push(error.message)
    } finally {
      if (etcd.connections?.get(name) !== member) member.disconnect()
    }
  }
  throw new AllwriteError('unavailable', 'no etcd member responded', { detail: troubles.join('; ') })
}
