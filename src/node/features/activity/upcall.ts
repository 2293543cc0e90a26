/**
 * The upcall of the monitoring functions (upcall.sql). Its response is a file, because an advisory lock carries only yes or no, and the reader's
 * transaction may be read-only or have a snapshot that is older than the response.
 *
 * The files are in the server's private socket directory. A session has at most one, which is removed when its statement ends.
 *
 * @module
 */
import { mkdirSync, rmSync } from 'node:fs'
import { rm, writeFile } from 'node:fs/promises'
import { basename, dirname, join } from 'node:path'
import { AllwriteError } from '../../../core/errors.ts'
import { ensureOwned, serverIdentity } from '../../../postgres/index.ts'
import { replaceFile } from '../../../wire/durable-file.ts'
import { upcallSqlState, type SessionUpcalls } from '../../feature-api.ts'
import type { ActivityRequest } from './requests.ts'

export const responseDirName = 'activity'

/** The start of a genuine upcall's context. Any user can raise a notice with any SQLSTATE, but the server sets the context. */
const genuineContext = 'PL/pgSQL function allwrite.ask_nodes('

/** Creates the directory for responses, and removes those of an earlier agent. */
export const createResponseDir = (socketPath: string): string => {
  const dir = join(dirname(socketPath), responseDirName)
  rmSync(dir, { recursive: true, force: true })
  mkdirSync(dir, { mode: 0o700 })
  ensureOwned(dir, serverIdentity())
  return dir
}

export interface UpcallOptions {
  readonly dir: string
  /** @param id the name of the response */
  readonly execute: (request: ActivityRequest, id: string) => Promise<unknown>
  /** Reports whether the backend is waiting for a response. */
  readonly onWaiting: (waiting: boolean) => void
  /** Called if no response can be written. The backend then waits until it is cancelled. */
  readonly onUnanswered: (error: unknown) => void
}

/** Writes a file so that a reader sees either all of it or no file. */
const publish = async (path: string, text: string): Promise<void> => {
  try {
    await replaceFile(path, text, { durable: false, beforeRename: (file) => ensureOwned(file, serverIdentity()) })
  } catch {
    // An empty file, which tells the backend that the write failed, still fits on a full disk.
    await writeFile(path, '')
    ensureOwned(path, serverIdentity())
  }
}

/** Creates the handler for one session's upcalls. */
export const createActivityUpcalls = ({ dir, execute, onWaiting, onUnanswered }: UpcallOptions): SessionUpcalls => {
  /** The path of the response to the current upcall. */
  let current: string | undefined
  const remove = (path: string): void => void rm(path, { force: true }).catch(() => undefined)
  const end = (): void => {
    if (current === undefined) return
    remove(current)
    current = undefined
    onWaiting(false)
  }
  const respond = async (path: string, request: string): Promise<void> => {
    let response: unknown
    try {
      response = await execute(JSON.parse(Buffer.from(request, 'hex').toString()) as ActivityRequest, basename(path))
    } catch (error) {
      response = { failure: AllwriteError.from(error).message }
    }
    if (current === path) await publish(path, JSON.stringify(response))
    if (current === path) onWaiting(false)
    else remove(path)
  }
  return {
    handleNotice({ sqlState, message, where }) {
      if (sqlState !== upcallSqlState || where?.startsWith(genuineContext) !== true) return false
      const [id = '', request = ''] = message.split(' ')
      end()
      const path = (current = join(dir, id))
      onWaiting(true)
      respond(path, request).catch((error: unknown) => current === path && onUnanswered(error))
      return true
    },
    idle: end,
    closed: end,
    conditions: [],
  }
}
