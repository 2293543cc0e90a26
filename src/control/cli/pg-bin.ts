/**
 * Selects the PostgreSQL binaries for a command: the user's own, or the default ones.
 *
 * @module
 */
import { Option } from 'commander'
import { chooseDefaultBinaries } from '../../postgres/index.ts'
import { printProgress } from '../terminal.ts'

export const pgBinOption = (): Option =>
  new Option('--pg-bin <dir>', 'directory of the PostgreSQL binaries to use, as for "allwrite up"')

/** @returns a directory of binaries, or undefined for those that Allwrite provides */
export async function providePostgres(pgBin: unknown): Promise<string | undefined> {
  if (typeof pgBin === 'string') return pgBin
  return (await chooseDefaultBinaries({ onProgress: printProgress })) ?? undefined
}
