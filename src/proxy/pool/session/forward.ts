/**
 * Forwards the messages of one request to a server connection unchanged, and records their effects on the prepared statements.
 *
 * @module
 */
import { mayHaveLiteral, type ParseSettings } from '../../../wire/pgwire/parse-settings.ts'
import { singleFramesOf, type ClientFrame } from '../../../login/client-input.ts'
import { describe, readParse, readTarget, Status, sync } from '../../../wire/pgwire/messages.ts'
import type { MessageKind } from '../../../wire/pgwire/protocol-state.ts'
import type { Done } from '../connections/exchange.ts'
import type { ServerConnection } from '../connections/server-connection.ts'
import { dependsOnSettings, sessionSettingsOf, showSettings } from '../state/parse-settings.ts'
import { needsOf, restoreStatements } from '../state/restore-statements.ts'
import { keyOf, type SessionStatements, type Statement } from '../statements/statements.ts'
import { encodingName } from '../messages/encoding.ts'
import { frontend, kindsOf } from '../messages/frames.ts'

interface Sender {
  readonly state: { readonly statements: SessionStatements }
  readonly transaction: { readonly mayHaveChangedParseSettings: boolean }
  readonly context: { readonly progress: { readonly seen: number } }
  /** Sends an error that the pool has found in place of the server. */
  onError(frame: Buffer): void
}

export class RequestForwarder {
  readonly #server: ServerConnection
  readonly #sender: Sender
  readonly #statements: SessionStatements
  /** The names that the request has parsed or closed. If one of those messages fails, the server skips all later ones. */
  #replaced: Map<string, Statement | undefined> | undefined
  /** The names that the agent has reported for the DEALLOCATE commands whose tags are outstanding. */
  readonly deallocations: string[] = []
  readonly #hiddenBefore: number
  #hasExecuted = false

  constructor(server: ServerConnection, sender: Sender) {
    this.#server = server
    this.#sender = sender
    this.#hiddenBefore = server.exchange.hiddenCommands
    this.#statements = sender.state.statements
  }

  /** Returns a promise only if the message must wait for a response. @throws ConnectionLost */
  forward(frame: ClientFrame): Promise<void> | undefined {
    const { exchange } = this.#server
    // A COPY ignores these messages, but the server would respond if the COPY has just failed.
    if (exchange.isCopying && (frame.type === frontend.sync || frame.type === frontend.flush)) return undefined
    if (!exchange.isCopying && (exchange.isSyncInDoubt || this.#needsOf(frame) || this.#needsSettings(frame)))
      return this.#forwardLater(frame)
    this.#send(frame)
    return undefined
  }

  #needsOf(frame: ClientFrame): ReturnType<typeof needsOf> {
    return needsOf(frame, this.#server, this.#statements, this.#replaced)
  }

  /** True if only the pool's commands have opened an implicit transaction block, which a Query would not commit. */
  get #hasHiddenTransaction(): boolean {
    const { exchange, status } = this.#server
    const isOpen = exchange.hiddenCommands !== this.#hiddenBefore && exchange.protocol.phase === 'batch'
    return isOpen && !this.#hasExecuted && status === Status.idle
  }

  get #isExecuting(): boolean {
    return this.#server.exchange.protocol.outstanding.some(({ kind }) => kind === 'execute')
  }

  get #mayHaveOtherSettings(): boolean {
    return this.#sender.transaction.mayHaveChangedParseSettings || this.#isExecuting
  }

  /** Returns true for the Parse of a named statement whose settings only the server knows. */
  #needsSettings({ type, bytes }: ClientFrame): boolean {
    if (type !== frontend.parse || bytes[5] === 0 || !this.#mayHaveOtherSettings) return false
    return dependsOnSettings(readParse(bytes).sql.toString('latin1'))
  }

  async #forwardLater(item: ClientFrame): Promise<void> {
    const { exchange } = this.#server
    // An earlier statement may be a COPY that fails, or may deallocate the name or change a setting.
    if (this.#isExecuting) await exchange.settled()
    const needs = exchange.isCopying ? undefined : this.#needsOf(item)
    const phaseBefore = exchange.protocol.phase
    const error = needs && (await restoreStatements(this.#server, this.#statements, needs, this.#mayHaveOtherSettings))
    if (error) this.#sender.onError(error)
    if (needs && item.type === frontend.query && phaseBefore === 'ready') {
      await exchange.settled()
      // The client has received the error of the Parse. The server would skip its Query, and it sends no Sync.
      if (exchange.protocol.phase === 'skipping') return exchange.send('sync', sync, 'client', this.#dropping(''))
    }
    if (!exchange.isCopying && this.#needsSettings(item)) {
      const shown = await showSettings(this.#server)
      if (shown.error) this.#sender.onError(shown.error)
      return this.#parse(item.bytes, shown.settings)
    }
    for (const frame of singleFramesOf(item)) this.#send(frame)
  }

  #send(frame: ClientFrame): void {
    const { exchange } = this.#server
    const { type, bytes, isCall } = frame
    if (type === frontend.parse) return this.#parse(bytes)
    if (type === frontend.query && this.#hasHiddenTransaction) exchange.send('sync', sync, 'errors')
    this.#hasExecuted ||= type === frontend.execute
    exchange.stream.add(bytes)
    for (const kind of kindsOf(frame))
      exchange.send(kind, undefined, 'client', isCall ? undefined : this.#doneOf(kind, bytes))
  }

  #doneOf(kind: MessageKind, bytes: Buffer): Done | undefined {
    // A Query destroys the unnamed statement, even if it fails.
    if (kind === 'query') return this.#dropping('')
    const target = kind === 'close' || kind === 'describe' ? readTarget(bytes) : undefined
    if (target?.kind !== 'S') return undefined
    const name = keyOf(target.name)
    if (kind === 'describe') return this.#describing(name)
    ;(this.#replaced ??= new Map()).set(name, undefined)
    return this.#dropping(name)
  }

  #dropping(name: string): Done {
    return (outcome) => {
      if (outcome === 'answered') this.#statements.set(name, undefined)
    }
  }

  #describing(name: string): Done {
    return (_, description) => {
      const statement = this.#statements.get(name)
      if (statement && description) statement.description = description
    }
  }

  /** @param shown the server's current settings, if the pool has asked for them */
  #parse(bytes: Buffer, shown?: ParseSettings): void {
    const { exchange, reported, backend } = this.#server
    const nameEnd = bytes.indexOf(0, 5)
    const fullName = bytes.toString('latin1', 5, nameEnd)
    const name = keyOf(fullName)
    const body = bytes.subarray(nameEnd + 1)
    // An unnamed statement is seldom used again, so it is not searched for literals.
    const mayMatter = name === '' || mayHaveLiteral(body.toString('latin1', 0, body.indexOf(0)))
    const settings = shown ?? (mayMatter && !this.#mayHaveOtherSettings ? sessionSettingsOf(this.#server) : undefined)
    const statement: Statement = {
      origin: settings && { settings, position: this.#sender.context.progress.seen },
      // A named statement must not keep the message's whole chunk alive.
      body: name === '' ? body : Buffer.from(body),
      encoding: reported.get(encodingName),
      tenure: backend.statements.tenure,
      description: undefined,
    }
    ;(this.#replaced ??= new Map()).set(name, statement)
    exchange.send('parse', bytes, 'client', (outcome) => {
      if (outcome === 'answered') this.#statements.set(name, statement)
      else if (outcome === 'failed' && name === '') this.#statements.set('', undefined)
    })
    // A client may describe only the first portal, and rely on that description from then on.
    if (name !== '') exchange.send('describe', describe('S', fullName, 'latin1'), 'errors', this.#describing(name))
  }
}
