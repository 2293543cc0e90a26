/**
 * Answers the commands of a replication connection that concern cluster slots. It runs in the client's session thread.
 *
 * @module
 */
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../core/errors.ts'
import { formatLsn, parseLsn } from '../../../core/ids.ts'
import { quoteString } from '../../../core/quote.ts'
import type { Remote } from '../../../threads/link.ts'
import { commandComplete, dataRow, rowDescription, type ResultColumn } from '../../../wire/pgwire/messages.ts'
import { parseSnapshotId } from '../../../wire/pgwire/snapshot-id.ts'
import type { ReplicationHandler, ReplicationRequest, ReplicationSession, ThreadHost } from '../../feature-api.ts'
import { inUseState, slotError, slotService, type SlotService } from './contract.ts'
import { greatest } from './labels.ts'
import { readChanges } from './reader.ts'
import { Sender } from './sender.ts'

type RequestOf<Verb> = Extract<ReplicationRequest, { readonly verb: Verb }>

/** The interval at which DROP_REPLICATION_SLOT … WAIT tries again, in ms. */
const dropRetryMs = 100

const textColumn = (name: string): ResultColumn => ({ name, type: 25, size: -1 })
const identityColumns = [
  textColumn('systemid'),
  { name: 'timeline', type: 20, size: 8 },
  textColumn('xlogpos'),
  textColumn('dbname'),
]
const creationColumns = ['slot_name', 'consistent_point', 'snapshot_name', 'output_plugin'].map(textColumn)

const settingsSql = `SELECT allwrite.output_settings(), setting FROM pg_catalog.pg_settings
  WHERE name OPERATOR(pg_catalog.=) 'wal_sender_timeout'`

export class SlotCommands implements ReplicationHandler {
  readonly #host: ThreadHost
  readonly #session: ReplicationSession
  readonly #service: Remote<SlotService>
  #sender: Sender | undefined
  #running: Promise<unknown> = Promise.resolve()

  constructor(host: ThreadHost, session: ReplicationSession) {
    this.#host = host
    this.#session = session
    this.#service = host.remote(slotService)
  }

  async claim(request: ReplicationRequest | undefined): Promise<(() => Promise<void>) | undefined> {
    // As in PostgreSQL, an exported snapshot lasts until the next command.
    this.#service.notify('release', this.#session.pid)
    if (request === undefined) return void (await this.#service.call('publish'))
    if (request.verb !== 'identify' && request.verb !== 'create' && !(await this.#service.call('has', request.slot)))
      return undefined
    return () => (this.#running = this.#run(request))
  }

  receive(message: Buffer): void {
    this.#sender?.receive(message)
  }

  async finish(): Promise<void> {
    await this.#sender?.finish()
  }

  async close(): Promise<void> {
    await this.#running.catch(() => undefined)
    this.#service.notify('leave', this.#session.pid)
  }

  async #run(request: ReplicationRequest): Promise<void> {
    switch (request.verb) {
      case 'identify':
        return this.#identify()
      case 'create':
        return this.#create(request)
      case 'start':
        return this.#stream(request)
      case 'drop':
        return this.#drop(request)
      case 'alter':
        // Every cluster slot fails over, and no transaction has two phases.
        return this.#session.send(commandComplete('ALTER_REPLICATION_SLOT'))
      case 'read':
        throw slotError('0A000', 'cannot use READ_REPLICATION_SLOT with a logical replication slot')
    }
  }

  #sendRow(columns: readonly ResultColumn[], values: readonly (string | null)[], tag: string): Promise<void> {
    return this.#session.send(Buffer.concat([rowDescription(columns), dataRow(values), commandComplete(tag)]))
  }

  async #identify(): Promise<void> {
    const [system = null, timeline = null] = await this.#session.query('IDENTIFY_SYSTEM')
    const lsn = formatLsn(await this.#service.call('currentLsn'))
    return this.#sendRow(identityColumns, [system, timeline, lsn, this.#host.name], 'IDENTIFY_SYSTEM')
  }

  async #create({ slot: name, plugin, isTemporary, options }: RequestOf<'create'>): Promise<void> {
    const session = this.#session
    const unknown = options.keys().find((option) => !['snapshot', 'two_phase', 'failover'].includes(option))
    if (unknown !== undefined) throw slotError('42601', `unrecognized option: ${unknown}`)
    const mode = options.get('snapshot') ?? 'export'
    if (!['export', 'use', 'nothing'].includes(mode))
      throw slotError('22023', `unrecognized value for CREATE_REPLICATION_SLOT option "snapshot": "${mode}"`)
    if (mode === (session.isInTransaction() ? 'export' : 'use')) {
      const rule = mode === 'use' ? 'must' : 'must not'
      throw slotError(
        'XX000',
        `CREATE_REPLICATION_SLOT ... (SNAPSHOT '${mode}') ${rule} be called inside a transaction`,
      )
    }
    const creation = { name, plugin, isTemporary, exportsSnapshot: mode !== 'nothing' }
    const { lsn, snapshot = null } = await this.#service.call('create', session.pid, creation)
    if (mode === 'use') {
      try {
        await session.query(`SET TRANSACTION SNAPSHOT ${quoteString(parseSnapshotId(snapshot ?? '')?.local ?? '')}`)
      } catch (error) {
        await this.#service.call('drop', session.pid, name)
        throw error
      }
    }
    const values = [name, formatLsn(lsn), mode === 'export' ? snapshot : null, plugin]
    return this.#sendRow(creationColumns, values, 'CREATE_REPLICATION_SLOT')
  }

  async #drop({ slot, waits }: RequestOf<'drop'>): Promise<void> {
    const { pid, signal } = this.#session
    for (;;) {
      try {
        await this.#service.call('drop', pid, slot)
        return await this.#session.send(commandComplete('DROP_REPLICATION_SLOT'))
      } catch (error) {
        if (!waits || AllwriteError.from(error).sqlState !== inUseState) throw error
      }
      await delay(dropRetryMs, undefined, { signal })
    }
  }

  async #stream({ slot, lsn, options }: RequestOf<'start'>): Promise<void> {
    const [session, service] = [this.#session, this.#service]
    if (session.isInTransaction()) throw slotError('25001', 'START_REPLICATION cannot run inside a transaction block')
    const [settings, timeoutMs] = await session.query(settingsSql)
    const lease = await service.call('acquire', session.pid, slot, parseLsn(lsn))
    const start = greatest(parseLsn(lsn), lease.slot.confirmed)
    this.#sender = new Sender({
      session,
      start,
      timeoutMs: Number(timeoutMs),
      confirm: (flushed) => service.call('confirm', session.pid, flushed),
      read: (signal) =>
        readChanges({
          lease,
          start,
          database: this.#host.name,
          options,
          settings: settings ?? '',
          secrets: this.#host.secrets(),
          admit: (end, origins) => service.call('admit', session.pid, end, origins),
          discard: (source) => service.call('discard', source),
          signal,
        }),
    })
    try {
      await this.#sender.run()
    } finally {
      this.#sender = undefined
      service.notify('release', session.pid)
    }
  }
}
