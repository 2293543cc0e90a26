/**
 * Mutation tests. Each mutant deliberately breaks one guarantee of the product and names the test that must detect it.
 * If a mutant survives, the test suite would also miss the same bug in real code.
 *
 * The deterministic simulation is the preferred detector, because it takes a second and uses the same seeds everywhere.
 * Mutants that need real servers (keys, schemas, sequences, session reads) use a workload on two nodes. Mutants in
 * lower layers, such as the journal's fsync, use that layer's test.
 *
 * @module
 */
import { suite } from '../chaos/suite.ts'
import type { Workload } from '../workloads/contract.ts'
import type { Patch } from './patched-build.ts'

/** One of the product's test files, run against the mutated copy. */
export interface CaughtByTest {
  readonly kind: 'test'
  /** The path relative to `dist/`. */
  readonly file: string
  /** Name of the one test that must fail. */
  readonly test: string
  /** The expected failure message, so that an unrelated error does not count. */
  readonly says: RegExp
}

/** A workload on a real cluster of two nodes. */
export interface CaughtByWorkload {
  readonly kind: 'workload'
  readonly workload: () => Workload
  /**
   * At least one of these anomalies must be found. `inconsistent` means that a node itself detected that its data is
   * wrong.
   */
  readonly anomalies: readonly string[]
}

export interface Mutant extends Patch {
  /** A description of the injected bug. */
  readonly name: string
  readonly caughtBy: CaughtByTest | CaughtByWorkload
}

const simulation = (says: RegExp): CaughtByTest => ({
  kind: 'test',
  file: 'node/order/testing/simulation/simulation.test.js',
  test: 'every schedule ends with identical nodes, correct outcomes for all clients and no lost updates',
  says,
})

const controlPlane = (says: RegExp): CaughtByTest => ({
  kind: 'test',
  file: 'control/simulator.test.js',
  test: 'under faults and concurrent operators, one cluster forms, keeps its commits and converges',
  says,
})

const model = (says: RegExp): CaughtByTest => ({
  kind: 'test',
  file: 'core/certifier.test.js',
  test: 'the certifier returns the same results as the naive model',
  says,
})

const poolTest = (file: string, test: string): CaughtByTest => ({
  kind: 'test',
  file: `proxy/pool/${file}.test.js`,
  test,
  says: /ERR_ASSERTION/,
})

const brokenModel = model(/Property failed/)

const unprovenCode: CaughtByTest = {
  kind: 'test',
  file: 'node/statement/context.pg.test.js',
  test: 'code is proven only if nothing that it can reach does more than access rows',
  says: /Expected values to be strictly deep-equal/,
}

const outdatedProof = (test: string): CaughtByTest => ({
  kind: 'test',
  file: 'test/full/proven-code.test.js',
  test,
  says: /ERR_ASSERTION/,
})

/** Few keys make conflicts frequent, so a run of a few seconds is enough. */
const fewKeys = { liveKeys: 4 }

export const mutants: readonly Mutant[] = [
  {
    name: 'the certifier finds no conflicts',
    file: 'core/certifier.js',
    original: 'const lost = firstConflict(known, record);',
    replacement: 'const lost = undefined;',
    caughtBy: simulation(/no update is lost/),
  },
  {
    name: 'a record is exempt from one that has lost its locks on the same node',
    file: 'node/order/submissions.js',
    original: 'orphans === 0 && orphanedAt <= record.early',
    replacement: 'true',
    caughtBy: simulation(/no update is lost/),
  },
  {
    name: 'records of replaced incarnations are certified',
    file: 'core/certifier.js',
    original: 'if (fence === undefined || fence.incarnation !== group.incarnation) {',
    replacement: 'if (fence === undefined) {',
    caughtBy: brokenModel,
  },
  {
    name: 'what was read before the window is certified',
    file: 'core/certifier.js',
    original: 'oldest < lowWaterMark',
    replacement: 'false',
    caughtBy: brokenModel,
  },
  {
    name: 'a long transaction is renewed although the history since its read position is gone',
    file: 'core/certifier.js',
    original: 'after >= horizon.from',
    replacement: 'true',
    caughtBy: {
      ...model(/deep-equal/),
      test: 'history beyond the window is retained only for open transactions and only up to the limit',
    },
  },
  {
    name: 'the early position is not looked at',
    file: 'core/key-index.js',
    original: 'isEarly ? early : read',
    replacement: 'read',
    caughtBy: brokenModel,
  },
  {
    name: 'transactions that notify are applied as one',
    file: 'node/order/executor.js',
    original: 'if (notifying && notified)',
    replacement: 'if (false)',
    caughtBy: {
      kind: 'test',
      file: 'node/order/executor.test.js',
      test: 'an apply transaction contains at most one record with notifications',
      says: /deep-equal/,
    },
  },
  {
    name: 'a paused COMMIT ignores the refusal of the agent',
    file: 'node/session/transaction/paused-commit.sql',
    original: "IF allwrite.ask_agent('commit ' || step) THEN",
    replacement: "IF allwrite.ask_agent('commit ' || step) IS NOT NULL THEN",
    caughtBy: {
      kind: 'test',
      file: 'node/session/procedures/services.pg.test.js',
      test: 'a procedure commits only after the agent has permitted it',
      says: /Missing expected rejection/,
    },
  },
  {
    name: 'a client that has vanished leaves the backend of its procedure behind',
    file: 'node/session/procedures/services.js',
    original: 'while ((await ask(endSql, [token])).length > 0)',
    replacement: 'while (false)',
    caughtBy: {
      kind: 'test',
      file: 'node/session/procedures/services.pg.test.js',
      test: 'the backend of a disconnected client is terminated before its procedure counts as ended',
      says: /its backend has ended/,
    },
  },
  {
    name: 'a database is given its records while another one has not committed those before',
    file: 'node/order/executor.js',
    original: 'await drain();\n        current = target;',
    replacement: 'current = target;',
    caughtBy: {
      kind: 'test',
      file: 'node/order/executor.test.js',
      test: 'only one database has batches in flight at a time, and a schema change reloads the catalog of its own database',
      says: /the first is not committed/,
    },
  },
  {
    name: 'keys of two databases are the same',
    file: 'node/capture/key-plan.js',
    original: 'hash64(bytes, 0, bytes.length, database, 0, out)',
    replacement: 'hash64(bytes, 0, bytes.length, 0, 0, out)',
    caughtBy: {
      kind: 'test',
      file: 'node/capture/keys-databases.test.js',
      test: 'equal names in two databases do not conflict, but role DDL does, and a drop conflicts with later writers',
      says: /ERR_ASSERTION/,
    },
  },
  {
    name: 'one node skips a writeset now and then',
    file: 'node/order/certification-loop.js',
    original: "if (result.kind === 'commit')",
    replacement: "if (options.node === 2 && entry.node !== 2 && at % 16 === 0)\n;\nelse if (result.kind === 'commit')",
    caughtBy: simulation(/n2 holds what the journal says/),
  },
  {
    name: 'writesets that are applied together are swapped',
    file: 'node/order/executor.js',
    original: 'records.push(record);\n            tracker.issue',
    replacement: 'records.unshift(record);\n            tracker.issue',
    caughtBy: simulation(/n\d holds what the journal says/),
  },
  {
    name: 'an own commit overtakes an earlier remote one',
    file: 'node/order/executor.js',
    original: 'const executeOwn = async (certified, own) => {\n        await drain();',
    replacement: 'const executeOwn = async (certified, own) => {',
    caughtBy: simulation(/n\d committed in journal order/),
  },
  {
    name: 'a heartbeat overtakes what is being applied',
    file: 'node/order/executor.js',
    original: 'if (current.publisher.outstanding > 0)',
    replacement: 'if (false)',
    caughtBy: simulation(/each batch moves the origin forward/),
  },
  {
    name: 'a commit is acknowledged when it is sent to the journal',
    file: 'node/order/group-builder.js',
    original: 'pending.appended = true;',
    replacement:
      "{ pending.appended = true; pending.outcome.resolve({ kind: 'committed', position: 0, local: true }); }",
    caughtBy: simulation(/was told committed/),
  },
  {
    name: 'a transaction that lost is told committed',
    file: 'node/order/certification-loop.js',
    original: "pending.outcome.resolve({ kind: 'aborted', conflict: toConflict(pending, result) });",
    replacement: "pending.outcome.resolve({ kind: 'committed', position: 0, local: true });",
    caughtBy: simulation(/was told committed/),
  },
  {
    name: 'a certified record whose local transaction is gone is not applied',
    file: 'node/order/executor.js',
    original: 'if (lost.length > 0) {',
    replacement: 'if (false) {',
    caughtBy: simulation(/no update is lost|holds what the journal says|was told/),
  },
  {
    name: 'after a restart own records are taken for committed unasked',
    file: 'node/order/executor.js',
    original: 'if (!(await options.committedBefore(record)))',
    replacement: 'if (false)',
    caughtBy: simulation(/n\d holds what the journal says|no update is lost/),
  },
  {
    name: 'after a restart own records are applied a second time',
    file: 'node/order/executor.js',
    original: 'if (!(await options.committedBefore(record)))',
    replacement: 'if (true)',
    caughtBy: simulation(/n\d has applied nothing twice|n\d committed in journal order|the origin moves forward/),
  },
  {
    name: 'a transaction that has lost its locks goes into a group with their next holder',
    file: 'node/order/submissions.js',
    original: 'if (options.groups.withdraw(pending))\n                    pending.outcome.resolve(vanished);',
    replacement: 'if (false);',
    caughtBy: simulation(/no update is lost/),
  },
  {
    name: 'verdicts are forgotten at a restart',
    file: 'node/recovery/certification-log.js',
    original: 'append(encode(at, 0, index));',
    replacement: ';',
    caughtBy: {
      kind: 'test',
      file: 'node/order/certification-loop.test.js',
      test: 'a restarted node gets the same results: aborted records stay aborted and add no keys',
      says: /deep-equal/,
    },
  },
  {
    name: 'the journal acknowledges before its fsync',
    file: 'journal/file/store.js',
    original: 'const startMs = this.#nowMs();',
    replacement:
      'const startMs = this.#nowMs();\nfor (const { request, position } of group.answers) request.done({ ok: true, position });',
    caughtBy: {
      kind: 'test',
      file: 'journal/file/store.test.js',
      test: 'after a failed sync, the store acknowledges nothing and rejects all further appends',
      says: /Missing expected rejection/,
    },
  },
  {
    name: 'the journal takes damaged records for whole ones',
    file: 'journal/file/record.js',
    original: 'return bytes.readUInt32BE(at) === crc32c(bytes, at + 4, end, salt);',
    replacement: 'return true;',
    caughtBy: {
      kind: 'test',
      file: 'journal/file/recover.test.js',
      test: 'a changed byte anywhere before the last record fails recovery with an error that names the position',
      says: /Missing expected rejection|ERR_ASSERTION/,
    },
  },
  {
    name: 'a node that was paused reads on without catching up',
    file: 'node/api/pause-watch.js',
    original: 'pauses += 1;',
    replacement: '',
    caughtBy: {
      kind: 'test',
      file: 'node/api/pause-watch.test.js',
      test: 'a pause is detected on the first check after it, and ends when the node has caught up',
      says: /Expected values to be strictly (?:deep-)?equal/,
    },
  },
  {
    name: 'a session thread rolls back a transaction whose submission is on its way',
    file: 'node/clients/thread/session-api.js',
    original: 'submissions !== this.#submissions',
    replacement: 'false',
    caughtBy: {
      kind: 'test',
      file: 'node/clients/remote-participant.test.js',
      test: 'an abort that crosses a submission withdraws it before the transaction is rolled back',
      says: /Expected values to be strictly (?:deep-)?equal/,
    },
  },
  {
    name: 'the main thread trusts a schema check of an earlier epoch',
    file: 'node/clients/remote-participant.js',
    original: 'stableIn === nodeApi.schemaEpoch()',
    replacement: 'stableIn !== undefined',
    caughtBy: {
      kind: 'test',
      file: 'node/clients/remote-participant.test.js',
      test: 'a schema change that overtakes a submission makes the session check the schema again',
      says: /Expected values to be strictly (?:deep-)?equal/,
    },
  },
  {
    name: 'a released reservation keeps the writers waiting',
    file: 'node/reservations/table-reservation.js',
    original: 'request.release();',
    replacement: '',
    caughtBy: {
      kind: 'test',
      file: 'node/reservations/table-reservation.test.js',
      test: 'each table is requested once, and again for DDL, until the release',
      says: /Expected values to be strictly deep-equal/,
    },
  },
  {
    name: 'a proof ignores the functions that a function calls',
    file: 'node/statement/code/effects.js',
    original: 'all.calls.add(called);',
    replacement: ';',
    caughtBy: unprovenCode,
  },
  {
    name: 'a proof accepts writes to the agent’s tables',
    file: 'node/statement/code/effects.js',
    original: 'ownSchemas.has(schema)',
    replacement: 'false',
    caughtBy: unprovenCode,
  },
  {
    name: 'a proof considers only one function of a name',
    file: 'node/statement/code/effects.js',
    original: 'of bearers ?? []',
    replacement: 'of bearers?.slice(0, 1) ?? []',
    caughtBy: unprovenCode,
  },
  {
    name: 'a proof ignores the triggers and defaults of a written table',
    file: 'node/statement/code/effects.js',
    original: 'of table.functions',
    replacement: 'of []',
    caughtBy: unprovenCode,
  },
  {
    name: 'a proof ignores the row locks of a function',
    file: 'node/statement/code/effects.js',
    original: 'all.mayLock ||= more.mayLock;',
    replacement: '',
    caughtBy: outdatedProof('rows that proven code locks without writing them are certified'),
  },
  {
    name: 'a proof survives a schema change during its transaction',
    file: 'node/session/core/proven-code.js',
    original: 'this.#core.work.provenCode && this.isOutdated',
    replacement: 'false',
    caughtBy: outdatedProof('a function that is replaced while its caller runs gets all checks'),
  },
  {
    name: 'a proof is used although opaque code may have created a temporary object',
    file: 'node/session/core/proven-code.js',
    original: 'if (this.mayBeShadowed)',
    replacement: 'if (false)',
    caughtBy: outdatedProof('a temporary view that shadows a function’s table voids the proof'),
  },
  {
    name: 'a proof omits the sequences of a function',
    file: 'node/statement/code/effects.js',
    original: 'all.sequences.add(sequence);',
    replacement: ';',
    caughtBy: {
      ...outdatedProof('the values of a trigger’s sequence follow the session to another connection'),
      says: /is not yet defined in this session/,
    },
  },
  {
    name: 'a secondary unique index gives no key',
    file: 'node/capture/keys.js',
    original: 'indexKey(sink, index, change.new, LockMode.update);',
    replacement: 'if (index.primary) indexKey(sink, index, change.new, LockMode.update);',
    caughtBy: { kind: 'workload', workload: suite.unique, anomalies: ['two winners', 'twice', 'inconsistent'] },
  },
  {
    name: 'a foreign key gives no key',
    file: 'node/capture/keys.js',
    original: 'parentKey(sink, index, change.new);',
    replacement: ';',
    caughtBy: { kind: 'workload', workload: suite['foreign-key'], anomalies: ['two winners', 'orphan'] },
  },
  {
    name: 'a large bulk load has no key for its unique indexes',
    file: 'node/capture/keys.js',
    original: 'this.#sink.table(table, LockMode.update | (deferrable ? KeyFlag.early : 0));',
    replacement: ';',
    caughtBy: {
      kind: 'test',
      file: 'node/capture/keys.test.js',
      test: 'a bulk load whose rows are not read conflicts with every writer that one of them could conflict with',
      says: /ERR_ASSERTION/,
    },
  },
  {
    name: 'all nodes draw from one share of a new sequence',
    file: 'node/features/sequences/ranges.sql',
    // Start at the sequence's minimum. The origin node's share is large, and a short load does not exhaust it.
    original: 'declared.next - (declared.shares - index)::numeric * declared.block * declared.increment',
    replacement: 'declared.user_min',
    caughtBy: { kind: 'workload', workload: suite.sequences, anomalies: ['twice'] },
  },
  {
    name: 'a SERIALIZABLE transaction counts as having read when it commits',
    file: 'node/session/transaction/commit.js',
    original: 'early: this.#early(work),',
    replacement: 'early: this.#late,',
    caughtBy: { kind: 'workload', workload: () => suite.serializable(fewKeys), anomalies: ['G2-item'] },
  },
  {
    name: "reads at 'cluster' do not wait until their node has caught up",
    file: 'node/api/node-api.js',
    original: 'order.whenApplied(await readTail(signal), signal)',
    replacement: 'void (await readTail(signal))',
    caughtBy: {
      kind: 'workload',
      workload: () => suite['cluster-reads'](fewKeys),
      anomalies: ['G-single-realtime'],
    },
  },
  {
    name: 'rows do not conflict with schema changes',
    file: 'node/capture/keys.js',
    original: 'hash: this.#own.schema,',
    replacement:
      "hash: this.#schemaChange ? this.#own.schema : nameHash(firstDatabase, 'schema', { schema: '', name: 'none' }),",
    caughtBy: {
      kind: 'test',
      file: 'node/capture/keys.test.js',
      test: 'DDL aborts every concurrent later record, even if that record’s node applied the DDL in the meantime',
      says: /ERR_ASSERTION/,
    },
  },
  {
    name: 'the pool replays a transaction that has committed',
    file: 'proxy/pool/replay/failover.js',
    original: 'count <= countedBefore',
    replacement: 'count >= 0',
    caughtBy: poolTest(
      'replay/abandon',
      'if a node commits and never responds, the client is told that the write has committed',
    ),
  },
  {
    name: 'the pool acknowledges a transaction that has not committed',
    file: 'proxy/pool/replay/failover.js',
    original: 'count <= countedBefore',
    replacement: 'count < 0',
    caughtBy: poolTest(
      'pool',
      'an interrupted COMMIT whose replay differs fails with 40001 and leaves no open transaction',
    ),
  },
  {
    name: 'a replay continues although its results differ',
    file: 'proxy/pool/replay/failover.js',
    original: '!comparison.equal &&',
    replacement: 'false &&',
    caughtBy: poolTest(
      'pool',
      'a transaction whose replay differs on another node fails with 40001 and can be rolled back',
    ),
  },
  {
    name: 'a replay repeats a cancelled statement',
    file: 'proxy/pool/session/session.js',
    original: "recording.forbid('cancel')",
    replacement: 'void 0',
    caughtBy: poolTest(
      'replay/several-transactions',
      'a transaction with a cancelled statement is not replayed, and its lost savepoint repeats the error',
    ),
  },
  {
    name: 'a session continues without its advisory lock',
    file: 'proxy/pool/move/resume.js',
    original: 'connections.length > 0',
    replacement: 'false',
    caughtBy: poolTest(
      'replay/several-transactions',
      'a transaction that has acquired a session-level advisory lock fails, and its session keeps the lock',
    ),
  },
  {
    name: 'a session gets the settings of the previous one',
    file: 'proxy/pool/state/state.js',
    original: "name !== 'role' && !wants.has(name)",
    replacement: 'false',
    caughtBy: poolTest('pool', 'settings follow their session and do not leak to other sessions'),
  },
  {
    name: 'a session gets the sequence values of the previous one',
    file: 'proxy/pool/state/restore-state.js',
    original: "['DISCARD SEQUENCES']",
    replacement: '[]',
    caughtBy: poolTest('pool', 'a session’s sequence values are discarded before another session uses the connection'),
  },
  {
    name: 'a session runs another session’s statement of the same name',
    file: 'proxy/pool/statements/statements.js',
    original: 'wanted.body.equals(copy.body)',
    replacement: 'true',
    caughtBy: poolTest(
      'statements/statements',
      'the next session of a backend keeps only the copies that equal its own statements',
    ),
  },
  {
    name: 'an announced response repeats rows that the client has',
    file: 'proxy/pool/connections/server-connection.js',
    original: 'last.received === this.exchange.received',
    replacement: 'true',
    caughtBy: poolTest(
      'replay/abandon',
      'if a node hangs in the middle of an announced response, no row is sent twice',
    ),
  },
  {
    name: "planned actions ignore each other's lease",
    file: 'control/disruption/lease.js',
    original: 'rival === undefined',
    replacement: 'true',
    caughtBy: controlPlane(/the last (?:serving node|copy) is gone/),
  },
  {
    name: 'a machine gets its vote before its data',
    file: 'etcd/membership-plan.js',
    original: '!lacksData ||',
    replacement: 'true ||',
    caughtBy: controlPlane(/is replaced: the last copy is gone/),
  },
  {
    name: 'a machine ignores a later generation',
    file: 'control/members/survey.js',
    original: "relationOf(theirs, lineage) === 'later'",
    replacement: 'false',
    caughtBy: controlPlane(/commits beside a later generation/),
  },
  {
    name: 'empty machines create a cluster over its backups',
    file: 'control/peers/generation.js',
    original: 'owner === undefined ||',
    replacement: 'true ||',
    caughtBy: controlPlane(/although the first has backups/),
  },
  {
    name: 'a machine creates a cluster while a peer is away',
    file: 'control/peers/decision.js',
    original: 'obstacles.length > 0',
    replacement: 'false',
    caughtBy: controlPlane(/creates a second cluster/),
  },
]
