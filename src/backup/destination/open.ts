/**
 * Opens the backup destination that a user has specified.
 *
 * @module
 */
import { resolve } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { directoryDestination } from './directory.ts'
import { archiveFile, type Destination } from './destination.ts'

export interface DestinationOptions {
  /** `s3://bucket/prefix`, or a directory. */
  readonly where: string
  readonly keyFile: string | undefined
}

/**
 * @throws AllwriteError configuration if the key is missing or wrong
 * @throws AllwriteError unavailable if the destination is unreachable
 */
export const openDestination = async ({ where, keyFile }: DestinationOptions): Promise<Destination> => {
  // Import lazily: the S3 client takes about 250 ms to load, and the encryption library about 100 ms.
  const destination = where.startsWith('s3://')
    ? await (await import('./s3.ts')).s3Destination(where)
    : directoryDestination(resolve(where))
  const isEncrypted = (await destination.read(`${archiveFile}.age`)) !== undefined
  if (keyFile === undefined) {
    if (!isEncrypted) return destination
    throw new AllwriteError('configuration', `the backups in "${destination.name}" are encrypted`, {
      hint: 'Specify the key file with --key-file, or with --backup-key-file for "allwrite up".',
    })
  }
  const { encryptedDestination, readKey } = await import('./encrypted.ts')
  const encrypted = await encryptedDestination(destination, readKey(keyFile))
  // This read fails if the key is wrong.
  if (isEncrypted) await encrypted.read(archiveFile)
  else if ((await destination.read(archiveFile)) !== undefined) {
    throw new AllwriteError('configuration', `the backups in "${destination.name}" are not encrypted`, {
      hint: 'Omit --key-file, or choose another destination for encrypted backups.',
    })
  }
  return encrypted
}
