/**
 * TLS for the client listener: loads the certificate (and reloads it when its files change), performs the handshake on
 * an accepted socket, and computes the certificate hash for SCRAM channel binding.
 *
 * @module
 */
import { X509Certificate, createHash } from 'node:crypto'
import { readFile, stat } from 'node:fs/promises'
import { Socket } from 'node:net'
import { TLSSocket, createSecureContext } from 'node:tls'
import type { SecureContext } from 'node:tls'
import { AllwriteError, assert } from '../core/errors.ts'
import { ClosedError } from './byte-reader.ts'

/** PostgreSQL's registered ALPN name. Direct TLS connections must request it, which prevents ALPACA attacks. */
export const alpnName = 'postgresql'

export interface TlsFiles {
  /** A PEM file with the server certificate, followed by its chain. */
  readonly certFile: string
  readonly keyFile: string
  /** A PEM file with the CA for client certificates. If the file exists, clients are asked for a certificate. */
  readonly caFile?: string
}

/**
 * The state of a client's certificate: not requested (`unchecked`), not presented (`none`), or signed by the configured
 * CA (`verified`).
 */
export type ClientCertificate =
  | { readonly state: 'unchecked' | 'none' }
  | { readonly state: 'verified'; readonly commonName: string | undefined; readonly subject?: string }

/** The client has presented a certificate that is not valid for the configured CA. */
export class CertificateError extends ClosedError {
  constructor(reason: unknown) {
    super()
    this.message = `could not verify the client certificate: ${reason instanceof Error ? reason.message : String(reason)}`
  }
}

export interface TlsIdentity {
  readonly context: SecureContext
  /**
   * The tls-server-end-point hash (RFC 5929). Undefined if the certificate's signature algorithm specifies no hash
   * (Ed25519).
   */
  readonly endPointHash: Buffer | undefined
  /** Whether clients are asked for a certificate. */
  readonly asksClients: boolean
}

/** Returns the current TLS identity. */
export type TlsSource = () => Promise<TlsIdentity>

/**
 * Loads the TLS files, and reloads them whenever their modification time, size or inode changes. If a reload fails, for
 * example because only the certificate or only the key has been replaced so far, the old identity stays in use and
 * `onReloadError` is called.
 * @throws AllwriteError configuration if the initial load fails
 */
export const openTlsSource = async (files: TlsFiles, onReloadError: (error: Error) => void): Promise<TlsSource> => {
  const stampNow = async (): Promise<string> => {
    const found = await Promise.all([stat(files.certFile), stat(files.keyFile), caOf(files, (path) => stat(path))])
    return found.map((file) => (file ? `${file.mtimeMs}/${file.size}/${file.ino}` : '-')).join(' ')
  }
  // Take the stamp before reading, so that a change in between causes an extra reload rather than a missed one.
  let stamp = ''
  let identity: TlsIdentity
  try {
    stamp = await stampNow()
    identity = await loadIdentity(files)
  } catch (cause) {
    throw new AllwriteError('configuration', 'could not load the TLS certificate or key', {
      detail: cause instanceof Error ? cause.message : String(cause),
      cause,
    })
  }
  return async () => {
    try {
      const seen = await stampNow()
      if (seen !== stamp) {
        stamp = seen
        identity = await loadIdentity(files)
      }
    } catch (error) {
      onReloadError(AllwriteError.from(error, 'configuration'))
    }
    return identity
  }
}

/** OpenSSL requires a session id context to resume sessions that use client certificates. */
const sessionIdContext = 'allwrite'

const loadIdentity = async (files: TlsFiles): Promise<TlsIdentity> => {
  const [cert, key, ca] = await Promise.all([
    readFile(files.certFile),
    readFile(files.keyFile),
    caOf(files, (path) => readFile(path)),
  ])
  const context = createSecureContext({
    cert,
    key,
    minVersion: 'TLSv1.2',
    ...(ca === undefined ? {} : { ca, sessionIdContext }),
  })
  if (ca !== undefined) requireVerifyError()
  return { context, endPointHash: endPointHash(new X509Certificate(cert).raw), asksClients: ca !== undefined }
}

/** Calls `use` on the client CA file. Returns undefined if none is configured or the file does not exist. */
const caOf = async <T>({ caFile }: TlsFiles, use: (path: string) => Promise<T>): Promise<T | undefined> => {
  if (caFile === undefined) return undefined
  try {
    return await use(caFile)
  } catch (error) {
    if (error instanceof Error && 'code' in error && error.code === 'ENOENT') return undefined
    throw error
  }
}

/**
 * Performs the server side of the TLS handshake on an accepted socket. Any bytes already read from it must have been
 * put back with `unshift`.
 * @param protocol the ALPN name of the application protocol
 * @throws ClosedError if the handshake fails or the client's certificate is not valid for the configured CA; no error
 * is sent to the client
 */
export const startTls = (socket: Socket, identity: TlsIdentity, protocol = alpnName): Promise<Secured> =>
  new Promise((resolve, reject) => {
    const secured = new TLSSocket(socket, {
      isServer: true,
      requestCert: identity.asksClients,
      // Continue the handshake without a certificate, because the pg_hba.conf rules decide whether one is required.
      // Invalid certificates are rejected below.
      rejectUnauthorized: false,
      secureContext: identity.context,
      ALPNProtocols: [protocol],
    })
    const onClose = (): void => reject(new ClosedError())
    // For a manually constructed TLSSocket, Node reports TLS errors only through this event (which tls.Server also
    // uses). Without this listener, a corrupt record after the handshake would leave the connection hanging.
    secured.on('_tlsError', (error: Error) => secured.destroy(error))
    secured.on('error', onClose).on('close', onClose)
    // Node forwards the plain socket's errors to the TLS socket, but a reset during the handshake is also emitted here.
    socket.on('error', () => secured.destroy())
    socket.on('close', () => secured.destroy())
    secured.once('secure', () => {
      const clientCertificate = shownBy(secured, identity)
      if (clientCertificate instanceof CertificateError) {
        reject(clientCertificate)
        secured.destroy()
        return
      }
      secured.off('error', onClose).off('close', onClose)
      resolve({ secured, clientCertificate })
    })
  })

export interface Secured {
  readonly secured: TLSSocket
  readonly clientCertificate: ClientCertificate
}

/** Returns the state of the client's certificate, or the reason why it is invalid. */
const shownBy = (secured: TLSSocket, identity: TlsIdentity): ClientCertificate | CertificateError => {
  if (!identity.asksClients) return { state: 'unchecked' }
  const shown = secured.getPeerCertificate()
  // Node returns an empty object if there is no certificate.
  if (Object.keys(shown).length === 0) return { state: 'none' }
  const verifyError = verifyErrorOf(secured)
  assert(verifyError !== undefined, "Node.js reports whether a client's certificate is valid")
  const reason = verifyError() ?? null
  if (reason !== null) return new CertificateError(reason)
  // Multiple common names are returned as an array. The certificate's identity is then ambiguous.
  const commonName: unknown = shown.subject.CN
  const subject = Object.entries(shown.subject)
    .map(([name, value]) => `${name}=${String(value)}`)
    .toReversed()
    .join()
  return { state: 'verified', commonName: typeof commonName === 'string' ? commonName : undefined, subject }
}

/**
 * Returns the internal method with which tls.Server sets `authorized`, or undefined if this Node.js lacks it. Manually
 * constructed sockets must call it directly. It returns the verification error, if there is one.
 */
const verifyErrorOf = (secured: TLSSocket): (() => unknown) | undefined => {
  const handle: unknown = Reflect.get(secured, '_handle')
  const method: unknown = typeof handle === 'object' && handle !== null && Reflect.get(handle, 'verifyError')
  return typeof method === 'function' ? () => Reflect.apply(method, handle, []) : undefined
}

/** Refuses a CA for client certificates when it is loaded, instead of failing at each login. */
const requireVerifyError = (): void => {
  const probe = new TLSSocket(new Socket(), { isServer: true })
  const isMissing = verifyErrorOf(probe) === undefined
  probe.destroy()
  if (isMissing)
    throw new Error(`Allwrite cannot verify client certificates on Node.js ${process.version}. Use an earlier version.`)
}

/**
 * Returns the certificate's tls-server-end-point hash. It uses the hash algorithm of the certificate's signature, with
 * SHA-256 replacing MD5 and SHA-1.
 */
export const endPointHash = (der: Buffer): Buffer | undefined => {
  const hash = signatureHash(der)
  return hash === undefined ? undefined : createHash(hash).update(der).digest()
}

/** Maps the DER contents of signature algorithm OIDs to their hash algorithms. */
const hashOfSignature = new Map<string, string>([
  ['2a864886f70d010104', 'sha256'], // md5WithRSAEncryption
  ['2a864886f70d010105', 'sha256'], // sha1WithRSAEncryption
  ['2a864886f70d01010e', 'sha224'],
  ['2a864886f70d01010b', 'sha256'],
  ['2a864886f70d01010c', 'sha384'],
  ['2a864886f70d01010d', 'sha512'],
  ['2a8648ce3d0401', 'sha256'], // ecdsa-with-SHA1
  ['2a8648ce3d040301', 'sha224'],
  ['2a8648ce3d040302', 'sha256'],
  ['2a8648ce3d040303', 'sha384'],
  ['2a8648ce3d040304', 'sha512'],
])
const rsaPss = '2a864886f70d01010a'
/** Maps the DER contents of the hash OIDs in RSASSA-PSS parameters to their hash algorithms. */
const hashOfOid = new Map<string, string>([
  ['608648016503040204', 'sha224'],
  ['608648016503040201', 'sha256'],
  ['608648016503040202', 'sha384'],
  ['608648016503040203', 'sha512'],
])

// Certificate ::= SEQUENCE { tbsCertificate, signatureAlgorithm SEQUENCE { OID, parameters }, … } (RFC 5280, 4.1).
// X509Certificate does not expose the parameters, which name the hash of RSASSA-PSS.
const signatureHash = (der: Buffer): string | undefined => {
  const [tbs, algorithm] = derChildren(derChildren(der)[0] ?? Buffer.alloc(0))
  if (!tbs || !algorithm) return undefined
  const [oid, parameters] = derChildren(algorithm)
  if (!oid) return undefined
  if (oid.toString('hex') !== rsaPss) return hashOfSignature.get(oid.toString('hex'))
  // RSASSA-PSS-params ::= SEQUENCE { [0] AlgorithmIdentifier DEFAULT sha1 … } (RFC 4055, 3.1).
  const hashAlgorithm = derChildren(derChildren(parameters ?? Buffer.alloc(0))[0] ?? Buffer.alloc(0))[0]
  return hashAlgorithm ? hashOfOid.get(hashAlgorithm.toString('hex')) : 'sha256'
}

/** Returns the contents of the consecutive DER values in `bytes`. */
const derChildren = (bytes: Buffer): Buffer[] => {
  const found: Buffer[] = []
  let offset = 0
  while (offset + 2 <= bytes.length) {
    let length = bytes[offset + 1] ?? 0
    offset += 2
    if (length >= 0x80) {
      const count = length & 0x7f
      if (count === 0 || count > 4 || offset + count > bytes.length) return found
      length = bytes.readUIntBE(offset, count)
      offset += count
    }
    if (offset + length > bytes.length) return found
    found.push(bytes.subarray(offset, offset + length))
    offset += length
  }
  return found
}
