/**
 * Moves a session's advisory locks, so that no other session gets one in between (node/features/advisory-locks/transfer.sql).
 *
 * @module
 */
import type { ServerConnection } from '../connections/server-connection.ts'
import { run, type HeldLock } from './state.ts'

/** Runs one step for each lock, and returns the results in order. */
async function step(
  server: ServerConnection,
  name: string,
  locks: readonly HeldLock[],
  argumentOf: (index: number) => number = () => 0,
): Promise<number[]> {
  if (locks.length === 0) return []
  const calls = locks.map(
    ({ id, isShared }, i) => `(allwrite.transfer_lock('${name}', ${id}, ${isShared}, ${argumentOf(i)}))`,
  )
  return (await run(server, `VALUES ${calls.join(', ')}`)).map(([result]) => Number(result))
}

export async function moveLocks(
  locks: readonly HeldLock[],
  from: ServerConnection,
  to: ServerConnection,
): Promise<void> {
  const exclusive = locks.filter(({ isShared }) => !isShared)
  const exclusiveIds = new Set(exclusive.map(({ id }) => id))
  const shared = locks.filter(({ id }) => !exclusiveIds.has(id))
  await step(to, 'expect', locks)
  await step(from, 'offer', [...exclusive, ...shared], () => to.target.node)
  // Two nodes can hold a shared lock at once.
  await step(to, 'confirm', shared)
  const counts = await step(from, 'release', locks)
  await step(to, 'confirm', exclusive)
  await step(to, 'repeat', locks, (i) => (counts[i] ?? 1) - 1)
}
