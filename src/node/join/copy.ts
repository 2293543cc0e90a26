/**
 * Replaces a node's data directory with a copy of a live peer's (ADR 11).
 *
 * The steps, and the effect of a crash after each:
 * 1. Ask the journal to retain the entries that the copy will need. A crash leaves nothing.
 * 2. Copy the donor's data to `pgdata.partial`. After a crash, the next attempt removes it. An old directory is
 *    untouched.
 * 3. Copy the donor's log of certification results to `verdicts.copy`, and write the copy marker. A crash has the same
 *    effect as in step 2.
 * 4. Rename the old directory, if any, to `pgdata.old`. If its data diverged, rename it to `pgdata.diverged` instead,
 *    replacing an earlier one. After a crash there is no data directory, so the next start copies again.
 * 5. Rename `verdicts.copy` to `verdicts`. A crash has the same effect as in step 4.
 * 6. Rename `pgdata.partial` to `pgdata`. After a crash, the next start adopts the marked copy (adopt.ts).
 * 7. Remove `pgdata.old`. If a crash interrupts this, the next copy removes it.
 *
 * A data directory under its final name is therefore never paired with another directory's certification results.
 *
 * @module
 */
import { existsSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { nodeName, type NodeId } from '../../core/ids.ts'
import { createProgressReporter, describeTransfer } from '../../core/progress.ts'
import type { Journal } from '../../journal/contract.ts'
import { stopLeftoverServer, takeBaseBackup } from '../../postgres/index.ts'
import { fsyncDirectory, replaceFile } from '../../wire/durable-file.ts'
import { readCopyMarker, writeCopyMarker } from './copy-marker.ts'
import { certificationLogFile, type Donor } from './donor.ts'
import type { RetentionPin } from './retention-pin.ts'

export interface CopyOptions {
  readonly node: NodeId
  readonly nodeDir: string
  readonly dataDir: string
  readonly fsync: boolean
  /** The maximum transfer rate from the donor, in bytes per second. */
  readonly copyRate: number
  readonly journal: Journal
  readonly retentionPin: RetentionPin
  readonly onProgress: (text: string) => void
  readonly now: () => number
  readonly signal: AbortSignal
}

/**
 * Copies a donor's data directory and certification results to this node.
 * @param keep whether to keep the replaced directory as `pgdata.diverged` for an operator to inspect
 * @throws AllwriteError from the donor or the journal. Either nothing has changed, or there is no data directory.
 */
export const copyDonor = async (options: CopyOptions, donor: Donor, keep = false): Promise<void> => {
  const { node, nodeDir, dataDir, fsync, journal, signal } = options
  // A server may still be running on a directory that was removed or is about to be.
  await stopLeftoverServer(dataDir)
  const old = `${dataDir}.old`
  rmSync(old, { recursive: true, force: true })
  await options.retentionPin.begin(signal)
  const name = nodeName(donor.node)
  options.onProgress(`copying ${name}`)
  await takeBaseBackup({
    socket: await donor.replication(signal),
    target: dataDir,
    fsync,
    rateBytesMax: options.copyRate,
    label: `allwrite ${nodeName(node)}`,
    onProgress: createProgressReporter(options, describeTransfer(`copying ${name}`)),
    signal,
    beforeRename: async (directory) => {
      const certificationLog = join(nodeDir, `${certificationLogFile}.copy`)
      await replaceFile(certificationLog, await donor.readCertificationLog(), { durable: fsync })
      // Read the tail after the log, because the log may have dropped results more than two certification windows
      // before the donor's position at that time.
      const { last } = await journal.tail(signal)
      if (!(await donor.isEligible())) {
        throw new AllwriteError('unavailable', `${name} became inconsistent or stopped while it was being copied`)
      }
      writeCopyMarker(directory, { donor: donor.node, verdictsAt: last }, fsync)
      // A copy that was never adopted is not the diverged data, so do not keep it.
      const aside = keep && readCopyMarker(dataDir) === undefined ? `${dataDir}.diverged` : old
      if (existsSync(dataDir)) {
        rmSync(aside, { recursive: true, force: true })
        renameSync(dataDir, aside)
        if (aside !== old) options.onProgress(`the diverged data is kept in "${aside}"`)
      }
      renameSync(certificationLog, join(nodeDir, certificationLogFile))
      if (fsync) await fsyncDirectory(nodeDir)
    },
  })
  rmSync(old, { recursive: true, force: true })
}
