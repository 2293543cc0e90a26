/** Runs the chart's preStop hook with a simulated clock, DNS and `allwrite stop --wait`. */
import assert from 'node:assert/strict'
import { EventEmitter } from 'node:events'
import { readFileSync } from 'node:fs'
import { test } from 'node:test'
import { runInNewContext } from 'node:vm'

const source = readFileSync(new URL('../../../packaging/helm/allwrite/pre-stop.cjs', import.meta.url), 'utf8')

/** Returns the seconds after which the hook lets the pod stop, or Infinity if it still waits after an hour. */
function secondsUntilStop(pods: number, output: string): number {
  const stop = Object.assign(new EventEmitter(), { stderr: new EventEmitter(), kill: () => undefined })
  const lookup = (_: string, __: object, done: (error: unknown, addresses?: unknown[]) => void): void =>
    pods === 0 ? done({ code: 'ENOTFOUND' }) : done(null, Array.from({ length: pods }))
  const hook = { hasExited: false, tick: (): void => undefined, everyMs: 0 }
  runInNewContext(source, {
    require: () => ({ spawn: () => stop, lookup }),
    process: { argv: [], stderr: { write: () => undefined }, exit: () => (hook.hasExited = true) },
    setTimeout: (run: () => void) => run(),
    setInterval: (tick: () => void, everyMs: number) => Object.assign(hook, { tick, everyMs }),
  })
  stop.stderr.emit('data', Buffer.from(output))
  for (let ms = hook.everyMs; ms <= 3_600_000; ms += hook.everyMs) {
    hook.tick()
    if (hook.hasExited) return ms / 1000
  }
  return Infinity
}

test('a pod stops if the peer service is gone, or if all remaining pods wait and none is created', () => {
  const twoWait = '· machines that wait to stop: 2\n'
  assert.equal(secondsUntilStop(0, ''), 10)
  assert.equal(secondsUntilStop(2, twoWait), 120)
  assert.equal(secondsUntilStop(3, twoWait), Infinity, 'a new pod is starting')
  assert.equal(secondsUntilStop(2, `${twoWait}· machines that wait to stop: 1\n`), Infinity, 'the other pod stays')
})
