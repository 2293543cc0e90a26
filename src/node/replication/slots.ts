/**
 * Enforces limits on the node slots of the node's users. A slot whose client is gone would otherwise retain WAL
 * and catalog rows until the disk is full (ADR 36).
 *
 * `max_slot_wal_keep_size` is not used, because it would also apply to the agent's own slots, which may legitimately
 * retain more during a long transaction.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { isReservedSlot, slotCopyPrefix } from '../parser/replication-commands.ts'
import { userSlotsMax } from '../util/limits.ts'
import type { Query } from '../util/query.ts'

export interface SlotWatchOptions {
  readonly query: Query
  /** A slot that retains more WAL than this is dropped. */
  readonly walBytesMax: number
  readonly log: { warn(fields: object, message: string): void }
}

export interface SlotWatch {
  /**
   * Checks that another slot may be created.
   * @throws AllwriteError 53400 if the limit has been reached
   */
  admit(): Promise<void>
  pluginOf(slot: string): Promise<string | undefined>
  /**
   * Drops slots that exceed the limits. If a slot is in use, its client is terminated first, and the next call drops
   * it.
   */
  enforce(): Promise<void>
}

interface Slot {
  readonly name: string
  readonly activePid: number | undefined
  /** The bytes of WAL that the slot retains, or 0 if the server has invalidated it. */
  readonly heldBytes: number
}

/** Lists all slots except those that the agent, the cluster slots and copying peers use. */
const slotsSql = `SELECT s.slot_name, s.active_pid::text,
    coalesce(pg_wal_lsn_diff(pg_current_wal_insert_lsn(), s.restart_lsn), 0)::text AS held
  FROM pg_get_replication_slots() s LEFT JOIN LATERAL pg_stat_get_activity(s.active_pid) a ON s.active_pid IS NOT NULL
  WHERE NOT (s.temporary AND a.usesysid IS NOT DISTINCT FROM 'allwrite'::regrole)
    AND NOT starts_with(s.slot_name, '${slotCopyPrefix}')
  ORDER BY s.restart_lsn`

export const createSlotWatch = ({ query, walBytesMax, log }: SlotWatchOptions): SlotWatch => {
  const slots = async (): Promise<readonly Slot[]> =>
    (await query(slotsSql)).map((row) => ({
      name: row['slot_name'] ?? '',
      activePid: row['active_pid'] == null ? undefined : Number(row['active_pid']),
      heldBytes: Number(row['held']),
    }))

  const drop = async ({ name, activePid, heldBytes }: Slot, why: string): Promise<void> => {
    log.warn({ slot: name, heldBytes }, `dropping a replication slot: ${why}`)
    if (activePid !== undefined) await query('SELECT pg_terminate_backend($1)', [activePid])
    else await query('SELECT pg_drop_replication_slot($1)', [name])
  }

  return {
    async admit() {
      if ((await slots()).length < userSlotsMax) return
      throw new AllwriteError('unavailable', 'all replication slots are in use', {
        sqlState: '53400',
        hint: `Drop an unused slot. A node allows at most ${userSlotsMax} user slots.`,
      })
    },
    async pluginOf(slot) {
      const [row] = await query('SELECT plugin FROM pg_replication_slots WHERE slot_name = $1', [slot])
      return row?.['plugin'] ?? undefined
    },
    async enforce() {
      for (const [index, slot] of (await slots()).entries()) {
        if (isReservedSlot(slot.name)) await drop(slot, 'its name is reserved for the cluster')
        else if (slot.heldBytes > walBytesMax) await drop(slot, 'it retains more WAL than the limit allows')
        else if (index >= userSlotsMax) await drop(slot, 'the node has too many slots')
      }
    },
  }
}
