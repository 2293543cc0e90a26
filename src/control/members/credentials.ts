/**
 * The credentials with which a cluster's machines authenticate each other. `DIR/tls/` contains the certificate and key
 * of the cluster's certificate authority (CA), and this machine's own pair. Every machine holds a full copy of the
 * data, so every machine may admit new ones.
 *
 * During a rotation, `ca.crt` has a second certificate, which is trusted too. The first one belongs to `ca.key`.
 *
 * @module
 */
import { existsSync, mkdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Credentials } from '../../link/streams.ts'
import {
  dnsNamesOf,
  hostsOfMachine,
  issueCertificate,
  issueRevocationList,
  splitCertificates,
  type CertificateWithKey,
} from '../../trust/certificates.ts'
import { replaceFileSync } from '../../wire/durable-file.ts'

export const credentialFiles = (dir: string) => ({
  ca: join(dir, 'tls', 'ca.crt'),
  caKey: join(dir, 'tls', 'ca.key'),
  cert: join(dir, 'tls', 'machine.crt'),
  key: join(dir, 'tls', 'machine.key'),
  crl: join(dir, 'tls', 'revoked.crl'),
})

/** Returns the machine's name as it appears in its certificate. */
export const machineName = (machine: number): string => `m${machine}`

const formerNamesMax = 8

/** Returns the names in the machine's last certificate. The other machines use them until a quorum has stored a new address. */
const formerNames = (certPath: string, machine: string): readonly string[] => {
  const [owner, ...names] = existsSync(certPath) ? dnsNamesOf(readFileSync(certPath, 'utf8')) : []
  return owner === machine ? names.slice(0, formerNamesMax) : []
}

/**
 * Issues a certificate for `machine` and stores it in that machine's directory.
 * @param host the address at which other machines reach it
 */
export const issueMachineCertificate = async (
  dir: string,
  machine: number,
  host: string,
  { cert, key }: CertificateWithKey,
): Promise<void> => {
  const name = machineName(machine)
  const files = credentialFiles(dir)
  const hosts = new Set([name, ...hostsOfMachine(host), ...formerNames(files.cert, name)])
  const own = await issueCertificate({ cert, key }, { name, hosts: [...hosts] })
  mkdirSync(join(dir, 'tls'), { recursive: true, mode: 0o700 })
  if (!readIfExists(files.ca).startsWith(cert) || readIfExists(files.caKey) !== key) writeAuthority(dir, { cert, key })
  replaceFileSync(files.key, own.key)
  // Append the CA certificate to the chain, because a joining machine knows only its hash.
  replaceFileSync(files.cert, `${own.cert.trimEnd()}\n${cert}`)
}

/** @param otherCert the certificate of a second CA to trust */
export const writeAuthority = (dir: string, { cert, key }: CertificateWithKey, otherCert = ''): void => {
  const { ca, caKey } = credentialFiles(dir)
  replaceFileSync(ca, cert + otherCert)
  replaceFileSync(caKey, key)
}

const readIfExists = (path: string): string => (existsSync(path) ? readFileSync(path, 'utf8') : '')

/** Writes the revocation list by which this machine's etcd member rejects the `removed` machines. */
export const writeRevocationList = async (dir: string, removed: readonly number[]): Promise<void> =>
  replaceFileSync(credentialFiles(dir).crl, await issueRevocationList(readAuthority(dir), removed.map(machineName)))

export const readAuthority = (dir: string): CertificateWithKey => {
  const { ca, caKey } = credentialFiles(dir)
  const [cert = ''] = splitCertificates(readFileSync(ca, 'utf8'))
  return { cert, key: readFileSync(caKey, 'utf8') }
}

export const readCredentials = (dir: string): Credentials => {
  const { ca, cert, key } = credentialFiles(dir)
  return { ca: readFileSync(ca, 'utf8'), cert: readFileSync(cert, 'utf8'), key: readFileSync(key, 'utf8') }
}
