/**
 * Executes the upcalls of the slot functions (schema.sql). A result of null makes the function fall back to the server's
 * own slots: the client has connected to a node's port, or no cluster slot has the name.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import { formatLsn, parseLsn } from '../../../core/ids.ts'
import { hiddenMessagePrefix, type ServingHost } from '../../feature-api.ts'
import { slotError, type SlotService } from './contract.ts'
import type { SlotManager } from './manager.ts'
import { formatLabel, greatest, least } from './labels.ts'
import { readChanges, type ReadEvent } from './reader.ts'
import type { SlotState } from './state.ts'

/** A larger row has a page of its own, or several. */
const pageBytesMax = 1024 * 1024
const partBytes = 8 * 1024 * 1024

export type SqlCall =
  | { readonly call: 'current' | 'list' | 'more' | 'finish' | 'snapshot' }
  | { readonly call: 'create'; readonly slot: string; readonly plugin: string; readonly temporary: boolean }
  | { readonly call: 'drop'; readonly slot: string }
  | { readonly call: 'advance'; readonly slot: string; readonly upto: string }
  | { readonly call: 'message'; readonly prefix: string; readonly content: string }
  | ReadCall

interface ReadCall {
  readonly call: 'get' | 'peek'
  readonly slot: string
  readonly upto: string | null
  readonly count: number | null
  /** Names and values alternate. */
  readonly options: readonly string[]
  readonly settings: string
  readonly binary: boolean
}

interface Page {
  /** LSN, transaction ID and hexadecimal data. */
  readonly rows: (readonly [string, number, string])[]
  /** The next part of a large row's data. The first row of a later page has the last part. */
  readonly part?: string
  /** Set on the last page: the LSN that follows all rows. */
  readonly reached?: string
}

interface Cursor {
  readonly stop: AbortController
  readonly consumes: boolean
  pages?: AsyncGenerator<Page, void>
  reached?: bigint
  finishing?: Promise<void>
}

async function* pagesOf(
  batches: AsyncIterable<readonly ReadEvent[]>,
  { end, count }: { readonly end: bigint; readonly count: number },
): AsyncGenerator<Page, void> {
  const rows: Page['rows'] = []
  let [bytes, total] = [0, 0]
  for await (const events of batches)
    for (const event of events) {
      if (event.kind === 'notice' || (event.kind === 'progress' && event.lsn < end)) continue
      if (event.kind === 'progress' || event.commit >= end) return yield { rows, reached: formatLsn(end) }
      let { data } = event
      if (bytes + data.length > pageBytesMax) {
        yield { rows: rows.splice(0) }
        bytes = 0
      }
      for (; data.length > partBytes; data = data.subarray(partBytes))
        yield { rows: [], part: data.toString('hex', 0, partBytes) }
      rows.push([formatLsn(event.lsn), event.xid, data.toString('hex')])
      bytes += data.length
      if (++total >= count && event.kind === 'commit') return yield { rows, reached: formatLsn(event.lsn) }
    }
}

const endedError = (): AllwriteError => new AllwriteError('cancelled', 'the statement has ended')

export class SqlCalls {
  readonly #host: ServingHost
  readonly #manager: SlotManager
  readonly #state: SlotState
  readonly #service: SlotService
  /** The unfinished reads, by PID. */
  readonly #cursors = new Map<number, Cursor>()

  constructor(host: ServingHost, manager: SlotManager, state: SlotState, service: SlotService) {
    this.#host = host
    this.#manager = manager
    this.#state = state
    this.#service = service
  }

  async execute(pid: number, request: SqlCall): Promise<unknown> {
    const [manager, service] = [this.#manager, this.#service]
    const isPooled = this.#host.clients.get(pid)?.isPooled === true
    if (request.call === 'message') await this.#journalMessage(request.prefix, request.content)
    if (request.call === 'snapshot') return service.recordSnapshot(pid).then(() => null)
    if (!isPooled) return null
    if (request.call !== 'create' && 'slot' in request && !(await service.has(request.slot))) return null
    switch (request.call) {
      case 'current':
      case 'message':
        return formatLsn(manager.labeller.current)
      case 'list':
        return this.#state.describe((await manager.survey()).reports)
      case 'create': {
        const { slot: name, plugin, temporary: isTemporary } = request
        return formatLsn((await service.create(pid, { name, plugin, isTemporary, exportsSnapshot: false })).lsn)
      }
      case 'drop':
        return service.drop(pid, request.slot).then(() => true)
      case 'advance':
        return this.#advance(pid, request.slot, parseLsn(request.upto))
      case 'get':
      case 'peek':
        return this.#read(pid, request)
      case 'more':
        return this.#nextPage(pid)
      case 'finish':
        return this.#finishRead(pid)
    }
  }

  /** Call it when a backend's statement has ended, perhaps by a cancel. */
  end(pid: number): void {
    const cursor = this.#cursors.get(pid)
    if (cursor === undefined) return
    this.#cursors.delete(pid)
    cursor.stop.abort()
    cursor.pages?.return().catch(() => undefined)
    this.#service.release(pid)
  }

  /** A non-transactional message has no place in the commit order, so it gets a transaction of its own. */
  async #journalMessage(prefix: string, content: string): Promise<void> {
    const { internal, database } = this.#host
    if (!this.#manager.slots.some((slot) => slot.database === database && !slot.isLost)) return
    const label = formatLabel(this.#manager.labeller.token, {
      kind: 'message',
      prefix: Buffer.from(prefix),
      content: Buffer.from(content, 'hex'),
    })
    await internal.run('SELECT FROM pg_logical_emit_message(true, $1, $2::text)', [hiddenMessagePrefix, label])
  }

  async #advance(pid: number, name: string, upto: bigint): Promise<string> {
    const { slot, current } = await this.#service.acquire(pid, name, 0n)
    try {
      if (upto < slot.confirmed) {
        const message = `cannot advance replication slot to ${formatLsn(upto)}, minimum is ${formatLsn(slot.confirmed)}`
        throw slotError('55000', message)
      }
      const lsn = greatest(slot.confirmed, least(upto, current))
      await this.#service.confirm(pid, lsn)
      return formatLsn(lsn)
    } finally {
      this.#service.release(pid)
    }
  }

  async #read(pid: number, { call, slot: name, upto, count, options, settings, binary }: ReadCall): Promise<Page> {
    const [host, service] = [this.#host, this.#service]
    if (options.length % 2 !== 0) throw slotError('0A000', 'array must have even number of elements')
    this.end(pid)
    const cursor: Cursor = { stop: new AbortController(), consumes: call === 'get' }
    const { signal } = cursor.stop
    this.#cursors.set(pid, cursor)
    const lease = await service.acquire(pid, name, 0n)
    if (signal.aborted && !this.#cursors.has(pid)) service.release(pid)
    signal.throwIfAborted()
    if (!binary && lease.slot.plugin === 'pgoutput')
      throw slotError(
        '0A000',
        'logical decoding output plugin "pgoutput" produces binary output, but the function expects textual data',
      )
    const start = lease.slot.confirmed
    const batches = readChanges({
      lease,
      start,
      database: host.name,
      options: new Map(options.flatMap((key, at) => (at % 2 === 0 ? [[key, options[at + 1] ?? '']] : []))),
      settings,
      secrets: host.secrets(),
      admit: (lsn, origins) => service.admit(pid, lsn, origins),
      discard: (source) => service.discard(source),
      signal,
    })
    const end = greatest(start, upto === null ? lease.current : least(parseLsn(upto), lease.current))
    cursor.pages = pagesOf(batches, { end, count: count !== null && count > 0 ? count : Infinity })
    return this.#nextPage(pid)
  }

  async #nextPage(pid: number): Promise<Page> {
    const cursor = this.#cursors.get(pid)
    const { value } = (await cursor?.pages?.next()) ?? {}
    if (cursor === undefined || value === undefined) throw endedError()
    if (value.reached !== undefined) cursor.reached = parseLsn(value.reached)
    return value
  }

  /** The backend has stored all rows. If a cancel interrupts its wait, it repeats this call. */
  async #finishRead(pid: number): Promise<true> {
    const cursor = this.#cursors.get(pid)
    if (cursor?.reached === undefined) throw endedError()
    await (cursor.finishing ??= cursor.consumes ? this.#service.confirm(pid, cursor.reached) : Promise.resolve())
    cursor.stop.abort()
    if (this.#cursors.get(pid) === cursor) this.#service.release(pid)
    return true
  }
}
