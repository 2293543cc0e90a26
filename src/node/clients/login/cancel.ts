/**
 * Query cancellation: the cancel keys that clients hold, and forwarding a cancel request to the local server.
 *
 * Contract: the agent issues a client's key, not the backend. The key stays valid whichever backend the session uses,
 * and its process id identifies the node. A cancel request never gets a response, whether or not its key is valid. As
 * in PostgreSQL, the connection closes once the server has accepted the request, so a client that waits for the close
 * can then send its next statement.
 *
 * @module
 */
import { randomBytes, timingSafeEqual } from 'node:crypto'
import { connect, type NetConnectOpts } from 'node:net'
import { assert } from '../../../core/errors.ts'
import type { NodeId } from '../../../core/ids.ts'
import type { ThreadPlace } from '../../../threads/group.ts'
import { cancelRequest } from '../../../wire/pgwire/login-messages.ts'

/** Serial numbers of a node's sessions: the low bits of a process id. */
const serialBits = 20
const serialMax = 2 ** serialBits - 1
/**
 * A process id is a positive int32, so 11 bits remain for the node. Nodes whose numbers are 2,048 apart share these
 * bits, and only the secret then distinguishes their sessions.
 */
const nodeMask = 0x7ff
/** How long the local server may take to close a cancel connection. */
const cancelMsMax = 5_000

export interface CancelKey {
  /** Unique among the live sessions of the cluster (see above). */
  readonly pid: number
  /** 4 bytes in protocol 3.0 and 3.1, 32 from 3.2 on. */
  readonly secret: Buffer
  /** Replaces the function that a cancel request runs. */
  readonly setCancel: (cancel: () => Promise<void>) => void
  /** Unregisters the key when the session ends. Idempotent. */
  readonly close: () => void
}

export interface CancelRegistry {
  /** A fresh key. At most a million sessions may be open at once. */
  open(protocolMinor: number, cancel: () => Promise<void>): CancelKey
  /**
   * Runs and awaits the cancel function of the session with this key. Does not reveal whether such a session exists.
   */
  cancel(pid: number, secret: Buffer): Promise<void>
  readonly size: number
}

/**
 * Creates a session thread's registry of cancel keys.
 * @param elsewhere handles requests whose key names another node or thread. An encrypted request can reach any node, because the
 * router could not read it.
 */
export const createCancelRegistry = (
  node: NodeId,
  elsewhere: (pid: number, secret: Buffer) => Promise<void> = () => Promise.resolve(),
  thread: ThreadPlace = { index: 0, count: 1 },
): CancelRegistry => {
  const sessions = new Map<number, { readonly secret: Buffer; cancel: () => Promise<void> }>()
  const isOwn = (pid: number): boolean => threadOfPid(pid, node, thread.count) === thread.index
  let serial = 0
  const freePid = (): number => {
    assert(sessions.size < Math.floor(serialMax / thread.count), 'there must be fewer sessions than process IDs')
    for (;;) {
      serial = serial === serialMax ? 1 : serial + 1
      const pid = (nodeBitsOf(node) << serialBits) | serial
      if (isOwn(pid) && !sessions.has(pid)) return pid
    }
  }
  return {
    open: (protocolMinor, cancel) => {
      const pid = freePid()
      const secret = randomBytes(protocolMinor >= 2 ? 32 : 4)
      const entry = { secret, cancel }
      sessions.set(pid, entry)
      return {
        pid,
        secret,
        setCancel: (next) => {
          entry.cancel = next
        },
        close: () => {
          if (sessions.get(pid) === entry) sessions.delete(pid)
        },
      }
    },
    cancel: async (pid, secret) => {
      if (!isOwn(pid)) return elsewhere(pid, secret)
      const entry = sessions.get(pid)
      if (entry?.secret.length === secret.length && timingSafeEqual(entry.secret, secret)) await entry.cancel()
    },
    get size() {
      return sessions.size
    },
  }
}

/** Returns the low 11 bits of the node number in a client's process id. A proxy routes a CancelRequest by them. */
export const nodeBitsOfPid = (pid: number): number => (pid >>> serialBits) & nodeMask
export const nodeBitsOf = (node: NodeId): number => node & nodeMask

/** Returns the session thread that has issued a process id, or undefined if another node has. */
export const threadOfPid = (pid: number, node: NodeId, threads: number): number | undefined =>
  nodeBitsOfPid(pid) === nodeBitsOf(node) ? (pid & serialMax) % threads : undefined

/**
 * Forwards a client's cancel request to the local server or to another node. Resolves when the server has accepted the
 * request, is unreachable, or has not accepted it within {@link cancelMsMax}. PostgreSQL never reports whether an
 * accepted request was too late or matched no session. After a timeout, the server may still cancel whichever statement
 * is running by then, as plain PostgreSQL would. Never rejects.
 */
export const passCancel = (server: NetConnectOpts, pid: number, secret: Buffer): Promise<void> =>
  new Promise((resolve) => {
    const socket = connect(server)
    socket.setTimeout(cancelMsMax, () => socket.destroy())
    socket.on('error', () => {})
    socket.on('close', () => resolve())
    socket.resume()
    // Do not call end(): the server closes the connection after it has sent the signal, and this function waits for
    // that.
    socket.write(cancelRequest(pid, secret))
  })
