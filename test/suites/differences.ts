/**
 * The known differences from PostgreSQL that third-party suites reveal, and why they remain. docs/sql-reference.md documents them
 * for users.
 *
 * @module
 */
import type { EndpointKind, KnownDifference } from './suite.ts'

const literals =
  'SET standard_conforming_strings = off is refused (0A000): the agent reads statements with the standard’s literals.'
const processId =
  'The process id that a client is given at login is the agent’s: it says which node and session a CancelRequest is for. The server’s ' +
  'own, which pg_terminate_backend() takes, is what SELECT pg_backend_pid() answers.'
const replication = 'A node’s server replicates: it has replication slots and connections, a bare server has none.'
const plpgsql =
  'PL/pgSQL is loaded in every session of a node, whose login trigger is in it; pg_settings shows its settings.'
const goesOn =
  'A backend that is terminated is replaced by the pool as a lost one (ADR 29): the session goes on, or is told 40001 where it can’t.'
const pooled: readonly EndpointKind[] = ['cluster', 'pinned']

export const differences: readonly KnownDifference[] = [
  { suite: 'pgx', test: 'TestConnSimpleProtocolRefusesNonStandardConformingStrings', reason: literals },
  { suite: 'pgx', test: 'TestFatalRxError', reason: processId },
  { suite: 'pgx', test: 'TestFatalTxError', reason: processId },
  { suite: 'pq', test: 'TestPing', reason: goesOn, at: pooled },
  { suite: 'pq', test: 'TestCopyRespLoopConnectionError', reason: goesOn, at: ['pinned'] },
  { suite: 'programs', test: 'exporter: pg_replication_slots_*', reason: replication },
  { suite: 'programs', test: 'exporter: pg_stat_replication_*', reason: replication },
  { suite: 'programs', test: 'exporter: pg_settings_plpgsql_*', reason: plpgsql },
]
