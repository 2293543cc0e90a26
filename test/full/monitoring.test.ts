/** A real Prometheus scrapes a cluster. Every dashboard panel has data, and the alert for a dead node fires. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { Client } from 'pg'
import { withClient } from '#testing/client.ts'
import { needsCluster, startCluster } from '#testing/cluster.ts'
import type { Cluster } from '#testing/cluster.ts'
import { fieldsOf } from '#testing/errors.ts'
import { freePorts } from '#testing/ports.ts'
import { missing } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

const monitoring = new URL('../../../monitoring/', import.meta.url)
const read = (name: string): string => readFileSync(new URL(name, monitoring), 'utf8')

interface Dashboard {
  readonly panels: readonly { readonly title: string; readonly targets?: readonly { readonly expr: string }[] }[]
}

interface Prometheus extends AsyncDisposable {
  ask<T>(path: string): Promise<T>
}

const startPrometheus = async (...targets: readonly string[]): Promise<Prometheus> => {
  const folder = mkdtempSync(join(tmpdir(), 'allwrite-prometheus-'))
  const address = `127.0.0.1:${await freePorts(1)}`
  // Use the shipped rules, but shorten their `for` durations to one second.
  writeFileSync(join(folder, 'rules.yml'), read('prometheus-rules.yml').replaceAll(/for: \d+\w/g, 'for: 1s'))
  const config = {
    global: { scrape_interval: '1s', evaluation_interval: '1s' },
    rule_files: ['rules.yml'],
    scrape_configs: [
      {
        job_name: 'allwrite',
        static_configs: targets.map((target, index) => ({ targets: [target], labels: { instance: `m${index + 1}` } })),
      },
    ],
  }
  // JSON is valid YAML.
  writeFileSync(join(folder, 'prometheus.yml'), JSON.stringify(config))
  const words = ['--config.file=prometheus.yml', '--storage.tsdb.path=data', `--web.listen-address=${address}`]
  const child = spawn('prometheus', words, { cwd: folder, stdio: 'ignore' })
  return {
    async ask<T>(path: string) {
      const response = await fetch(`http://${address}/api/v1/${path}`)
      const answer = (await response.json()) as { readonly status: string; readonly error?: string; readonly data: T }
      assert.equal(answer.status, 'success', `${path}: ${answer.error}`)
      return answer.data
    },
    async [Symbol.asyncDispose]() {
      child.kill()
      if (child.exitCode === null) await once(child, 'exit')
      rmSync(folder, { recursive: true, force: true })
    },
  }
}

/** Causes a conflict: two transactions on different nodes update the same row, and one fails. */
const conflict = async (cluster: Cluster): Promise<void> => {
  const clients = [await cluster.connect(1), await cluster.connect(2)]
  for (const client of clients) await client.query('begin isolation level repeatable read')
  for (const client of clients) await client.query('update shared set value = value + 1')
  const ends = await Promise.allSettled(clients.map((client) => client.query('commit')))
  for (const end of ends) if (end.status === 'rejected') assert.equal(fieldsOf(end.reason).code, '40001')
  await Promise.all(clients.map((client) => client.end()))
}

test(
  'every panel of the dashboard shows data, and a node that is down raises its alert',
  { skip: needsCluster || missing('prometheus') },
  async () => {
    await using cluster = await startCluster({ nodes: 2 })
    await withClient(cluster.urlOf(1), (one) => one.query('create table shared as select 1 as id, 1 as value'))
    await cluster.command(['backup', '--to', join(cluster.dir, '..', 'backups')])
    const { http }: { readonly http: string } = JSON.parse(await cluster.command(['status', '--json']))
    await using prometheus = await startPrometheus(new URL(http).host)

    // Without a client, there would be no pinned writer and no endpoint connection to report.
    const application = new Client({ connectionString: cluster.pinnedUrl })
    await application.connect()
    await application.query('begin')

    const { panels }: Dashboard = JSON.parse(read('grafana-dashboard.json'))
    const queries = panels.flatMap(({ title, targets = [] }) =>
      targets.map(({ expr }) => ({ title, query: expr.replaceAll('$instance', '.*') })),
    )
    assert(queries.length > 10)
    const isEmpty = async ({ query }: { readonly query: string }): Promise<boolean> => {
      const path = `query?query=${encodeURIComponent(query)}`
      return (await prometheus.ask<{ readonly result: readonly unknown[] }>(path)).result.length === 0
    }
    let empty = queries
    const failure = await until('every panel shows something', async () => {
      await conflict(cluster)
      const answers = await Promise.all(empty.map(isEmpty))
      empty = empty.filter((_, index) => answers[index])
      return empty.length === 0
    }).catch((error: Error) => error)
    await application.end()
    if (failure instanceof Error) assert.ifError(failure.cause)
    assert.deepEqual(empty, [])

    await cluster.command(['kill', 'n2'])
    await until('the alert fires', async () => {
      const { alerts } = await prometheus.ask<{
        readonly alerts: readonly { readonly state: string; readonly labels: Readonly<Record<string, string>> }[]
      }>('alerts')
      return alerts.some(
        ({ state, labels }) =>
          state === 'firing' && labels['alertname'] === 'AllwriteNodeDown' && labels['node'] === 'n2',
      )
    })
  },
)

/** Every machine reports all nodes of the cluster, but only its own proxy. */
const metricsOfMachine = (more: string): string => `allwrite_journal_position 1
allwrite_node_ready{node="n1"} 1
allwrite_node_ready{node="n2"} 1
allwrite_node_ready{node="n3"} 0
allwrite_transactions_committed_total{node="n1",database="app"} ${Date.now() / 100}
allwrite_proxy_clients{endpoint="cluster"} 5
${more}`

test(
  'the dashboard counts each node once if three machines are scraped, and the operational alerts fire',
  { skip: missing('prometheus') },
  async (t) => {
    const gauges = (values: readonly number[]): string =>
      [
        'backup_age_seconds',
        'archive_lag_seconds',
        'journal_size_bytes',
        'journal_disk_free_bytes',
        'votes_available',
        'certificate_expiry_timestamp_seconds',
      ]
        .map((name, index) => `allwrite_${name} ${values[index]}\n`)
        .join('') + 'allwrite_journal_retain_bytes 4\nallwrite_journal_cap_bytes 16\nallwrite_votes_expected 3\n'
    let more = gauges([3600, 2, 4, 1e11, 3, Date.now() / 1000 + 30 * 86_400])
    const server = createServer((_, response) =>
      response.setHeader('content-type', 'text/plain; version=0.0.4').end(metricsOfMachine(more)),
    )
    const port = await freePorts(1)
    await once(server.listen(port, '127.0.0.1'), 'listening')
    t.after(() => server.close().closeAllConnections())
    const target = `127.0.0.1:${port}`
    await using prometheus = await startPrometheus(target, target, target)

    const valueOf = async (query: string): Promise<number> => {
      const path = `query?query=${encodeURIComponent(query.replaceAll('$instance', '.*').replaceAll('[1m]', '[5s]'))}`
      const { result } = await prometheus.ask<{ readonly result: readonly { readonly value: [number, string] }[] }>(
        path,
      )
      return Number(result[0]?.value[1])
    }
    await until(
      'each machine was scraped for longer than the window of the rate',
      async () => (await valueOf('count(count_over_time(allwrite_journal_position[1h]) > 7)')) === 3,
    )
    const { panels }: Dashboard = JSON.parse(read('grafana-dashboard.json'))
    const [ready, all, commits = 0, clients] = await Promise.all(
      panels.slice(0, 3).flatMap(({ targets = [] }) => targets.map(({ expr }) => valueOf(expr))),
    )
    assert.deepEqual([ready, all, clients], [2, 3, 15])
    assert(commits > 0 && commits < 20, `${commits} commits a second, of 10`)

    const alertNames = async (): Promise<readonly string[]> => {
      const { alerts } = await prometheus.ask<{
        readonly alerts: readonly { readonly labels: { readonly alertname: string } }[]
      }>('alerts')
      return alerts.map(({ labels }) => labels.alertname).filter((name) => name !== 'AllwriteUnreachable')
    }
    const untilAlerts = (...names: string[]) =>
      until(names.join(), async () => {
        const active = await alertNames()
        return names.every((name) => active.includes(`Allwrite${name}`))
      })
    assert.deepEqual(await alertNames(), [])
    more = gauges([3 * 86_400, 600, 15, 1e6, 0, Date.now() / 1000 + 86_400])
    more += 'allwrite_backup_active 0\nallwrite_backup_failure{reason="no bucket"} 1\n'
    more += 'allwrite_copies_complete 1\nallwrite_copies_expected 3\n'
    await untilAlerts(
      'BackupFailing',
      'CopyMissing',
      'LastCopy',
      'BackupNotRunning',
      'BackupOld',
      'ArchiveLagging',
      'JournalNearCap',
      'JournalDiskLow',
      'VoteLost',
      'NoQuorum',
      'CertificateExpiring',
    )
    more = ''
    await untilAlerts('NoBackup')
  },
)
