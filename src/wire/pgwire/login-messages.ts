/**
 * The messages of the login phase, in both directions (PostgreSQL manual, "Message Formats"). Builders return complete
 * messages.
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { cancelRequestCode, newestMinor, sslRequestCode } from './startup.ts'

const typed = (type: string, ...parts: readonly Buffer[]): Buffer => {
  const head = Buffer.allocUnsafe(5)
  head.write(type, 0, 'latin1')
  head.writeUInt32BE(4 + parts.reduce((sum, part) => sum + part.length, 0), 1)
  return Buffer.concat([head, ...parts])
}
const untyped = (...parts: readonly Buffer[]): Buffer => {
  const head = int32(4 + parts.reduce((sum, part) => sum + part.length, 0))
  return Buffer.concat([head, ...parts])
}
const int32 = (value: number): Buffer => {
  const bytes = Buffer.allocUnsafe(4)
  bytes.writeInt32BE(value, 0)
  return bytes
}
const cString = (text: string): Buffer => terminated(text, 'utf8')
const terminated = (text: string, encoding: BufferEncoding): Buffer => {
  const bytes = Buffer.from(`${text}\0`, encoding)
  if (bytes.indexOf(0) !== bytes.length - 1) throw new AllwriteError('protocol', 'protocol string contains a zero byte')
  return bytes
}

/** Codes of the Authentication messages that are used here. */
export const AuthCode = { ok: 0, cleartextPassword: 3, md5: 5, sasl: 10, saslContinue: 11, saslFinal: 12 } as const

export const authenticationOk = (): Buffer => typed('R', int32(AuthCode.ok))
export const authenticationCleartextPassword = (): Buffer => typed('R', int32(AuthCode.cleartextPassword))
export const authenticationMd5Password = (salt: Buffer): Buffer => typed('R', int32(AuthCode.md5), salt)
/** Builds AuthenticationSASL, which lists the offered mechanisms in order of preference. */
export const authenticationSasl = (mechanisms: readonly string[]): Buffer =>
  typed('R', int32(AuthCode.sasl), ...mechanisms.map(cString), Buffer.of(0))
export const authenticationSaslContinue = (data: Buffer): Buffer => typed('R', int32(AuthCode.saslContinue), data)
export const authenticationSaslFinal = (data: Buffer): Buffer => typed('R', int32(AuthCode.saslFinal), data)
/** @param value its bytes, decoded as latin1, because they are in the client's encoding */
export const parameterStatus = (name: string, value: string): Buffer =>
  typed('S', cString(name), terminated(value, 'latin1'))
/** The setting with which the pool restores a session's sequence values. */
export const sequenceValuesName = 'allwrite.sequence_values'
export const backendKeyData = (pid: number, secret: Buffer): Buffer => typed('K', int32(pid), secret)
export const readyForQueryIdle = (): Buffer => typed('Z', Buffer.from('I', 'latin1'))

/**
 * Builds NegotiateProtocolVersion. PostgreSQL 18 sends the full negotiated version (3.2 = 196610) rather than only the
 * minor version, and clients expect that.
 */
export const negotiateProtocolVersion = (minor: number, unknownOptions: readonly string[]): Buffer =>
  typed(
    'v',
    int32((3 << 16) | Math.min(minor, newestMinor)),
    int32(unknownOptions.length),
    ...unknownOptions.map(cString),
  )

/**
 * Builds a StartupMessage for protocol 3.0, so that the local server issues the four-byte cancel keys that every
 * protocol version supports.
 */
export const startupMessage = (parameters: readonly (readonly [string, string])[]): Buffer =>
  untyped(int32(3 << 16), ...parameters.flatMap(([name, value]) => [cString(name), cString(value)]), Buffer.of(0))
export const sslRequest = (): Buffer => untyped(int32(sslRequestCode))
export const cancelRequest = (pid: number, secret: Buffer): Buffer =>
  untyped(int32(cancelRequestCode), int32(pid), secret)
export const saslInitialResponse = (mechanism: string, data: Buffer): Buffer =>
  typed('p', cString(mechanism), int32(data.length), data)
export const passwordMessage = (text: string): Buffer => typed('p', cString(text))
export const saslResponse = (data: Buffer): Buffer => typed('p', data)

/**
 * Parses the body of a SASLInitialResponse. `data` is undefined if the client sent none (length -1).
 * @throws AllwriteError 08P01 if the message is malformed
 */
export const parseSaslInitialResponse = (body: Buffer): { mechanism: string; data: Buffer | undefined } => {
  const end = body.indexOf(0)
  if (end < 0 || body.length < end + 5) throw new AllwriteError('protocol', 'insufficient data left in message')
  const mechanism = body.toString('latin1', 0, end)
  const length = body.readInt32BE(end + 1)
  const data = body.subarray(end + 5)
  if (length === -1 && data.length === 0) return { mechanism, data: undefined }
  if (length !== data.length) throw new AllwriteError('protocol', 'invalid message format')
  return { mechanism, data }
}

/** Returns the offered mechanisms from the part of AuthenticationSASL that follows its code. */
export const parseSaslMechanisms = (body: Buffer): string[] =>
  body
    .toString('latin1')
    .split('\0')
    .filter((name) => name !== '')

/** Reads the body of a ParameterStatus. The value is decoded as latin1. */
export const parseParameterStatus = (body: Buffer): [name: string, value: string] => {
  const end = body.indexOf(0)
  const valueEnd = end < 0 ? -1 : body.indexOf(0, end + 1)
  if (valueEnd < 0) throw new AllwriteError('protocol', 'malformed ParameterStatus message')
  return [body.toString('utf8', 0, end), body.toString('latin1', end + 1, valueEnd)]
}
