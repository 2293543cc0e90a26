/**
 * Chooses the OS user that runs the server. `postgres` refuses to run as root, so an agent that runs as root starts it
 * as another user. That user must own the data directory and be able to reach it. An unreachable directory, such as one
 * below /root, is rejected with a clear error.
 *
 * @module
 */
import { chownSync, readFileSync, statSync } from 'node:fs'
import { dirname, resolve } from 'node:path'
import { AllwriteError } from '../core/errors.ts'

/** An OS user with its numeric IDs. */
export interface Identity {
  readonly uid: number
  readonly gid: number
  readonly name: string
}

/**
 * Returns the user that runs the server. Returns undefined, meaning the current user, unless this process runs as root.
 */
export function serverIdentity(passwdPath = '/etc/passwd'): Identity | undefined {
  if (process.getuid?.() !== 0) return undefined
  const lines = readFileSync(passwdPath, 'utf8').split('\n')
  for (const wanted of ['postgres', 'nobody']) {
    const fields = lines.find((line) => line.startsWith(`${wanted}:`))?.split(':')
    const [uid, gid] = [Number(fields?.[2]), Number(fields?.[3])]
    if (fields && uid > 0 && Number.isInteger(gid)) return { uid, gid, name: wanted }
  }
  throw new AllwriteError('configuration', 'PostgreSQL cannot run as root, and no other user was found for it', {
    detail: `${passwdPath} has neither "postgres" nor "nobody".`,
    hint: 'Run allwrite as an ordinary user, or add a user named postgres.',
  })
}

/** Makes the server's user the owner of a path. Does nothing if the server runs as the current user. */
export function ensureOwned(path: string, identity: Identity | undefined): void {
  if (identity) chownSync(path, identity.uid, identity.gid)
}

/**
 * Checks that `identity` can traverse every directory above `path`.
 * @throws AllwriteError configuration, naming the inaccessible directory
 */
export function assertReachable(path: string, identity: Identity | undefined): void {
  if (!identity) return
  const closed = findInaccessibleDirectory(path, identity)
  if (closed === undefined) return
  throw new AllwriteError('configuration', `user "${identity.name}" cannot access "${path}"`, {
    detail: `If Allwrite runs as root, it starts PostgreSQL as "${identity.name}". That user has no permission to enter "${closed}".`,
    hint: 'Choose a directory that other users can access (--data /var/lib/allwrite), or run allwrite as an ordinary user.',
  })
}

/**
 * Returns the topmost directory above `path` that `identity` cannot enter, or undefined if there is none. Only the mode
 * bits and the primary group are considered.
 */
export function findInaccessibleDirectory(path: string, identity: Identity): string | undefined {
  const folders: string[] = []
  for (let directory = dirname(resolve(path)); ; directory = dirname(directory)) {
    folders.unshift(directory)
    if (directory === dirname(directory)) break
  }
  return folders.find((directory) => {
    const stat = statSync(directory, { throwIfNoEntry: false })
    if (!stat) return false
    if (stat.uid === identity.uid) return (stat.mode & 0o100) === 0
    if (stat.gid === identity.gid) return (stat.mode & 0o010) === 0
    return (stat.mode & 0o001) === 0
  })
}
