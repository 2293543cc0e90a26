import { deepEqual, ok } from 'node:assert/strict'
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { writeBackupState } from '../../backup/backup-state.ts'
import { makeAuthority } from '../../trust/certificates.ts'
import { sampleMachine } from './machine-sample.ts'
import { issueMachineCertificate } from '../members/credentials.ts'
import {
  backupMetrics,
  clusterMetrics,
  machineMetrics,
  nodeMetrics,
  proxyMetrics,
  quorumMetrics,
  regionMetrics,
  slotMetrics,
  verificationMetrics,
} from './metrics.ts'
import type { MachineStatus } from '../model/status.ts'

test('the dashboard and the alert rules name only metrics that exist', () => {
  const told = [
    clusterMetrics({ journalPosition: 0, paused: false, pinned: { epoch: 0, node: 0 } }),
    machineMetrics({ certificates: [] }),
    backupMetrics(undefined),
    quorumMetrics([]),
    regionMetrics([]),
    slotMetrics([]),
    verificationMetrics(undefined),
    nodeMetrics([]),
    proxyMetrics({ endpoints: [], pinnedMoves: 0, pin: { epoch: 0, node: 0 } }),
  ].join('')
  const types = [...told.matchAll(/^# TYPE (\w+) (\w+)/gm)]
  const known = new Set(types.map(([, name, type]) => (type === 'histogram' ? `${name}_bucket` : name)))
  for (const file of ['grafana-dashboard.json', 'prometheus-rules.yml']) {
    const text = readFileSync(new URL(`../../../monitoring/${file}`, import.meta.url), 'utf8')
    const named = [...text.matchAll(/\ballwrite_\w+/g)].map(([name]) => name)
    ok(named.length > 5, file)
    deepEqual(
      named.filter((name) => !known.has(name)),
      [],
      file,
    )
  }
})

const valueOf = (text: string, series: string): number | undefined => {
  const line = text.split('\n').find((one) => one.startsWith(`allwrite_${series} `))
  return line === undefined ? undefined : Number(line.split(' ')[1])
}

test('metrics report backup age, archive lag, journal size and certificate expiry', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-test-'))
  t.after(() => rmSync(dir, { recursive: true }))
  const file = { version: 4 as const, members: [1], nextNode: 2, basePort: 1000, fsync: true, machine: 1 }
  const options = { tlsCert: join(dir, 'missing.pem'), journalRetainBytes: 100, journalCapBytes: 200 }
  const scrape = (...series: string[]) => {
    const text = machineMetrics(sampleMachine({ dir, file }, options, 100_000))
    return series.map((one) => valueOf(text, one))
  }
  const series = ['backup_age_seconds', 'archive_lag_seconds', 'journal_size_bytes', 'journal_cap_bytes']
  deepEqual(scrape(...series), [undefined, undefined, undefined, 200])

  writeBackupState(dir, 'backup', { position: 1, ms: 40_000 })
  writeBackupState(dir, 'archived', { position: 2, ms: 98_000 })
  mkdirSync(join(dir, 'journal'))
  for (const name of ['a', 'b']) writeFileSync(join(dir, 'journal', name), 'x'.repeat(70))
  deepEqual(scrape(...series), [60, 2, 140, 200])

  await issueMachineCertificate(dir, 1, '127.0.0.1', await makeAuthority('test'))
  const [server, ...own] = scrape(
    ...['server', 'machine', 'cluster_ca'].map((name) => `certificate_expiry_timestamp_seconds{certificate="${name}"}`),
  )
  const yearsLeft = own.map((seconds = 0) => Math.round((seconds - Date.now() / 1000) / (365 * 86_400)))
  deepEqual([server, ...yearsLeft], [0, 10, 20])
})

test('a voting member counts as unavailable if it is down, was dropped, or has no quorum', () => {
  const votesOf = (...machines: readonly Partial<MachineStatus>[]) => {
    const text = quorumMetrics(machines.map((more, index) => ({ id: `m${index}`, address: '', state: 'up', ...more })))
    return [valueOf(text, 'votes_available'), valueOf(text, 'votes_expected')]
  }
  const [voter, other] = [
    { vote: true, etcd: 'up' },
    { vote: false, etcd: 'up' },
  ] as const
  deepEqual(votesOf(voter, other), [1, 1])
  deepEqual(votesOf(voter, voter, voter, other), [3, 3])
  deepEqual(votesOf(voter, voter, { vote: true, etcd: 'down' }), [2, 3])
  deepEqual(votesOf(voter, other, other), [1, 3])
  deepEqual(votesOf({ etcd: 'down' }, { etcd: 'down' }, { etcd: 'down' }), [0, 3])
  deepEqual(votesOf({}, {}, {}), [undefined, undefined])
  deepEqual(votesOf({ ...voter, region: 'us' }, { region: 'eu' }, { region: 'eu' }), [1, 1])
})

test('region metrics are in seconds, and omit what is unknown', () => {
  const region = { epoch: 2, position: 7, receivedBytes: 0, rpoBlocked: false }
  const text = regionMetrics([
    { ...region, name: 'us', role: 'primary', lagMs: 0, contactAgeMs: 0, rpoBlocked: true },
    { ...region, name: 'eu', role: 'secondary', lagMs: 1_500, contactAgeMs: null },
  ])
  const of = (name: string) => ['us', 'eu'].map((one) => valueOf(text, `region_${name}{region="${one}"}`))
  deepEqual(
    [of('primary'), of('lag_seconds'), of('contact_age_seconds')],
    [
      [1, 0],
      [0, 1.5],
      [0, undefined],
    ],
  )
  deepEqual([valueOf(text, 'rpo_blocked'), valueOf(regionMetrics([]), 'rpo_blocked')], [1, undefined])
})
