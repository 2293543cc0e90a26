/**
 * The joiner's view of a donor, which is a peer whose agent vouches for its server's data.
 *
 * The agent vouches by holding an advisory lock on its control connection. It takes the lock when it has caught up, and
 * holds it until it detects divergence or dies. A lock needs no cleanup, is not included in a copy, and can be checked
 * on the same server as everything else. A server without the lock is never copied, because its data may be wrong or
 * its agent may be about to replace it.
 *
 * The joiner reaches the donor's server through its private socket, and reads the log of certification results from the
 * donor's directory. For a donor on another machine, both paths are tunnels (src/link/), and the log is a socket.
 *
 * @module
 */
import { readFile, stat } from 'node:fs/promises'
import { connect, type Socket } from 'node:net'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../core/errors.ts'
import { nodeName, type NodeId, type Position } from '../../core/ids.ts'
import { withAgentPassword, type ClusterSecrets } from '../../core/secrets.ts'
import { timeLimit } from '../../journal/cancel.ts'
import { serverSocketIn } from '../../postgres/index.ts'
import { originPosition } from '../recovery/progress.ts'
import { agentRole, connectAsAgent, queryOf } from '../server/server.ts'
import { connectBackend } from '../session/backend/connect.ts'
import type { Query } from '../util/query.ts'

/** The location of a peer. */
export interface Peer {
  readonly node: NodeId
  /** The directory of its server's socket. */
  readonly runtimeDir: string
  /**
   * The agent's directory. For a peer on another machine, a local directory with only the parts that a joiner needs.
   */
  readonly nodeDir: string
}

/** The file name of the log of certification results in an agent's directory. */
export const certificationLogFile = 'verdicts'

/** The two keys of the advisory lock: "allw" and "copy" in ASCII. */
const vouchLock = [0x616c_6c77, 0x636f_7079] as const

/** A peer that does not respond within this many ms is skipped. It may be suspended while another peer is available. */
const answerMsMax = 5_000
/**
 * A copy is aborted if it receives nothing for this many ms. This includes the wait for the donor's initial checkpoint.
 */
const streamSilentMsMax = 60_000

export interface DonorLock {
  /** Allows the node to be copied for as long as this connection is open. */
  begin(query: Query): Promise<void>
  /** Stops this agent from acting as a donor until `begin` is called again. */
  suspend(): Promise<void>
  /** Permanently stops this agent from acting as a donor, because its data is wrong. */
  end(): void
}

export const createDonorLock = (): DonorLock => {
  let holder: Query | undefined
  let ended = false
  const suspend = async (): Promise<void> => {
    const query = holder
    holder = undefined
    // If this fails, the server is gone, and so is the lock.
    await query?.('SELECT pg_advisory_unlock($1, $2)', vouchLock).catch(() => undefined)
  }
  return {
    async begin(query) {
      if (ended) return
      holder = query
      await query('SELECT allwrite.raw_pg_advisory_lock($1, $2)', vouchLock)
    },
    suspend,
    end() {
      ended = true
      void suspend()
    },
  }
}

const vouchedSql = `SELECT 1 AS vouched FROM pg_locks l JOIN pg_stat_activity a USING (pid)
  WHERE l.locktype = 'advisory' AND (l.classid, l.objid, l.objsubid) = ($1, $2, 2) AND l.granted AND a.usename = $3`

const loadSql = `SELECT (SELECT count(*)::text FROM pg_stat_progress_basebackup) AS copies,
  (SELECT count(*)::text FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> $1) AS clients`

export interface Donor extends AsyncDisposable {
  readonly node: NodeId
  /** Whether the donor's agent currently vouches for it. */
  isEligible(): Promise<boolean>
  /** Returns the number of running copies and of connected clients. */
  load(): Promise<{ readonly copies: number; readonly clients: number }>
  /** Tries to take an advisory lock on the donor's server, which lasts until this connection closes. */
  tryLock(name: string): Promise<boolean>
  /** Returns a position up to which the donor has applied everything. */
  position(): Promise<Position>
  /** Opens a replication connection that is ready for a command. */
  replication(signal: AbortSignal): Promise<Socket>
  /** Returns the donor's log of certification results, which covers every position that its server has applied. */
  readCertificationLog(): Promise<Buffer>
}

export interface DonorOptions {
  readonly database: string
  /** Returns the cluster's current secrets. */
  readonly secrets: () => ClusterSecrets
}

/**
 * Connects to a peer.
 * @returns undefined if it cannot be a donor now, because it is down, catching up or inconsistent
 */
export const connectDonor = async (peer: Peer, options: DonorOptions): Promise<Donor | undefined> => {
  const { database } = options
  const connection = { socketDir: peer.runtimeDir, database, name: 'copy', answerMsMax, onLost: () => undefined }
  const login = await withAgentPassword(options.secrets(), async (password) => ({
    password,
    client: await connectAsAgent({ ...connection, agentPassword: password }),
  })).catch(() => undefined)
  if (login === undefined) return undefined
  const { client, password } = login
  const query = queryOf(client)
  const donor: Donor = {
    node: peer.node,
    async isEligible() {
      return (await query(vouchedSql, [...vouchLock, agentRole])).length > 0
    },
    async load() {
      const [row] = await query(loadSql, [agentRole])
      return { copies: Number(row?.['copies']), clients: Number(row?.['clients']) }
    },
    async tryLock(name) {
      const sql = 'SELECT allwrite.raw_pg_try_advisory_lock($1, hashtext($2))::text AS locked'
      return (await query(sql, [vouchLock[1], name]))[0]?.['locked'] === 'true'
    },
    position: () => originPosition(query),
    async replication(signal) {
      using limit = timeLimit(signal, answerMsMax)
      const { socket } = await connectBackend({
        socketPath: serverSocketIn(peer.runtimeDir),
        user: agentRole,
        database,
        credentials: { kind: 'password', password },
        settings: [['replication', 'true']],
        signal: limit.signal,
      })
      socket.setTimeout(streamSilentMsMax, () => {
        socket.destroy(new AllwriteError('unavailable', `${nodeName(peer.node)} stopped sending data`))
      })
      return socket
    },
    readCertificationLog: () => readWhole(join(peer.nodeDir, certificationLogFile)),
    // A hung server does not complete the disconnect, so the wait is bounded.
    [Symbol.asyncDispose]: () => Promise.race([client.end(), delay(answerMsMax, undefined, { ref: false })]),
  }
  if (await donor.isEligible().catch(() => false)) return donor
  await donor[Symbol.asyncDispose]()
  return undefined
}

/**
 * Reads a file, or a socket that sends one as a u64 length followed by the bytes.
 * @throws AllwriteError unavailable if the data is incomplete
 */
const readWhole = async (path: string): Promise<Buffer> => {
  if (!(await stat(path)).isSocket()) return readFile(path)
  const socket = connect({ path })
  socket.setTimeout(streamSilentMsMax, () => socket.destroy())
  const parts: Buffer[] = []
  for await (const part of socket) parts.push(part)
  const bytes = Buffer.concat(parts)
  if (bytes.length >= 8 && bytes.readBigUInt64BE() === BigInt(bytes.length - 8)) return bytes.subarray(8)
  throw new AllwriteError('unavailable', "the donor's certification log is incomplete")
}
