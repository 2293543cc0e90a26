/**
 * Decides which directory may append to the journal in etcd as a given machine. Two copies of a directory (a cloned
 * machine or a restored backup) would number their appends identically, and each would mistake the other's entries for
 * its own. Only one of them therefore holds the claim, and every append is conditional on it.
 *
 * Contract
 * 1. A new journal is created only in an etcd without any keys, by a directory that has no entries or that was told to
 *    move there. Once the directory has recorded this, it is no longer a standalone journal. An empty directory may
 *    join an existing journal under an unused machine number. Every other combination is rejected.
 * 2. Each start makes a new claim, and records it durably in the directory before sending it to etcd. Appends that an
 *    earlier process of the directory still has in flight can then no longer be stored.
 * 3. A copy of the directory is rejected while another copy is running. It is rejected permanently once another copy
 *    has made a claim that it does not know.
 * 4. A removed machine can never append again ({@link removeMachine}).
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import { readFileSync, statSync } from 'node:fs'
import { hostname } from 'node:os'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import type { CopyCheckpoint } from '../file/frames.ts'
import type { Store } from '../file/store.ts'
import { parseEtcdAddress } from './address.ts'
import { keys, prefix, transact } from './log.ts'
import { withStartupTimeout, Members } from './members.ts'
import { deleteLocalState, readLocalState, writeLocalState } from './local-state.ts'
import type { LocalState } from './local-state.ts'
import { get, put, remove, unchanged } from './messages.ts'
import type { KeyValue } from './messages.ts'

/** The value of {@link keys}.format. Layout 1 supported only one machine. */
interface Format {
  readonly version: number
  /** The journal's identity, which is the same in the segments of all machines. */
  readonly identity: string
  /** The last position from before the journal moved to etcd. */
  readonly position: number
}

const layoutVersion = 2

/** A claim holder without a heartbeat for this long counts as dead, in ms. It sends a heartbeat every second. */
const silentMs = 3_000

/** The result of a successful claim. */
export interface ClaimResult {
  readonly revision: number
  readonly memory: LocalState
  readonly identity: Buffer
  /** The point just before the log's first batch. */
  readonly beginning: CopyCheckpoint
}

interface Claim {
  readonly id: string
  /**
   * Identifies the machine's current boot and the directory. The journal's lock (file/lock.ts) allows one holder per
   * value.
   */
  readonly place: string
  /** A human-readable description of the holder. */
  readonly owner: string
}

/** The value that permanently replaces a removed machine's claim. */
const removed = 'removed'

const newClaim = (directory: string): Claim => {
  const { dev, ino } = statSync(directory)
  const boot = readFileSync('/proc/sys/kernel/random/boot_id', 'utf8').trim()
  return { id: randomUUID(), place: `${boot}/${dev}/${ino}`, owner: `${directory} on ${hostname()}` }
}

const refuse = (message: string): never => {
  throw new AllwriteError('configuration', message)
}

export interface Claimant {
  /** The machine's number, starting at 1. */
  readonly machine: number
  /** The journal directory. The caller must hold its lock. */
  readonly directory: string
  readonly store: Pick<Store, 'identity' | 'tail'>
  /**
   * If true, a standalone journal may move to an empty etcd. Its entries become the first ones and stay in the
   * directory.
   */
  readonly move: boolean
  /** If true, the directory may hold a follower's copy of the journal that is in etcd. */
  readonly hasRegions?: boolean
}

/**
 * Makes the claim for this start.
 * @throws AllwriteError configuration if the etcd, the directory and the machine number do not belong together;
 * journal_full
 */
export const claimJournal = async (
  members: Members,
  { machine, directory, store, move, hasRegions = false }: Claimant,
  signal: AbortSignal,
): Promise<ClaimResult> => {
  const ownClaim = newClaim(directory)
  const { last } = store.tail()
  const own: Format = { version: layoutVersion, identity: store.identity.toString('hex'), position: last }
  const known = readLocalState(directory)
  let memory = known ?? { claims: [], place: { position: last, version: 0, revision: 0 } }
  for (;;) {
    const { format, claimed, others } = await poll(members, machine, signal)
    if (known === undefined && last > 0 && (format === undefined ? !move : !hasRegions)) {
      refuse('the journal of this cluster is in a local directory, not in etcd')
    }
    if (format === undefined) requireBeginning(memory, others)
    // A region gets a new etcd, at the same addresses, each time it becomes the primary.
    if (hasRegions && claimed === undefined && !isNew(memory))
      throw new AllwriteError('unavailable', 'this etcd belongs to a later epoch than this machine')
    const there = format === undefined ? own : requireSame(format, own, last === 0 && memory.place.position === 0)
    const done = async (revision: number): Promise<ClaimResult> => {
      const beginning = { position: there.position, version: 0, revision: format?.modified ?? revision }
      if (isNew(memory)) {
        memory = { ...memory, place: { ...memory.place, revision: beginning.revision } }
        await writeLocalState(directory, memory)
      }
      return { revision, memory, identity: Buffer.from(there.identity, 'hex'), beginning }
    }
    if (claimed !== undefined) {
      const holder = holderOf(claimed, machine)
      // A repeated read finds the claim of this start. Any other may be from a killed process of this directory.
      if (holder.id === ownClaim.id) return done(claimed.modified)
      await requireOurs(holder, ownClaim, memory, () => isAlive(members, machine, signal))
      memory = { ...memory, claims: memory.claims.slice(memory.claims.indexOf(holder.id)) }
    }
    const before = memory
    memory = { ...memory, claims: [...memory.claims.filter((id) => id !== ownClaim.id), ownClaim.id] }
    await writeLocalState(directory, memory)
    const when = [unchanged(keys.claim(machine), claimed?.modified ?? 0), unchanged(keys.format, format?.modified ?? 0)]
    const begin = format === undefined ? [put(keys.format, JSON.stringify(own))] : []
    const claim = put(keys.claim(machine), JSON.stringify(ownClaim))
    const then = [claim, put(keys.alive(machine), JSON.stringify(memory.place)), ...begin]
    try {
      const claiming = await transact(members, { when, then }, signal)
      if (claiming.held) return await done(claiming.revision)
    } catch (error) {
      // etcd is full, so the claim was certainly not stored. Forget it, so that repeated attempts do not accumulate.
      if (error instanceof AllwriteError && error.code === 'journal_full') {
        if (known === undefined) deleteLocalState(directory)
        else await writeLocalState(directory, before)
      }
      throw error
    }
  }
}

/** Returns true if etcd has not yet confirmed that the directory takes part in the journal. */
const isNew = ({ place }: LocalState): boolean => place.revision === 0

/**
 * Revokes a machine's claim permanently. When this resolves, all of its appends are in the log, and it can make no
 * more. This also works if the machine is running or has never run. Its number must not be reused.
 * @throws AllwriteError configuration if etcd holds no journal; unavailable; journal_full
 */
export const removeMachine = async (address: string, machine: number): Promise<void> => {
  const members = new Members(parseEtcdAddress(address))
  try {
    await withStartupTimeout(members, async (signal) => {
      for (let isDone = false; !isDone;) {
        const { format, claimed } = await poll(members, machine, signal)
        if (format === undefined) refuse('this etcd holds no journal')
        if (claimed?.value.toString() === removed) return
        const parts = keys.part(machine, 0).slice(0, -1)
        const then = [put(keys.claim(machine), removed), remove(keys.alive(machine)), remove(parts, `${parts}:`)]
        const when = [unchanged(keys.claim(machine), claimed?.modified ?? 0)]
        isDone = (await transact(members, { when, then }, signal)).held
      }
    })
  } finally {
    members.close()
  }
}

interface Found {
  readonly format: KeyValue | undefined
  readonly claimed: KeyValue | undefined
  /** A sample of keys that do not belong to the journal, if there are any. */
  readonly others: readonly KeyValue[]
}

const poll = async (members: Members, machine: number, signal: AbortSignal): Promise<Found> => {
  const one = { limit: 1, keysOnly: true }
  // "\0" is the lowest key, and as a range end it means unbounded. "0" is the character after "/".
  const others = [get('\0', { end: prefix, ...one }), get(`${prefix.slice(0, -1)}0`, { end: '\0', ...one })]
  const then = [get(keys.format), get(keys.claim(machine)), ...others]
  const { found } = await transact(members, { when: [], then }, signal)
  const [[format] = [], [claimed] = [], ...rest] = found
  return { format, claimed, others: rest.flat() }
}

const holderOf = ({ value }: KeyValue, machine: number): Claim => {
  const text = value.toString()
  if (text === removed) refuse(`machine ${machine} was removed from this cluster`)
  const claim: Claim = JSON.parse(text)
  return claim
}

const requireOurs = async (
  holder: Claim,
  ownClaim: Claim,
  memory: LocalState,
  holderLives: () => Promise<boolean>,
): Promise<void> => {
  if (memory.claims.length === 0) {
    refuse(
      `this etcd holds the journal of another cluster, or another machine has the same machine number: ${holder.owner}`,
    )
  }
  if (!memory.claims.includes(holder.id)) {
    refuse(`the journal in etcd was taken over by a copy of this directory: ${holder.owner}`)
  }
  // A holder with the same `place` was a predecessor, because this process now holds its lock.
  if (holder.place !== ownClaim.place && (await holderLives())) {
    refuse(`the journal in etcd is in use by a copy of this directory: ${holder.owner}`)
  }
}

const requireBeginning = (memory: LocalState, others: readonly KeyValue[]): void => {
  if (!isNew(memory)) refuse('this etcd does not hold the journal of this cluster or of any other')
  const [other] = others
  if (other === undefined) return
  // etcd cannot be shared. The journal's compaction would discard another user's history, and theirs would discard the
  // journal's.
  const key = JSON.stringify(other.key.slice(0, 64))
  refuse(`this etcd is in use (it has the key ${key}): the journal requires a dedicated etcd`)
}

const requireSame = ({ value }: KeyValue, own: Format, mayJoin: boolean): Format => {
  const there: Format = JSON.parse(value.toString())
  if (there.version < layoutVersion)
    refuse('the journal in this etcd was created by a single-machine preview version of Allwrite')
  if (there.version > layoutVersion) refuse('the journal in this etcd was created by a newer version of Allwrite')
  if (there.identity !== own.identity && !mayJoin) refuse('this etcd holds the journal of another cluster')
  return there
}

/** Returns true if the claim's holder sends a heartbeat within {@link silentMs}. */
const isAlive = async (members: Members, machine: number, signal: AbortSignal): Promise<boolean> => {
  const lastBeat = async (): Promise<number> => {
    const { found } = await transact(
      members,
      { when: [], then: [get(keys.alive(machine), { keysOnly: true })] },
      signal,
    )
    return found[0]?.[0]?.modified ?? 0
  }
  const before = await lastBeat()
  await delay(silentMs, undefined, { signal })
  return (await lastBeat()) !== before
}
