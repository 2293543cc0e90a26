/**
 * MD5 password authentication (PostgreSQL manual, "Start-up"; crypt.c). A role's MD5 hash is sufficient to log in.
 *
 * @module
 */
import { createHash } from 'node:crypto'

export const md5SaltBytes = 4

const md5Text = (text: string, suffix: string | Buffer): string =>
  `md5${createHash('md5').update(text).update(suffix).digest('hex')}`

/** Returns true if a value of pg_authid.rolpassword is an MD5 hash. */
export const isMd5Hash = (verifier: string | null | undefined): verifier is `md5${string}` =>
  /^md5[0-9a-f]{32}$/.test(verifier ?? '')

/** Returns the hash that pg_authid stores. */
export const md5HashOf = (password: string, user: string): string => md5Text(password, user)

/** Returns the text of the PasswordMessage that answers AuthenticationMD5Password. */
export const md5Response = (hash: string, salt: Buffer): string => md5Text(hash.slice('md5'.length), salt)
