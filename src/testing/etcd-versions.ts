/**
 * Helpers for tests of etcd versions: conda-forge's 3.4.16, and a slow disk that exposes its early responses (etcd#14370).
 *
 * @module
 */
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, readlinkSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { delaySystemCalls, needsStrace } from './slow-disk.ts'
import { missing } from './tools.ts'

export { findEtcd } from '../etcd/index.ts'
export { EtcdLog } from '../journal/etcd/log.ts'
export { Message } from '../journal/etcd/protobuf.ts'

/** For node:test's `skip`. */
export const needsOldEtcd: string | false = missing('micromamba') || needsStrace

/** Installs etcd 3.4.16 in a temporary directory. */
export const installOldEtcd = (): { readonly bin: string } & Disposable => {
  const root = mkdtempSync(join(tmpdir(), 'allwrite-old-etcd-'))
  const prefix = join(root, 'programs')
  execFileSync('micromamba', ['create', '-qy', '-p', prefix, '--override-channels', '-c', 'conda-forge', 'etcd=3.4.16'])
  return { bin: join(prefix, 'bin', 'etcd'), [Symbol.dispose]: () => rmSync(root, { recursive: true }) }
}

/** Delays each write of this etcd process to the files that match `pattern` by `ms`, as {@link delaySystemCalls} does. */
export const delayDiskWrites = async (pid: number, pattern: RegExp, ms: number): Promise<() => void> => {
  const files = readdirSync(`/proc/${pid}/fd`).flatMap((fd) => {
    try {
      return [readlinkSync(`/proc/${pid}/fd/${fd}`)]
    } catch {
      // A connection has closed since the listing.
      return []
    }
  })
  const paths = files.filter((path) => pattern.test(path))
  return delaySystemCalls(pid, ['write', 'pwrite64'], ms, paths)
}
