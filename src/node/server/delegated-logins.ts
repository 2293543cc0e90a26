/**
 * Lets the agent log in to its server as a role whose SCRAM keys it lacks, without changing that role (ADR 32).
 *
 * The agent names the role in a `radius` rule of the server's pg_hba.conf. The server then asks for a password, and sends it to the
 * agent to be checked (RFC 2865). The agent accepts one random password, which exists only in its memory.
 *
 * @module
 */
import { createHash, randomBytes, timingSafeEqual } from 'node:crypto'
import { createSocket, type Socket } from 'node:dgram'
import { once } from 'node:events'
import { defaultHba, writeAuthFile, writeHba } from '../../postgres/index.ts'

/** Beyond this, the rule loses its oldest role until that role's next login. */
const rolesMax = 1_000
const loopback = '127.0.0.1'
/** The server waits 3 s for each listed address, and a busy agent can take longer. */
const attemptsMax = 20
/** The server logs the rule after a failed login, so the shared secret is in a separate file. */
const optionsFile = 'pg_hba.radius'

const Code = { request: 1, accept: 2, reject: 3 } as const
const headerBytes = 20
const passwordAttribute = 2
const blockBytes = 16

const md5 = (...parts: readonly Uint8Array[]): Buffer => createHash('md5').update(Buffer.concat(parts)).digest()

/** Encrypts a password of whole blocks as the attribute User-Password (section 5.2). */
function encrypt(password: Buffer, secret: Buffer, authenticator: Buffer): Buffer {
  const blocks: Uint8Array[] = []
  for (let at = 0; at < password.length; at += blockBytes)
    blocks.push(md5(secret, blocks.at(-1) ?? authenticator).map((byte, i) => byte ^ password.readUInt8(at + i)))
  return Buffer.concat(blocks)
}

function findAttribute(packet: Buffer, type: number): Buffer | undefined {
  for (let at = headerBytes, length; (length = packet[at + 1] ?? 0) >= 2; at += length)
    if (packet[at] === type) return packet.subarray(at + 2, at + length)
  return undefined
}

/** Returns the response to an Access-Request, or undefined for any other packet. */
function respond(packet: Buffer, secret: Buffer, password: Buffer): Buffer | undefined {
  const presented = findAttribute(packet, passwordAttribute)
  if (packet[0] !== Code.request || presented === undefined) return undefined
  const authenticator = packet.subarray(4, headerBytes)
  const expected = encrypt(password, secret, authenticator)
  const isRight = presented.length === expected.length && timingSafeEqual(presented, expected)
  const head = Buffer.of(isRight ? Code.accept : Code.reject, packet.readUInt8(1), 0, headerBytes)
  return Buffer.concat([head, md5(head, authenticator, secret)])
}

/** Quotes cannot express every name. The server matches the expression by bytes, because it has not opened a database yet. */
const patternOf = (role: string): string => `"/^${Buffer.from(role).toString('hex').replaceAll(/../g, '\\u00$&')}$"`

export class DelegatedLogins implements Disposable {
  readonly #dataDir: string
  readonly #reload: () => Promise<void>
  readonly #password = randomBytes(blockBytes).toString('hex')
  readonly #roles = new Set<string>()
  #socket: Socket | undefined
  #latest: Promise<unknown> = Promise.resolve()

  /** @param reload resolves when the server applies the current pg_hba.conf to new connections */
  constructor(dataDir: string, reload: () => Promise<void>) {
    this.#dataDir = dataDir
    this.#reload = reload
  }

  /** Makes the server ask the agent about this role's logins, and returns the password for them. */
  async delegate(role: string): Promise<string> {
    if (!this.#roles.has(role)) {
      const adding = this.#latest.then(() => this.#add(role))
      this.#latest = adding.catch(() => undefined)
      await adding
    }
    return this.#password
  }

  [Symbol.dispose](): void {
    this.#socket?.close()
    this.#socket = undefined
  }

  async #add(role: string): Promise<void> {
    if (this.#roles.has(role)) return
    this.#socket ??= await this.#listen()
    const roles = [...this.#roles, role]
    const dropped = roles.splice(0, roles.length - rolesMax)
    const rule = `local all ${roles.map(patternOf).join()} radius @${optionsFile}`
    writeHba(this.#dataDir, defaultHba.toSpliced(-1, 0, rule))
    for (const name of dropped) this.#roles.delete(name)
    await this.#reload()
    this.#roles.add(role)
  }

  async #listen(): Promise<Socket> {
    const secret = randomBytes(32).toString('hex')
    const socket = createSocket('udp4', (packet, { port, address }) => {
      const response = respond(packet, Buffer.from(secret), Buffer.from(this.#password))
      // The server repeats a request whose response is lost.
      if (response !== undefined && port !== 0) socket.send(response, port, address, () => undefined)
    }).unref()
    try {
      await once(socket.bind(0, loopback), 'listening')
      const servers = Array.from({ length: attemptsMax }, () => loopback).join()
      const options = `radiusservers="${servers}" radiusports=${socket.address().port} radiussecrets=${secret}`
      writeAuthFile(this.#dataDir, optionsFile, [options])
      return socket.on('error', () => undefined)
    } catch (thrown) {
      socket.close()
      throw thrown
    }
  }
}
