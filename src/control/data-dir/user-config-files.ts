/**
 * Validates the files that users provide for the nodes: pg_hba.conf, postgresql.conf, aws.json and the TLS certificate.
 *
 * @module
 */
import { existsSync } from 'node:fs'
import { readAwsConfig } from '../../aws/config.ts'
import { locateBinaries, readSettings, validateSettings, type Setting } from '../../postgres/index.ts'
import { openTlsSource } from '../../login/tls.ts'
import { readHba } from '../../wire/hba/read.ts'
import { pathsOf, readClusterFile } from './cluster-dir.ts'
import type { UpOptions } from '../config/options.ts'

/**
 * Parses pg_hba.conf, postgresql.conf and aws.json. The values in postgresql.conf are checked by {@link checkSettings}.
 * @throws AllwriteError configuration, listing the invalid lines
 */
export async function checkUserConfigFiles(
  dir: string,
): Promise<{ readonly rules: number; readonly settings: readonly Setting[]; readonly hasAwsConfig: boolean }> {
  const { hba, settings: path, aws } = pathsOf(dir)
  const [rules, settings, awsConfig] = await Promise.all([readHba(hba), readSettings(path), readAwsConfig(aws)])
  // If the file is missing, `readHba` returns a built-in rule, which is not counted.
  return { rules: existsSync(hba) ? rules.length : 0, settings, hasAwsConfig: awsConfig !== undefined }
}

/**
 * Has PostgreSQL validate postgresql.conf, except on a witness, which may lack the memory that the nodes have.
 * @param pgBin as for `locateBinaries`
 * @throws AllwriteError configuration
 */
export async function checkSettings(dir: string, pgBin: string | null): Promise<void> {
  if (readClusterFile(dir)?.members.length === 0) return
  const path = pathsOf(dir).settings
  const settings = await readSettings(path)
  if (settings.length > 0) await validateSettings(settings, path, await locateBinaries(pgBin))
}

/**
 * Validates the TLS certificate and key once, on behalf of all processes that will use them.
 * @throws AllwriteError configuration
 */
export async function checkCertificate(
  dir: string,
  { tlsCert, tlsKey }: Pick<UpOptions, 'tlsCert' | 'tlsKey'>,
): Promise<void> {
  if (tlsCert === null || tlsKey === null) return
  await openTlsSource({ certFile: tlsCert, keyFile: tlsKey, caFile: pathsOf(dir).root }, () => undefined)
}
