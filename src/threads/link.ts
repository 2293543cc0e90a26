/**
 * Calls between the main thread and one worker thread. Each side serves objects under names, and calls the methods of
 * the other side's objects.
 *
 * Contract
 * 1. Calls and results arrive in the order in which they were sent. Those of one turn of the event loop travel together.
 * 2. Arguments and results are copied (values.ts). The arguments of `call` may also contain abort signals and
 *    asynchronous functions, which work until the call settles.
 * 3. Only the worker may block, with `callSync`. Its result overtakes other messages, and so does shared memory.
 *
 * Failure cases: an InvariantError, or any error in a notification, is not caught and ends the process. If no object has
 * the name, a notification is dropped and a call fails with `unavailable`.
 *
 * @module
 */
import { MessageChannel, receiveMessageOnPort, type MessagePort } from 'node:worker_threads'
import { AllwriteError, assert, InvariantError } from '../core/errors.ts'
import { decode, encode, type Reference } from './values.ts'

export type ServiceName = string | number

type ArgumentsOf<Method> = Method extends (...args: infer Arguments) => unknown ? Arguments : never
type ResultOf<Method> = Method extends (...args: never[]) => infer Result ? Result : never

/** An object in the other thread. */
export interface Remote<Service> {
  call<Name extends keyof Service & string>(
    method: Name,
    ...args: ArgumentsOf<Service[Name]>
  ): Promise<Awaited<ResultOf<Service[Name]>>>
  /** Calls a method without waiting for it. */
  notify<Name extends keyof Service & string>(method: Name, ...args: ArgumentsOf<Service[Name]>): void
  /** Blocks this worker, with all its clients, until a synchronous method has returned. For rare events only. */
  callSync<Name extends keyof Service & string>(
    method: Name,
    ...args: ArgumentsOf<Service[Name]>
  ): ResultOf<Service[Name]>
}

/** One side's resources. A worker receives them in its `workerData`. */
export interface LinkEnd {
  readonly port: MessagePort
  /** Carries the results of blocking calls. */
  readonly syncPort: MessagePort
  /** Becomes 1 when such a result has been posted. */
  readonly syncFlag: Int32Array
  readonly mayBlock: boolean
}

export const createLinkEnds = (): { readonly main: LinkEnd; readonly worker: LinkEnd } => {
  const [calls, sync] = [new MessageChannel(), new MessageChannel()]
  const syncFlag = new Int32Array(new SharedArrayBuffer(4))
  return {
    main: { port: calls.port1, syncPort: sync.port1, syncFlag, mayBlock: false },
    worker: { port: calls.port2, syncPort: sync.port2, syncFlag, mayBlock: true },
  }
}

type Request = readonly [kind: 'call' | 'notify' | 'sync', id: number, args: unknown, name: ServiceName, method: string]
type Response = readonly [kind: 'result' | 'error', id: number, value: unknown]
type Message = Request | Response

/** Describes a function or signal among a call's arguments. The name is that of a temporary service. */
type ReferenceDescription = readonly [name: string, kind: 'function' | 'signal' | 'aborted']

export type Link = Pick<ThreadLink, 'serve' | 'remote' | 'flush'>

export const closedError = (name: ServiceName, method: string): AllwriteError =>
  new AllwriteError('unavailable', `could not call ${method}: ${name} has closed`)

export class ThreadLink {
  readonly #end: LinkEnd
  readonly #services = new Map<ServiceName, object>()
  readonly #pending = new Map<number, (response: Response) => void>()
  #outbox: Message[] = []
  #lastId = 0

  constructor(end: LinkEnd) {
    this.#end = end
    end.port.on('message', (messages: readonly Message[]) => {
      for (const message of messages) this.#receive(message)
    })
  }

  /** Lets the other thread call the object's methods, until the returned function is called. */
  // oxlint-disable-next-line typescript/no-unnecessary-type-parameters -- the caller names the interface that it serves
  serve<Service extends object>(name: ServiceName, service: Service): () => void {
    assert(!this.#services.has(name), 'a service has a unique name')
    this.#services.set(name, service)
    return () => void (this.#services.get(name) === service && this.#services.delete(name))
  }

  remote<Service>(name: ServiceName): Remote<Service> {
    return {
      call: (method, ...args) => this.#call(name, method, args) as Promise<never>,
      notify: (method, ...args) => this.#send(['notify', 0, encode(args), name, method]),
      callSync: (method, ...args) => this.#callSync(name, method, args) as never,
    }
  }

  /** Sends the waiting messages now instead of at the end of this turn of the event loop. */
  readonly flush = (): void => {
    if (this.#outbox.length === 0) return
    const messages = this.#outbox
    this.#outbox = []
    this.#end.port.postMessage(messages, [])
  }

  #send(message: Message): void {
    if (this.#outbox.push(message) === 1) setImmediate(this.flush)
  }

  #call(name: ServiceName, method: string, args: readonly unknown[]): Promise<unknown> {
    const id = ++this.#lastId
    const cleanups: (() => void)[] = []
    this.#send(['call', id, encode(args, (reference) => this.#describe(reference, cleanups)), name, method])
    return new Promise((resolve, reject) => {
      this.#pending.set(id, ([kind, , value]) => {
        this.#pending.delete(id)
        for (const cleanup of cleanups) cleanup()
        if (kind === 'result') resolve(decode(value))
        else reject(decode(value))
      })
    })
  }

  #callSync(name: ServiceName, method: string, args: readonly unknown[]): unknown {
    const { syncPort, syncFlag, mayBlock } = this.#end
    assert(mayBlock, 'the main thread never waits for a worker')
    Atomics.store(syncFlag, 0, 0)
    this.#outbox.push(['sync', 0, encode(args), name, method])
    this.flush()
    // The wake-up for the previous call may come late, if that call found its flag already set.
    while (Atomics.load(syncFlag, 0) === 0) Atomics.wait(syncFlag, 0, 0)
    const received = receiveMessageOnPort(syncPort)
    assert(received !== undefined, 'the result is posted before the flag is set')
    const [kind, , value] = received.message as Response
    if (kind === 'error') throw decode(value)
    return decode(value)
  }

  #describe(reference: Reference, cleanups: (() => void)[]): ReferenceDescription {
    const name = `reference ${this.#end.mayBlock ? 'w' : 'm'}${++this.#lastId}`
    if (typeof reference === 'function') {
      cleanups.push(this.serve(name, { run: reference }))
      return [name, 'function']
    }
    const abort = (): void => this.remote<AbortController>(name).notify('abort')
    reference.addEventListener('abort', abort)
    cleanups.push(() => reference.removeEventListener('abort', abort))
    return [name, reference.aborted ? 'aborted' : 'signal']
  }

  #standIn([name, kind]: ReferenceDescription, cleanups: (() => void)[]): Reference {
    if (kind === 'function') return (...args) => this.#call(name, 'run', args)
    if (kind === 'aborted') return AbortSignal.abort()
    const controller = new AbortController()
    cleanups.push(this.serve(name, controller))
    return controller.signal
  }

  #receive(message: Message): void {
    if (message.length === 3) this.#pending.get(message[1])?.(message)
    else if (message[0] !== 'notify') this.#answer(message)
    else if (this.#services.has(message[3])) this.#invoke(message, [])
  }

  #invoke([, , encoded, name, method]: Request, cleanups: (() => void)[]): unknown {
    const service = this.#services.get(name) as Record<string, (...args: unknown[]) => unknown> | undefined
    if (service === undefined) throw closedError(name, method)
    assert(typeof service[method] === 'function', 'a service has the method that is called')
    const args = decode(encoded, (description) => this.#standIn(description as ReferenceDescription, cleanups))
    return service[method](...(args as unknown[]))
  }

  #answer(request: Request): void {
    const [requestKind, id] = request
    const cleanups: (() => void)[] = []
    const respond = (kind: Response[0], value: unknown): void => {
      if (value instanceof InvariantError) throw value
      for (const cleanup of cleanups) cleanup()
      const response: Response = [kind, id, encode(value)]
      if (requestKind === 'call') return this.#send(response)
      const { syncPort, syncFlag } = this.#end
      syncPort.postMessage(response, [])
      Atomics.store(syncFlag, 0, 1)
      Atomics.notify(syncFlag, 0)
    }
    let result: unknown
    try {
      result = this.#invoke(request, cleanups)
    } catch (error) {
      return respond('error', error)
    }
    if (requestKind === 'sync' || !(result instanceof Promise)) return respond('result', result)
    void result.then(
      (value) => respond('result', value),
      (error: unknown) => respond('error', error),
    )
  }
}
