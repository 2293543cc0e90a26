// test:full only: it waits for real timers.
import { equal, ok } from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempDisposable } from 'node:fs/promises'
import { createServer, type AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { openBlackHole } from '../../journal/testing/black-hole.ts'
import { goneMsMin, heartbeatMs, outageMsMin, silentMsMax, unreachableMsMax } from '../../liveness/silence.ts'
import { historyOf } from '../model/epochs.ts'
import { watchMachineSilence, type MachineSilence } from './machine-silence.ts'
import { followMachine } from './remote-machine.ts'

const options = { timeout: 60_000 }

/** Returns a watch that has run until `isDone`, which it checks at each of its ticks. */
function watchUntil(
  port: number,
  isDone: (silence: MachineSilence) => boolean,
  hasMajoritySince = (): boolean => true,
): Promise<MachineSilence> {
  const { promise, resolve } = Promise.withResolvers<MachineSilence>()
  const onTick = (): void => void (isDone(silence) && resolve(silence))
  const silence = watchMachineSilence({ host: '127.0.0.1', port }, { onTick, hasMajoritySince })
  // The watch does not keep the process alive.
  const alive = setTimeout(() => undefined, options.timeout)
  return promise.finally(() => clearTimeout(alive))
}

const block = (ms: number): void => void Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms)

async function listen() {
  const server = createServer((socket) => socket.destroy()).listen(0, '127.0.0.1')
  await once(server, 'listening')
  return { server, port: (server.address() as AddressInfo).port }
}

test('a machine that answers no handshake is suspect, and then lost long before it is silent', options, async () => {
  await using hole = await openBlackHole()
  const beganMs = performance.now()
  let wasSuspect = false
  using silence = await watchUntil(hole.port, ({ isSuspect, isLost }) => {
    wasSuspect ||= isSuspect && !isLost
    return isLost
  })
  ok(silence.ms < unreachableMsMax)
  ok(wasSuspect && performance.now() - beganMs >= heartbeatMs + outageMsMin)
  silence.end()
  equal(silence.isLost || silence.isSuspect, false)
})

test('a busy observer finds a lost machine without waiting for its silence', options, async () => {
  await using hole = await openBlackHole()
  using silence = await watchUntil(hole.port, ({ isLost }) => (block(110), isLost))
  ok(silence.ms < unreachableMsMax)
})

test('an observer that hears from no majority loses no machine', options, async () => {
  await using hole = await openBlackHole()
  using silence = await watchUntil(
    hole.port,
    ({ ms, isLost }) => isLost || ms >= unreachableMsMax,
    () => false,
  )
  equal(silence.isLost, false)
  ok(silence.ms >= silentMsMax)
})

test('after its own outage, an observer makes further handshakes before it loses a machine', options, async () => {
  await using hole = await openBlackHole()
  let polls = 0
  using _ = await watchUntil(
    hole.port,
    ({ isLost }) => isLost,
    () => ++polls >= 10,
  )
  equal(polls, 12)
})

test('a stalled machine whose kernel accepts or refuses connections is not lost', options, async () => {
  const [accepting, refusing] = [await listen(), await listen()]
  await using _ = accepting.server
  await refusing.server[Symbol.asyncDispose]()
  const isOver = ({ ms, isLost }: MachineSilence): boolean => isLost || ms >= unreachableMsMax
  using stalled = await watchUntil(accepting.port, isOver)
  equal(stalled.isLost || stalled.ms >= silentMsMax, false)
  using restarting = await watchUntil(refusing.port, isOver)
  equal(restarting.isLost, false)
})

test('a machine without an answer is out of reach long before it is gone', options, async () => {
  await using hole = await openBlackHole()
  let unansweredThenMs: number | undefined
  using _ = await watchUntil(hole.port, ({ isOutOfReach, unansweredMs }) => {
    if (isOutOfReach) unansweredThenMs ??= unansweredMs
    return unansweredMs >= goneMsMin
  })
  ok(unansweredThenMs !== undefined && unansweredThenMs < goneMsMin)
})

test('a stalled machine stays in reach of a busy observer, until its kernel accepts no more', options, async () => {
  const { server, port } = await listen()
  let accepted = 0
  server.on('connection', () => ++accepted === 8 && server.close())
  using silence = await watchUntil(port, ({ isOutOfReach }) => (block(110), isOutOfReach))
  equal(accepted, 8)
  equal(silence.unansweredMs, 0)
})

test(
  'the nodes of a lost machine are silent at once, unless it is distant or runs an earlier release',
  options,
  async () => {
    await using hole = await openBlackHole()
    await using dir = await mkdtempDisposable(join(tmpdir(), 'allwrite-silence-'))
    const socketPath = join(dir.path, 'supervisor')
    const report = { software: { versionMax: 6 }, nodes: [{ id: 2, state: 'serving', status: {} }] }
    await using server = createServer((socket) => socket.resume().write(`${JSON.stringify({ report })}\n`))
    await once(server.listen(socketPath), 'listening')
    for (const mayBeLost of [true, false]) {
      const silent = Promise.withResolvers<boolean>()
      using machine = followMachine({
        entry: { machine: 2, id: '', host: '127.0.0.1', port: hole.port, etcd: { clients: 0, peers: 0 } },
        socketPath,
        urlOf: String,
        isFar: false,
        history: () => historyOf([]),
        mayBeLost: () => mayBeLost,
        hasMajoritySince: () => true,
        onChange: () => void (machine.report(2).state === 'silent' && silent.resolve(machine.isLive)),
      })
      // A machine stays live until its silence is long enough.
      equal(await silent.promise, mayBeLost)
    }
  },
)
