/**
 * Handles a session's upcalls from `allwrite.aws_request()` (request.sql). An upcall ends when the backend makes the next
 * one, becomes idle or exits. Its request is then cancelled, and its files are removed.
 *
 * @module
 */
import { rm } from 'node:fs/promises'
import {
  createUpcallTracker,
  parseUpcallNotice,
  type ServingHost,
  type SessionUpcalls,
  type UpcallRequest,
  type UpcallSource,
} from '../../feature-api.ts'
import { errorDataOf, storableText } from './errors.ts'
import type { EventDispatcher } from './events.ts'
import { checkEvent, invokeFunction, type EventRequest, type InvokeRequest } from './lambda-calls.ts'
import { S3Calls, type ExportRequest, type ImportRequest } from './s3-calls.ts'
import type { AwsServices } from './services.ts'

export const upcallName = 'aws'

type Request = { readonly repeatable: boolean } & (
  | ({ readonly action: 'import' } & ImportRequest)
  | ({ readonly action: 'export_check' | 'export_write' | 'export_finish' | 'export_abort' } & ExportRequest)
  | ({ readonly action: 'invoke' } & InvokeRequest)
  | ({ readonly action: 'event_check' } & EventRequest)
)

/** Returns the target of a request that a rollback cannot undo, or undefined for any other request. */
function externalCallOf(request: Request): string | undefined {
  if (request.action === 'export_finish') return 'S3 to complete an export'
  if (request.action === 'invoke' && request.type !== 'DryRun') return `function "${request.name}"`
  return undefined
}

export function createAwsUpcalls(
  services: AwsServices,
  host: ServingHost,
  events: EventDispatcher,
  backend: UpcallSource,
): SessionUpcalls {
  const { exchange } = services
  const s3 = new S3Calls(services)
  const open = async () => ({ answers: await host.openAnswers() })
  const tracker = createUpcallTracker({ open, onLost: host.onLost, onOver: () => undefined })
  let current: AbortController | undefined

  const execute = async (request: Request, id: string, base64: string, signal: AbortSignal): Promise<object> => {
    if (request.action === 'export_abort') return s3.abortExport(request)
    const call = externalCallOf(request)
    const rejection = await backend.admitExternalCall(call ?? 'S3 or Lambda', call === undefined || request.repeatable)
    if (rejection) throw rejection
    signal.throwIfAborted()
    switch (request.action) {
      case 'import':
        return s3.import(request, () => exchange.create(`${id}.data`, ''), signal)
      case 'export_check':
        return s3.checkExport(request)
      case 'export_write':
        return s3.writeExport(request, base64, signal)
      case 'export_finish':
        return s3.finishExport(request, signal)
      case 'invoke':
        return invokeFunction(services, request, base64, signal)
      default:
        await checkEvent(services, request as EventRequest, events.queued)
        events.watch()
        return { node: host.node }
    }
  }

  const respond = async (asked: UpcallRequest, signal: AbortSignal): Promise<void> => {
    const [id = '', json = '', base64 = ''] = asked.words
    const beginning = tracker.begin(asked)
    const request = JSON.parse(Buffer.from(json, 'base64').toString()) as Request
    const executing = execute(request, id, base64, signal).catch((thrown: unknown) => ({ error: errorDataOf(thrown) }))
    const responder = await beginning
    responder?.deferResponse()
    const text = JSON.stringify(await executing, (_, value: unknown) =>
      typeof value === 'string' ? storableText(value) : value,
    )
    try {
      if (!signal.aborted) await exchange.create(id, text)
      responder?.answer(true)
    } catch (error) {
      host.log.warn({ err: error }, 'could not store the response of a call to S3 or Lambda')
      responder?.answer(false)
    }
    const removeFiles = (): void => {
      for (const name of [id, `${id}.data`]) rm(exchange.pathOf(name), { force: true }).catch(() => undefined)
    }
    if (signal.aborted) removeFiles()
    else signal.addEventListener('abort', removeFiles)
  }

  const end = (): void => {
    if (current === undefined) return
    current.abort()
    current = undefined
    tracker.end()
    s3.abortAll()
  }

  return {
    handleNotice(notice) {
      const parsed = parseUpcallNotice(notice)
      if (parsed?.kind !== 'ask' || parsed.asked.about !== upcallName) return false
      current?.abort()
      current = new AbortController()
      respond(parsed.asked, current.signal).catch(host.onLost)
      return true
    },
    idle: end,
    closed: end,
    conditions: [],
  }
}
