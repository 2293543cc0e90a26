/**
 * Starts a MariaDB Galera cluster on loopback, in a temporary directory. It needs the Debian packages mariadb-server,
 * galera-4, rsync and lsof. As in the other systems that the benchmarks compare, a commit does not wait for fsync.
 */
import { spawn } from 'node:child_process'
import { chmodSync, closeSync, existsSync, mkdirSync, mkdtempSync, openSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { freePorts } from '../dist/testing/ports.js'
import { processesOf, signal } from '../dist/testing/processes.js'
import { missing, run } from '../dist/testing/tools.js'
import { until } from '../dist/testing/wait.js'

const provider = '/usr/lib/galera/libgalera_smm.so'
const host = '127.0.0.1'
/** The name of the database and of its user, and the user's password. */
const account = 'sb'
/** A node has one port each for clients, group communication, incremental state transfer and snapshot transfer. */
const portsPerNode = 4
const isRoot = process.getuid?.() === 0
/** MariaDB refuses to run as root. */
const asUser = isRoot ? ['--user=mysql'] : []

/** Returns the reason why Galera cannot run on this machine, or false if it can. */
export const galeraMissing = () =>
  ['mariadbd', 'mariadb', 'rsync', 'lsof'].map(missing).find(Boolean) ??
  (existsSync(provider) ? false : 'galera-4 is not installed')

const succeed = async (program, args, options) => {
  const { code, stdout, stderr } = await run(program, args, options)
  if (code !== 0) throw new Error(`${program}: exit ${code}\n${stdout}\n${stderr}`)
  return stdout
}

const query = ({ dir }, sql) => succeed('mariadb', ['--no-defaults', `--socket=${dir}/socket`, '-Ne', sql])

const settingsOf = ({ dir, port }, nodes) => ({
  datadir: `${dir}/data`,
  socket: `${dir}/socket`,
  port,
  bind_address: host,
  binlog_format: 'ROW',
  innodb_autoinc_lock_mode: 2,
  innodb_buffer_pool_size: '512M',
  innodb_doublewrite: 0,
  innodb_flush_log_at_trx_commit: 0,
  wsrep_on: 'ON',
  wsrep_provider: provider,
  wsrep_provider_options: `gmcast.listen_addr=tcp://${host}:${port + 1};ist.recv_addr=${host}:${port + 2};gcache.size=256M`,
  wsrep_cluster_address: `gcomm://${nodes.map((node) => `${host}:${node.port + 1}`).join()}`,
  wsrep_node_address: `${host}:${port + 1}`,
  wsrep_slave_threads: 2,
  wsrep_sst_method: 'rsync',
  wsrep_sst_receive_address: `${host}:${port + 3}`,
})

/** Starts a node and waits until it is synced. The first node bootstraps the cluster, and the others copy its data. */
const startNode = async (node, nodes) => {
  const isFirst = node === nodes[0]
  const data = join(node.dir, 'data')
  const env = { ...process.env, TMPDIR: node.dir }
  mkdirSync(data, { recursive: true })
  if (isRoot) await succeed('chown', ['-R', 'mysql:', node.dir])
  if (isFirst) await succeed('mariadb-install-db', ['--no-defaults', ...asUser, `--datadir=${data}`], { env })
  const settings = Object.entries(settingsOf(node, nodes)).map(([name, value]) => `--${name}=${value}`)
  const args = ['--no-defaults', ...asUser, ...settings, ...(isFirst ? ['--wsrep-new-cluster'] : [])]
  const logFile = join(node.dir, 'log')
  const log = openSync(logFile, 'a')
  const server = spawn('mariadbd', args, { cwd: node.dir, env, stdio: ['ignore', log, log] })
  closeSync(log)
  const hasExited = () => server.exitCode !== null || server.signalCode !== null
  const isSynced = async () => (await query(node, `show status like 'wsrep_local_state_comment'`)).includes('Synced')
  await until('the Galera node is synced', () => hasExited() || isSynced(), { msMax: 120_000, everyMs: 200 })
  if (hasExited()) throw new Error(`mariadbd exited:\n${readFileSync(logFile, 'utf8').slice(-4000)}`)
}

/** @returns {Promise<import('./systems.mjs').Started>} */
export const startGalera = async (nodeCount) => {
  const firstPort = await freePorts(nodeCount * portsPerNode)
  const root = mkdtempSync(join(tmpdir(), 'allwrite-galera-'))
  chmodSync(root, 0o755)
  const nodes = Array.from({ length: nodeCount }, (_, index) => ({
    dir: join(root, `n${index + 1}`),
    port: firstPort + index * portsPerNode,
  }))
  const processes = () => processesOf(root)
  // The data is discarded, so the servers need no clean shutdown.
  const stop = async () => {
    await until('all Galera processes have exited', () => {
      const left = processes()
      for (const { pid } of left) signal(pid, 'SIGKILL')
      return left.length === 0
    })
    rmSync(root, { recursive: true, force: true })
  }
  try {
    for (const node of nodes) await startNode(node, nodes)
    await query(
      nodes[0],
      `create database ${account}; grant all on ${account}.* to ${account}@'${host}' identified by '${account}'`,
    )
  } catch (error) {
    await stop()
    throw error
  }
  const target = { driver: 'mysql', host, user: account, password: account, database: account }
  const machines = nodes.map(({ dir }) => processesOf(dir).map(({ pid }) => pid))
  return { targets: nodes.map(({ port }) => ({ ...target, port: String(port) })), machines, processes, stop }
}
