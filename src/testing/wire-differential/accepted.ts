/**
 * The only accepted differences. Each is an error that the manual documents, so a wrong result or a hang is never accepted.
 * After such an error, the rest of the script must equal a run in which PostgreSQL fails at the same place (outcomes.ts).
 *
 * @module
 */
import type { FaultKind, Profile } from './profiles.ts'

export interface Circumstances {
  readonly profile: Profile
  /** The fault, if it has started. */
  readonly fault: FaultKind | undefined
  /** The statement that failed. It is empty at a Sync. */
  readonly sql: string
  /** The statements that the connection has sent, one on each line. */
  readonly history: string
  /** True if the session has received several tags of COMMIT or ROLLBACK since it was last idle. */
  readonly isChained?: boolean
}

export interface AcceptedDifference {
  readonly name: string
  /** A page in docs, a heading on that page, and the text under it that states the difference. */
  readonly manual: readonly [page: string, heading: string, text: string]
  readonly error: RegExp
  readonly applies: (circumstances: Circumstances, event: string) => boolean
}

const movableState = /advisory_(un)?lock|pg_backend_pid|^listen|^prepare/m
const immovableState = /^create temp|with hold|^set (local )?role/m
/** Functions, triggers, DDL and COPY. */
const mayChangeState = /@\.\w+\(|set_config|@\.(audited|booked)|^(do|copy|create|alter|drop|truncate) /m
/** The other utility commands, and views. They count only if their transaction has committed. */
const mayCommitState =
  /\btv\b|^(set|reset|discard|listen|unlisten|prepare|deallocate|execute|fetch|move|close|analyze|vacuum) /m

/** Matches a history from the first statement that may raise the isolation level. A history shows no parameters. */
export const sinceFixedSnapshot = /(repeatable read|serializable|set_config\(\$1)[^]*/

/** A planned move ends a chain of transactions as a failover does (docs/connect.md). */
const failsOver = ({ fault, isChained }: Circumstances): boolean =>
  fault === 'kill' || (fault !== undefined && isChained === true)

/** A READ ONLY transaction on another node is replayed if it needs the write node (docs/connect.md). */
const leavesReader = ({ profile, history }: Circumstances, event: string): boolean =>
  profile.setting === 'allwrite.reads=balanced' &&
  /^(begin|start transaction).* read only/m.test(history) &&
  (event.includes('the earlier ones returned different results there') ||
    (event.includes('began on another node, and the pool cannot replay it') &&
      /read only[^]*^(commit|end)/m.test(history)))

const mayHaveMoved = ({ fault, profile }: Circumstances): boolean =>
  fault !== undefined || profile.setting === 'allwrite.routing=balanced'

export const acceptedDifferences: readonly AcceptedDifference[] = [
  {
    name: 'NOTIFY in a read-only transaction',
    manual: ['sql-reference.md', 'NOTIFY and LISTEN', 'it fails in a READ ONLY transaction (25006)'],
    error: /^E 25006 # cannot execute NOTIFY/,
    applies: ({ sql, history }) => /notify|^execute|^fetch/.test(sql) && /read.only/.test(history),
  },
  {
    name: 'a transaction becomes read-only after a write',
    manual: ['sql-reference.md', 'Unsupported features', 'Becoming READ ONLY after'],
    error: /^E 0A000 # cannot commit .* became read-only after it wrote/,
    applies: ({ history }) => /^(begin|start transaction|set transaction) read only/m.test(history),
  },
  {
    name: 'a read-only transaction runs ANALYZE and holds a cursor',
    manual: ['sql-reference.md', 'Unsupported features', 'is READ ONLY and runs ANALYZE'],
    error: /^E 0A000 # cannot commit a WITH HOLD cursor/,
    applies: ({ history }) => /^analyze /m.test(history) && /read.only/.test(history),
  },
  {
    name: 'DDL runs with a snapshot that is older than related DDL',
    manual: [
      'sql-reference.md',
      'Serialization failures on one node',
      'Above READ COMMITTED, DDL also conflicts with related DDL',
    ],
    error: /^E 40001 # .* DETAIL: The schema was changed/,
    applies: ({ history }) => /^(create|alter|drop) /m.test(sinceFixedSnapshot.exec(history)?.[0] ?? ''),
  },
  {
    name: 'a transaction changes session state while its node lags behind the DDL of another lane',
    manual: ['multi-node.md', 'Concurrent DDL', "A transaction that changes its session's state"],
    error: /^E 40001 # .* DETAIL: The schema was changed/,
    applies: ({ profile, history }) =>
      profile.lags === true && [mayChangeState, mayCommitState, movableState].some((state) => state.test(history)),
  },
  {
    name: 'setval() on another node aborts a transaction that has used the sequence',
    manual: [
      'sql-reference.md',
      'Sequences, serial and identity columns',
      'can abort transactions that have used the sequence there',
    ],
    error: /^E 40001 # .* DETAIL: Table "\w+\.counter" was changed by another node/,
    applies: (now) =>
      (now.profile.target === 'all nodes' || mayHaveMoved(now)) && /val(ue)?\('@\.counter'/.test(now.history),
  },
  {
    name: 'a transaction outlasts a planned move, and conflicts with the new write node',
    manual: [
      'connect.md',
      'Move the write node',
      'A transaction that is still open then finishes on the previous node',
    ],
    error: /^E 40001 #/,
    // Between nodes, the reads of a SERIALIZABLE transaction conflict with any write to their tables.
    applies: ({ fault, history }, event) =>
      (fault === 'move' || fault === 'drain') &&
      (event.includes(' on another node DETAIL: The schema was changed') ||
        (history.includes('serializable') && event.includes('was replayed, and its statements returned different'))),
  },
  {
    name: 'a transaction with row or table locks outlasts a planned move',
    manual: ['connect.md', 'Move the write node', 'it is aborted first (40001)'],
    error: /^E 40001 # could not keep the locks/,
    applies: ({ fault }) => fault === 'move' || fault === 'drain',
  },
  {
    name: 'a non-ASCII statement must be sent again after a change of the encoding',
    manual: [
      'connect.md',
      'Differences from a dedicated connection',
      '`client_encoding` has changed since it was prepared, its use fails with 0A000',
    ],
    error: /^E 0A000 # .*prepare.*client_encoding/,
    applies: ({ profile, history, sql }) =>
      (!profile.target.includes('node') || /[éè]/.test(sql)) && /^set (client_encoding|names)/m.test(history),
  },
  {
    name: 'an optimistic lock has the xmin of another node',
    manual: ['sql-reference.md', 'xmin and ctid', 'an `xmin` matches no version of its row'],
    error: /^E 22012 #/,
    applies: (now) => mayHaveMoved(now) && /and xmin = |^execute /.test(now.sql) && now.history.includes('xmin:'),
  },
  {
    name: 'a statement has the ctid of another node',
    manual: ['sql-reference.md', 'xmin and ctid', 'a `ctid` is rejected (55000)'],
    error: /^E 55000 # ctid .* was read on another node/,
    applies: mayHaveMoved,
  },
  {
    name: 'a transaction cannot be replayed',
    manual: ['sql.md', 'A failover can fail a transaction', 'could not be replayed with the same results'],
    error: /^E 40001 #/,
    applies: (now, event) => failsOver(now) || leavesReader(now, event),
  },
  {
    name: 'a failover loses the result of a commit',
    manual: ['sql.md', 'A failover can fail a transaction', 'The outcome or the result of a commit was lost'],
    error: /^E 08007/,
    applies: failsOver,
  },
  {
    name: 'the state of a session cannot leave its node',
    manual: [
      'connect.md',
      'Locks, listeners and PREPARE',
      'A session with other pinned state ends with `admin_shutdown`',
    ],
    error: /^E 57P01 FATAL(?!.*(?:pinned by: pg_backend_pid\(\)\.|its process ID))/,
    applies: (now, event) =>
      (failsOver(now) && event.endsWith('has committed.') && mayCommitState.test(now.history)) ||
      (now.fault !== undefined && immovableState.test(now.history)) ||
      (failsOver(now) && (now.isChained === true || mayChangeState.test(now.history))),
  },
]

export const acceptedAs = (event: string, circumstances: Circumstances): AcceptedDifference | undefined =>
  acceptedDifferences.find(({ error, applies }) => error.test(event) && applies(circumstances, event))
