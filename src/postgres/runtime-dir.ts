/**
 * Provides a private directory with a short path for Unix sockets. The kernel limits a socket path to 107 bytes, and
 * data directory paths can be long. The sockets are therefore kept elsewhere, under a name derived from the data
 * directory's path.
 *
 * @module
 */
import { createHash } from 'node:crypto'
import { chmodSync, chownSync, lstatSync, mkdirSync, realpathSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join, resolve } from 'node:path'
import { AllwriteError } from '../core/errors.ts'
import { findInaccessibleDirectory, serverIdentity } from './identity.ts'
import { systemCode } from './system-error.ts'

/**
 * The maximum length of a Unix socket path on Linux, in bytes (unix(7): sun_path has 108, including the final zero).
 */
export const socketPathBytesMax = 107

/** The port number in a server's socket name. The server does not listen on a TCP port. */
export const serverSocketPort = 5432

/** Returns the path of a server's socket in its private directory. */
export const serverSocketIn = (directory: string): string => join(directory, `.s.PGSQL.${serverSocketPort}`)

/** The space reserved for the longest socket name below the runtime directory, `/n16/.s.PGSQL.65535`, plus a margin. */
const socketNameBytesMax = 24

/**
 * Returns the socket directory of the cluster in `dir`, and creates it if it is missing. The current user owns it, and
 * its mode is 0700. As root, it gets mode 0710 and the server's group, so that the server can reach its own socket
 * directory inside.
 * @throws AllwriteError configuration if another user owns the directory, because that user could capture passwords
 */
export function runtimeDir(dir: string): string {
  const path = runtimePath(dir)
  const identity = serverIdentity()
  privateDir(path, identity ? 0o710 : 0o700)
  if (identity) chownSync(path, process.getuid?.() ?? 0, identity.gid)
  return path
}

/**
 * Returns the same directory if it exists and the current user owns it. Creates nothing, so it suits looking for a
 * running cluster.
 */
export function existingRuntimeDir(dir: string): string | undefined {
  const path = runtimePath(dir)
  const stat = lstatSync(path, { throwIfNoEntry: false })
  return stat?.isDirectory() && stat.uid === (process.getuid?.() ?? stat.uid) ? path : undefined
}

function runtimePath(dir: string): string {
  const uid = process.getuid?.() ?? 0
  const hash = createHash('sha256')
    .update(`${uid}:${canonical(dir)}`)
    .digest('hex')
    .slice(0, 12)
  const identity = serverIdentity()
  // systemd sets RUNTIME_DIRECTORY for a service. It deletes XDG_RUNTIME_DIR when the user logs out.
  const { RUNTIME_DIRECTORY, XDG_RUNTIME_DIR } = process.env
  const endsAtLogout = Boolean(XDG_RUNTIME_DIR) && `${tmpdir()}/`.startsWith(join(XDG_RUNTIME_DIR ?? '', '/'))
  const bases = [RUNTIME_DIRECTORY?.split(':')[0], endsAtLogout ? undefined : tmpdir(), '/tmp']
  for (const base of bases) {
    if (base === undefined || !base.startsWith('/')) continue
    const path = join(base, `allwrite-${hash}`)
    if (Buffer.byteLength(path) + socketNameBytesMax > socketPathBytesMax) continue
    if (!statSync(base, { throwIfNoEntry: false })?.isDirectory()) continue
    if (identity && findInaccessibleDirectory(path, identity) !== undefined) continue
    return path
  }
  throw new AllwriteError('configuration', 'could not find a directory for sockets', {
    detail: `Tried ${bases.filter(Boolean).join(', ')}. Each path is too long, does not exist, or is not accessible to the server's user.`,
    hint: 'Set TMPDIR to a short path such as /tmp.',
  })
}

/**
 * Creates a directory in a location where other users can write, or reuses it if the current user already owns it.
 * @throws AllwriteError configuration if another user owns it or it is not a directory
 */
export function privateDir(path: string, mode: number): string {
  try {
    mkdirSync(path, { mode })
  } catch (thrown) {
    if (systemCode(thrown) !== 'EEXIST') throw AllwriteError.from(thrown, 'configuration')
  }
  // Use lstat, so that a symbolic link planted here is not followed.
  const stat = lstatSync(path)
  if (!stat.isDirectory() || stat.uid !== (process.getuid?.() ?? stat.uid)) {
    throw new AllwriteError('configuration', `"${path}" is not a directory owned by the expected user`, {
      detail: stat.isDirectory() ? `It belongs to user ${stat.uid}.` : 'It is not a directory.',
      hint: 'Remove it, or set TMPDIR to a private directory.',
    })
  }
  chmodSync(path, mode)
  return path
}

/**
 * Returns the real path, even of a directory that does not exist yet. All paths to one directory must give the same
 * result.
 */
function canonical(path: string): string {
  const absolute = resolve(path)
  try {
    return realpathSync(absolute)
  } catch {
    const parent = dirname(absolute)
    return parent === absolute ? absolute : join(canonical(parent), basename(absolute))
  }
}
