/**
 * Locates a cluster's sockets. The path of their directory depends on the user and the TMPDIR with which the cluster
 * was started. While the cluster runs, `DIR/run/sockets` is therefore a symbolic link to it, and all commands follow
 * that link.
 *
 * @module
 */
import { lstatSync, readlinkSync, rmSync, statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { existingRuntimeDir, runtimeDir, systemCode } from '../../postgres/index.ts'
import { pathsOf } from './cluster-dir.ts'

const linkOf = (dir: string): string => join(pathsOf(dir).run, 'sockets')

/**
 * Creates the socket directory and the link to it. Call with the cluster's lock held.
 * @param isInUse true if running processes have sockets in the existing directory, which is then reused
 */
export function openSocketDir(dir: string, isInUse: boolean): string {
  const path = (isInUse ? findSocketDir(dir) : undefined) ?? runtimeDir(dir)
  rmSync(linkOf(dir), { force: true })
  symlinkSync(path, linkOf(dir))
  return path
}

export function removeSocketDir(dir: string, path: string): void {
  rmSync(path, { recursive: true, force: true })
  rmSync(linkOf(dir), { force: true })
}

/**
 * Returns the socket directory of a cluster that is running or was killed, or undefined if there is none.
 * @throws AllwriteError configuration if the cluster belongs to another user
 */
export function findSocketDir(dir: string): string | undefined {
  try {
    const path = readlinkSync(linkOf(dir))
    const stat = lstatSync(path, { throwIfNoEntry: false })
    // After a machine crash, another user may have created a directory with the same name.
    const owners = [process.getuid?.(), statSync(pathsOf(dir).run).uid]
    return stat?.isDirectory() && owners.includes(stat.uid) ? path : undefined
  } catch (thrown) {
    if (systemCode(thrown) !== 'EACCES') return existingRuntimeDir(dir)
    throw new AllwriteError('configuration', `the cluster in "${dir}" belongs to another user`, {
      detail: `The data directory is owned by user ${statSync(dir, { throwIfNoEntry: false })?.uid ?? 'unknown'}.`,
      hint: 'Run the command as that user or as root.',
    })
  }
}

/** Returns the paths inside a socket directory. */
export const socketsIn = (runtimeDir: string) => ({
  control: `${runtimeDir}/control.sock`,
  journal: `${runtimeDir}/journal.sock`,
  /** Accepts commands from the supervisors of other machines. */
  machine: `${runtimeDir}/machine.sock`,
  /** Accepts join requests from new machines. */
  join: `${runtimeDir}/join.sock`,
  /** Accepts the channels of remote proxies. */
  proxies: `${runtimeDir}/proxies.sock`,
  /** Accepts the cancel requests that other machines have received. */
  cancels: `${runtimeDir}/cancels.sock`,
  supervisorOf: (machine: number) => `${runtimeDir}/m${machine}/machine.sock`,
  journalOf: (machine: number) => `${runtimeDir}/m${machine}/journal.sock`,
  /** The socket on which a process, such as `n1` or `journal`, listens for its supervisor. */
  process: (name: string) => `${runtimeDir}/${name}.process`,
  /** The directory for a node's own sockets. */
  node: (node: number) => `${runtimeDir}/n${node}`,
})

/** Returns the socket on which an agent receives direct connections from the link. @param nodeSockets the directory of its node's sockets */
export const directSocketOf = (nodeSockets: string): string => `${nodeSockets}.direct`
