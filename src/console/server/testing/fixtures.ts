/**
 * Snapshots and a cluster without processes, for the console's unit tests.
 *
 * @module
 */
import { defaultRules } from '../../../wire/hba/rules.ts'
import type {
  AgentCounters,
  Cluster,
  ClusterSnapshot,
  MachineFiles,
  MachineSnapshot,
  NodeSnapshot,
} from '../cluster.ts'

export const nodeOf = (
  number: number,
  info: Partial<NodeSnapshot['info']> = {},
  counters?: AgentCounters,
): NodeSnapshot => ({
  info: {
    id: `n${number}`,
    machine: 'm1',
    address: '',
    state: 'serving',
    draining: false,
    stopped: false,
    isWriter: false,
    writesOf: [],
    note: null,
    position: 0,
    lag: 0,
    lagBytes: 0,
    sessions: 0,
    ...info,
  },
  client: { node: number, host: '', port: 0 },
  server: { host: '', port: 0 },
  counters,
})

export const machineOf = (files: Partial<MachineFiles> = {}): MachineSnapshot => ({
  info: { id: 'm1', address: '', zone: null, state: 'up', release: '0.6.0', isLocal: true, etcd: null },
  files: {
    dir: '/d',
    backups: [],
    restorable: [],
    archivedTime: null,
    disk: null,
    journalBytes: 0,
    journalCapBytes: 100,
    certificates: [],
    ...files,
  },
  pools: undefined,
})

export const snapshotOf = (fields: Partial<ClusterSnapshot> = {}): ClusterSnapshot => ({
  state: 'up',
  paused: false,
  clusterVersion: { current: 6, newest: 6, held: false, waitingFor: [] },
  dir: '/d',
  endpoints: [],
  machines: [machineOf()],
  nodes: [],
  journal: { kind: 'etcd', position: 0, bytes: 0, leader: null, problem: null },
  quorumWarnings: [],
  earliestBacktrackPoint: undefined,
  ...fields,
})

export const clusterOf = (fields: Partial<Cluster> = {}): Cluster => ({
  snapshot: () => snapshotOf(),
  act: () => Promise.resolve(),
  journalEnd: () => Promise.resolve(0),
  rules: defaultRules,
  auditLog: () => undefined,
  agent: { user: 'allwrite', secrets: () => ({ agentSecret: 'secret' }) },
  owner: () => ({ user: 'postgres', password: '' }),
  database: 'postgres',
  backtrackWindowMs: undefined,
  demo: undefined,
  ...fields,
})
