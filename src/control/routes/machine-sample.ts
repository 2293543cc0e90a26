/**
 * Reads the state that metrics and the console take from this machine's files: backup progress, journal size, free
 * space and certificate expiry.
 *
 * @module
 */
import { X509Certificate } from 'node:crypto'
import { existsSync, readdirSync, readFileSync, statfsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { readBackupRanges, readBackupState, type BackupPoint } from '../../backup/backup-state.ts'
import type { MachineFiles } from '../../console/server/cluster.ts'
import { parseEtcdAddress } from '../../journal/etcd/address.ts'
import { effectiveCapBytes, retainBytesDefault } from '../../journal/file/retention.ts'
import { ownEtcd, pathsOf, type ClusterDir } from '../data-dir/cluster-dir.ts'
import { credentialFiles } from '../members/credentials.ts'
import type { MachineSample } from './metrics.ts'
import type { UpOptions } from '../config/options.ts'

type Directory = Pick<ClusterDir, 'dir' | 'file'>
type Options = Pick<UpOptions, 'tlsCert' | 'journalRetainBytes' | 'journalCapBytes'>

/** Never throws: an unreadable file must not fail a scrape. @param nowMs Unix time */
export function sampleMachine(cluster: Directory, options: Options, nowMs: number): MachineSample {
  const { backup, archived } = readBackupState(cluster.dir)
  const secondsSince = (ms: number): number => Math.max(nowMs - ms, 0) / 1000
  const { journal } = pathsOf(cluster.dir)
  return {
    backupAgeSeconds: backup && secondsSince(backup.ms),
    archiveLagSeconds: archived && secondsSince(archived.ms),
    archivePosition: archived?.position,
    journalBytes: attempt(() => directoryBytes(journal)),
    journalRetainBytes: retainBytesOf(options),
    journalCapBytes: capBytesOf(options),
    journalFreeBytes: attempt(() => diskOf(journal).freeBytes),
    certificates: certificatesOf(cluster, options),
  }
}

/** Like {@link sampleMachine}, for the console. */
export function readMachineFiles(cluster: Directory, options: Options): MachineFiles {
  const { dir, file } = cluster
  const paths = pathsOf(dir)
  const pointOf = ({ position, ms }: BackupPoint) => ({ position, time: ms })
  const ranges = readBackupRanges(dir)
  const disks = [paths.journal, ...file.members.map(paths.pgData)].flatMap((path) => attempt(() => diskOf(path)) ?? [])
  return {
    dir,
    backups: ranges.map(({ from }) => pointOf(from)),
    restorable: ranges.map(({ from, to }) => ({ from: pointOf(from), to: pointOf(to) })),
    archivedTime: readBackupState(dir).archived?.ms ?? null,
    disk: disks.toSorted((one, other) => one.freeBytes - other.freeBytes)[0] ?? null,
    journalBytes: attempt(() => directoryBytes(paths.journal)) ?? null,
    journalCapBytes: capBytesOf(options),
    certificates: certificatesOf(cluster, options).map(({ name, path, expirySeconds }) => ({
      name,
      path,
      expiry: expirySeconds * 1000,
    })),
  }
}

const retainBytesOf = (options: Options): number => options.journalRetainBytes ?? retainBytesDefault
const capBytesOf = (options: Options): number => effectiveCapBytes(options.journalCapBytes, options.journalRetainBytes)

function certificatesOf({ dir, file }: Directory, options: Options) {
  const { root } = pathsOf(dir)
  const link = file.machine === undefined ? undefined : credentialFiles(dir)
  const etcd = attempt(() =>
    file.journal && file.journal !== ownEtcd ? parseEtcdAddress(file.journal).tls : undefined,
  )
  const certificates = {
    server: options.tlsCert ?? undefined,
    client_ca: existsSync(root) ? root : undefined,
    machine: link?.cert,
    cluster_ca: link?.ca,
    etcd_client: etcd?.cert,
    etcd_ca: etcd?.ca,
  }
  // An unreadable certificate is reported as expired, so that it raises the alert.
  return Object.entries(certificates).flatMap(([name, path]) =>
    path === undefined ? [] : [{ name, path, expirySeconds: attempt(() => earliestExpiry(path)) ?? 0 }],
  )
}

const directoryBytes = (dir: string): number =>
  readdirSync(dir).reduce((sum, name) => sum + (statSync(join(dir, name), { throwIfNoEntry: false })?.size ?? 0), 0)

function diskOf(path: string): NonNullable<MachineFiles['disk']> {
  const { bavail, blocks, bsize } = statfsSync(path)
  return { path, freeBytes: bavail * bsize, totalBytes: blocks * bsize }
}

/** A PEM file can hold a chain. @returns Unix time in seconds; 0 if the file has no certificate */
function earliestExpiry(path: string): number {
  const blocks = readFileSync(path, 'utf8').match(/-----BEGIN CERTIFICATE-----[^]*?-----END CERTIFICATE-----/g)
  return blocks === null ? 0 : Math.min(...blocks.map((pem) => Date.parse(new X509Certificate(pem).validTo) / 1000))
}

function attempt<T>(read: () => T): T | undefined {
  try {
    return read()
  } catch {
    return undefined
  }
}
