/**
 * `DIR/supervisor.log`: the supervisor's events, and the logins at the web console.
 *
 * @module
 */
import { appendFile } from 'node:fs/promises'
import { join } from 'node:path'
import { rotateLog } from '../../postgres/index.ts'
import type { SupervisorEvent } from '../events.ts'
import { formatNodeState } from '../model/status.ts'
import { logLimitsOf } from './options.ts'

/** While the disk does not respond, further lines are dropped. */
const unwrittenLengthMax = 1024 * 1024

/** Writes asynchronously, because the other machines count a supervisor as lost if it misses its heartbeats. */
export class SupervisorLog {
  readonly #dir: string
  #unwritten = ''
  #written: Promise<void> = Promise.resolve()

  constructor(dir: string) {
    this.#dir = dir
  }

  readonly write = (fields: object, message: string): void => {
    if (this.#unwritten.length > unwrittenLengthMax) return
    if (this.#unwritten === '') this.#written = this.#written.then(() => this.#append())
    this.#unwritten += `${JSON.stringify({ level: 'info', time: Date.now(), ...fields, msg: message })}\n`
  }

  /** The event `ready` has URLs with passwords, so none of its fields is written. */
  event(event: SupervisorEvent): void {
    if (event.event === 'progress') this.write({ node: event.node }, event.text)
    else if (event.event === 'node')
      this.write({ node: event.id, note: event.note }, `node is ${formatNodeState(event)}`)
    else if (event.event === 'ready') this.write({}, 'ready')
  }

  flush(): Promise<void> {
    return this.#written
  }

  async #append(): Promise<void> {
    const [path, text] = [join(this.#dir, 'supervisor.log'), this.#unwritten]
    this.#unwritten = ''
    // A full disk must not stop the supervisor.
    await appendFile(path, text, { mode: 0o600 }).catch(() => undefined)
    await rotateLog(path, logLimitsOf(this.#dir))
  }
}
