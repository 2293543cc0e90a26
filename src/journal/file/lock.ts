/**
 * Directory locks that allow one process per directory. Without them, two journal processes would append at the same
 * offset, and two supervisors would start two servers on the same data.
 *
 * Node has no flock, so the lock is an abstract Unix socket named after the directory's inode. The name is unique
 * within a network namespace, and the kernel releases it when the process exits, even after kill -9. Other containers
 * that share the volume cannot see the socket. To exclude them, the `flock` program also locks our open descriptor of
 * the directory; that lock lasts as long as the descriptor.
 *
 * @module
 */
import { spawn } from 'node:child_process'
import { open } from 'node:fs/promises'
import { createServer } from 'node:net'
import { AllwriteError } from '../../core/errors.ts'
import { errnoOf } from './disk.ts'

/** The exit status of `flock --nonblock` if another process holds the lock. */
const isHeld = 1

/**
 * Locks an open directory with `flock`, and returns false if another process holds the lock. If the program is missing
 * or the file system does not support locks, returns true and leaves exclusion to the socket.
 */
const lockOpenFolder = async (fd: number): Promise<boolean> => {
  const program = spawn('flock', ['-x', '-n', '3'], { stdio: ['ignore', 'ignore', 'ignore', fd] })
  const code = await new Promise((resolve) => {
    program.once('error', resolve)
    program.once('exit', resolve)
  })
  return code !== isHeld
}

/**
 * Locks an existing directory until the result is disposed of or the process exits.
 * @param what the lock's name, which becomes part of the socket name
 * @returns undefined if another process holds the lock
 */
export const tryLockDirectory = async (dir: string, what: string): Promise<AsyncDisposable | undefined> => {
  const handle = await open(dir)
  const { dev, ino } = await handle.stat()
  const socket = createServer((connection) => connection.destroy())
  const isFree = await new Promise<boolean>((resolve, reject) => {
    socket.once('error', (error) => (errnoOf(error) === 'EADDRINUSE' ? resolve(false) : reject(error)))
    socket.listen(`\0allwrite-${what}-${dev}-${ino}`, () => resolve(true))
  })
  const close = async (): Promise<void> => {
    await handle.close()
    await new Promise((resolve) => socket.close(resolve))
  }
  socket.unref()
  if (isFree && (await lockOpenFolder(handle.fd))) return { [Symbol.asyncDispose]: close }
  await close()
  return undefined
}

/** Locks a journal directory. @throws AllwriteError unavailable if another process holds the lock */
export const lockJournalDirectory = async (directory: string): Promise<AsyncDisposable> => {
  const lock = await tryLockDirectory(directory, 'journal')
  if (lock !== undefined) return lock
  throw new AllwriteError('unavailable', `journal directory ${directory} is in use by another process`)
}
