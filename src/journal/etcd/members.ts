/**
 * A client for a whole etcd cluster, with failover between its members.
 *
 * Contract
 * 1. A request goes to one member. If no response arrives within {@link nextMsMin}, it is also sent to the next member,
 *    and so on in rotation until one responds. A request may therefore be executed several times, even after it was
 *    answered, and the caller must make that safe.
 * 2. A member that did not respond is tried last for {@link awayMs}. Otherwise a partitioned machine would delay every
 *    request by the first timeout.
 * 3. While a request is overdue, the client polls for a new leader. All overdue requests are sent to that leader
 *    immediately, because requests from before an election are often lost with the old leader.
 * 4. An out-of-space error is thrown only if no earlier attempt can still be executed. A request rejected in this way
 *    was not executed and never will be.
 * 5. A response may show a write that is not on disk yet. Callers pass it to {@link Members.durability} before they act
 *    on it.
 *
 * @module
 */
import { isDeepStrictEqual } from 'node:util'
import { setMaxListeners } from 'node:events'
import { AllwriteError } from '../../core/errors.ts'
import { pause, timeLimit } from '../cancel.ts'
import type { EtcdAddress } from './address.ts'
import { Durability } from './durability.ts'
import { EtcdError, Member } from './member.ts'
import { barrierRequest, memberStatus, raftState } from './messages.ts'
import type { FileSize, Status } from './messages.ts'
import { isRecommended, unsupportedVersion } from './version.ts'

/**
 * The wait before a request is also sent to the next member, in ms. It is longer than a slow disk write and shorter
 * than an election.
 */
const nextMsMin = 400
/**
 * After each unsuccessful round, the wait doubles up to this limit, so that a slow etcd does not get more load. In ms.
 */
const nextMsMax = 3_200
/** How long a member that did not respond is tried last, in ms. */
const awayMs = 5_000
/** The delay before the next round if all members refuse the connection, in ms. */
const pauseMs = 50
/** A request is overdue after this many ms. */
const overdueMs = 100
/** The polling interval for a new leader during the time that an election takes, and after it, in ms. */
const pollEveryMs = { eager: 40, later: 200 } as const
const electionMsMax = 1_500

/** How long to wait for etcd's first response, in ms. */
const connectMs = 10_000

/**
 * The gRPC statuses that any member would return too: INVALID_ARGUMENT, PERMISSION_DENIED, OUT_OF_RANGE,
 * UNAUTHENTICATED.
 */
const finalStatuses = new Set([3, 7, 11, 16])

export interface Leader extends FileSize {
  readonly member: Member
}

export class Members {
  #members: readonly Member[]
  readonly #awayUntilMs = new Map<Member, number>()
  #leader: Member | undefined
  /** For each overdue request, the function that sends it to a new leader. */
  readonly #overdue = new Set<(leader: Member) => void>()
  /** The members that are being polled for leadership. */
  readonly #polled = new Set<Member>()
  /** Called when another member is found to be the leader. */
  onNewLeader: (() => void) | undefined
  readonly #closing = new AbortController()
  /** The most recent error from a member that did not respond. It is reported if the start times out. */
  trouble = ''
  readonly durability: Durability = new Durability(async (signal) =>
    raftState(await this.request('KV/Range', barrierRequest, signal)),
  )

  constructor({ members, tls }: EtcdAddress) {
    this.#members = members.map((name) => new Member(name, tls))
  }

  /** Replaces the member list. Pending requests to a removed member are sent again. */
  replace({ members, tls }: EtcdAddress): void {
    const before = this.#members
    const isSame = (name: string) => (member: Member) => member.name === name && isDeepStrictEqual(member.tls, tls)
    this.#members = members.map((name) => before.find(isSame(name)) ?? new Member(name, tls))
    for (const member of before) {
      if (this.#members.includes(member)) continue
      this.#awayUntilMs.delete(member)
      member.disconnect()
    }
  }

  /** Returns the members in the order to try them: the leader first if it is known, and unresponsive members last. */
  inPreferenceOrder(): readonly Member[] {
    const now = performance.now()
    const rank = (member: Member): number => {
      if ((this.#awayUntilMs.get(member) ?? 0) > now) return 2
      return member === this.#leader ? 0 : 1
    }
    return this.#members.toSorted((one, other) => rank(one) - rank(other))
  }

  /**
   * Finds the leader, because any other member would have to forward requests. Returns undefined if no member claims to
   * lead.
   */
  async findLeader(signal: AbortSignal): Promise<Leader | undefined> {
    for (const member of this.inPreferenceOrder()) {
      const status = await this.#statusOf(member, signal)
      if (status?.leads !== true) continue
      this.#lead(member)
      return { member, fileBytes: status.fileBytes, usedBytes: status.usedBytes }
    }
    return undefined
  }

  /** @throws AllwriteError configuration: a member that responds runs an unsupported version */
  async checkVersions(signal: AbortSignal): Promise<void> {
    const check = async (member: Member): Promise<void> => {
      const status = await this.#statusOf(member, signal)
      const refusal = status && unsupportedVersion(status.version, `The etcd member at ${member.name}`)
      if (refusal !== undefined) throw refusal
    }
    await Promise.all(this.#members.map(check))
  }

  /** Returns undefined if the member does not respond in time. */
  async #statusOf(member: Member, signal: AbortSignal): Promise<Status | undefined> {
    using limit = timeLimit(signal, nextMsMin)
    try {
      const status = memberStatus(await member.request('Maintenance/Status', Buffer.alloc(0), limit.signal))
      if (status.leads && isRecommended(status.version)) this.durability.trustTerm(status.term)
      return status
    } catch (error) {
      if (!(error instanceof EtcdError)) throw error
      return undefined
    }
  }

  /** Records the leader, and tries it first even if it did not respond during the election. */
  #lead(member: Member): void {
    const isNew = member !== this.#leader
    this.#leader = member
    this.#awayUntilMs.delete(member)
    if (!isNew) return
    for (const resend of this.#overdue) resend(member)
    this.onNewLeader?.()
  }

  /** Polls each member other than the known leader, for as long as a request is overdue. One that hangs does not delay the others. */
  #searchLeader(): void {
    const { signal } = this.#closing
    const eagerUntilMs = performance.now() + electionMsMax
    const poll = async (member: Member): Promise<void> => {
      this.#polled.add(member)
      while (!signal.aborted && member !== this.#leader && this.#members.includes(member)) {
        // One more poll follows the last response, which may have come from a new leader by way of a follower.
        const isLast = this.#overdue.size === 0
        const status = await this.#statusOf(member, signal).catch(() => undefined)
        if (status?.leads === true) this.#lead(member)
        else if (isLast) break
        else await pause(performance.now() < eagerUntilMs ? pollEveryMs.eager : pollEveryMs.later, signal)
      }
      this.#polled.delete(member)
    }
    for (const member of this.#members) if (!this.#polled.has(member)) void poll(member)
  }

  /** Marks a member as unresponsive, so that it is tried last. */
  deprioritize(member: Member, trouble: string): void {
    this.#awayUntilMs.set(member, performance.now() + awayMs)
    this.trouble = trouble
  }

  #onTimeout(member: Member): void {
    this.deprioritize(member, `${member.name} is not responding`)
    member.probe()
  }

  /**
   * @param isRepeat true if an earlier call with this request may have taken effect
   * @throws AllwriteError cancelled; EtcdError if etcd rejects the request
   */
  request(method: string, request: Buffer, signal: AbortSignal, isRepeat = false): Promise<Buffer> {
    return new Promise((resolve, reject) => {
      const others = new AbortController()
      let round: readonly Member[] = []
      let waitMs = nextMsMin
      let inFlight = 0
      /** True if an attempt ended without a response, so that it may have been executed. */
      let isInDoubt = isRepeat
      let timer: NodeJS.Timeout | undefined
      let isOver = false
      const firstLeader = this.#leader
      const finish = (settle: () => void): void => {
        isOver = true
        clearTimeout(timer)
        signal.removeEventListener('abort', cancel)
        this.#overdue.delete(resend)
        settle()
        if (inFlight > 0) others.abort()
      }
      const cancel = (): void =>
        finish(() => reject(new AllwriteError('cancelled', 'the call was cancelled', { cause: signal.reason })))
      const askNext = (timedOut?: Member): void => {
        if (timedOut !== undefined) this.#onTimeout(timedOut)
        round = round.filter((member) => this.#members.includes(member))
        if (round.length === 0) round = this.inPreferenceOrder()
        const [member, ...rest] = round
        if (member === undefined) return
        round = rest
        clearTimeout(timer)
        timer = setTimeout(onOverdue, overdueMs, member, waitMs - overdueMs)
        if (rest.length === 0) waitMs = Math.min(waitMs * 2, nextMsMax)
        send(member, rest.length === 0 ? pauseMs : 0)
      }
      const onOverdue = (member: Member, leftMs: number): void => {
        // Without a quorum, many attempts are pending at once. All of them end with the request.
        setMaxListeners(0, others.signal)
        timer = setTimeout(askNext, leftMs, member)
        // The leader may have changed since the request was sent.
        if (!this.#overdue.has(resend) && this.#leader !== firstLeader && this.#leader) resend(this.#leader)
        this.#overdue.add(resend)
        this.#searchLeader()
      }
      const resend = (leader: Member): void => send(leader, pauseMs)
      const send = (member: Member, againMs: number): void => {
        inFlight++
        member.request(method, request, others.signal).then(
          (answer) => {
            inFlight--
            finish(() => resolve(answer))
          },
          (error: unknown) => {
            inFlight--
            if (isOver) return
            const isFull = error instanceof EtcdError && error.isFull
            const isFinal = error instanceof EtcdError && finalStatuses.has(error.status)
            if (isFinal || (isFull && inFlight === 0 && !isInDoubt)) return finish(() => reject(error))
            this.deprioritize(member, error instanceof Error ? error.message : String(error))
            isInDoubt ||= !isFull && !(error instanceof EtcdError && error.isFromLearner)
            // If no other attempt is in flight, try the next member immediately, but pause after a full round.
            if (inFlight > 0) return
            clearTimeout(timer)
            timer = setTimeout(askNext, againMs)
          },
        )
      }
      if (signal.aborted) return cancel()
      signal.addEventListener('abort', cancel, { once: true })
      askNext()
    })
  }

  close(): void {
    this.#closing.abort()
    for (const member of this.#members) member.disconnect()
  }
}

/**
 * Runs the first requests against an etcd that may not be reachable, with a timeout.
 * @throws AllwriteError unavailable if it does not respond
 */
export const withStartupTimeout = async <T>(members: Members, ask: (signal: AbortSignal) => Promise<T>): Promise<T> => {
  using limit = timeLimit(new AbortController().signal, connectMs)
  try {
    await members.findLeader(limit.signal)
    return await ask(limit.signal)
  } catch (error) {
    if (!limit.signal.aborted) throw error
    throw new AllwriteError('unavailable', `the journal’s etcd is not responding: ${members.trouble}`, {
      cause: error,
    })
  }
}
