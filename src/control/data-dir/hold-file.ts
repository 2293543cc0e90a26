/**
 * The file `DIR/version-hold`, whose existence holds the cluster version. It can be written while the machine is stopped. If
 * several machines share a registry, the supervisor moves the hold there.
 *
 * @module
 */
import { existsSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { replaceFileSync } from '../../wire/durable-file.ts'

const pathOf = (dir: string): string => join(dir, 'version-hold')

export const hasHoldFile = (dir: string): boolean => existsSync(pathOf(dir))

export const writeHoldFile = (dir: string): void =>
  replaceFileSync(pathOf(dir), 'The cluster version is held until "allwrite cluster-version raise".\n')

export const removeHoldFile = (dir: string): void => rmSync(pathOf(dir), { force: true })
