/** Handles the upcalls of `aws_lambda.invoke` (lambda.sql), and sends events. */
import { randomUUID } from 'node:crypto'
import { invalidValue, lambdaTimeoutDefaults, parseTimeoutMs } from '../../feature-api.ts'
import { callError, invalidArgument } from './errors.ts'
import { eventBytesMax, eventsMax } from './limits.ts'
import type { AwsServices } from './services.ts'
import { parseFunctionName, type Argument } from './targets.ts'

export type FunctionRequest = Readonly<Record<'name' | 'region' | 'qualifier', Argument>>

export type InvokeRequest = FunctionRequest &
  Readonly<Record<'context' | 'connectTimeout' | 'requestTimeout', Argument>> & {
    readonly type: 'RequestResponse' | 'DryRun'
    readonly logType: 'None' | 'Tail'
  }

export type EventRequest = FunctionRequest & { readonly isObject: boolean; readonly bytes: number }

/** A row of `allwrite.lambda_event`. */
export type LambdaEvent = FunctionRequest & { readonly id: string; readonly payload: string }

const eventTimeouts = { connectMs: 5_000, requestMs: 30_000 }

/** SET rejects an invalid value, but `set_config()` can still store one. */
function parseTimeout(setting: keyof typeof lambdaTimeoutDefaults, given: Argument): number {
  const value = given || lambdaTimeoutDefaults[setting]
  const invalid = invalidValue(setting, value)
  if (invalid !== undefined) throw invalidArgument(invalid.message, invalid.hint)
  return parseTimeoutMs(value)
}

export async function invokeFunction(
  { authorize, invocations, run }: AwsServices,
  request: InvokeRequest,
  base64: string,
  signal: AbortSignal,
): Promise<object> {
  const connectMs = parseTimeout('aws_lambda.connect_timeout_ms', request.connectTimeout)
  const requestMs = parseTimeout('aws_lambda.request_timeout_ms', request.requestTimeout)
  const target = await authorize(parseFunctionName(request))
  const { type, logType, context } = request
  const release = await invocations.acquire(signal)
  try {
    const payload = Buffer.from(base64, 'base64').toString()
    return await run('invoke', { target, payload, type, logType, context, connectMs, requestMs }, signal)
  } finally {
    release()
  }
}

/** Checks that an event can be delivered, before its transaction stores it. @param queued the undelivered events */
export async function checkEvent({ authorize }: AwsServices, request: EventRequest, queued: number): Promise<void> {
  const { name, eventId } = await authorize(parseFunctionName(request))
  if (eventId !== undefined && !request.isObject)
    throw invalidArgument(
      `the payload of an event for function "${name}" must be a JSON object`,
      `The cluster adds the member "${eventId}" to it.`,
    )
  const bytes = request.bytes + (eventId === undefined ? 0 : Buffer.byteLength(`, ${memberOf(eventId, randomUUID())}`))
  if (bytes > eventBytesMax)
    throw callError('54000', 'the payload is too large', {
      detail: `With its idempotency key, it has ${bytes} bytes, and the limit is ${eventBytesMax}.`,
    })
  if (queued >= eventsMax)
    throw callError('53400', 'too many Lambda events are waiting for delivery', {
      hint: 'See allwrite.lambda_events for the cause.',
    })
}

const memberOf = (name: string, value: string): string => `${JSON.stringify(name)}: ${JSON.stringify(value)}`

/**
 * Adds a member to the text of a JSON object. Parsing the text would round large numbers. The member is the last one, so
 * it overrides another of the same name.
 */
function withMember(json: string, name: string, value: string): string {
  const open = json.trim().slice(0, -1).trimEnd()
  if (!open.startsWith('{')) return json
  return `${open}${open === '{' ? '' : ', '}${memberOf(name, value)}}`
}

/** Makes one attempt to deliver an event, under the current policy. @throws AllwriteError */
export async function sendEvent(
  { authorize, run }: AwsServices,
  event: LambdaEvent,
  signal: AbortSignal,
): Promise<void> {
  const target = await authorize(parseFunctionName(event))
  const payload = target.eventId === undefined ? event.payload : withMember(event.payload, target.eventId, event.id)
  const invocation = { target, payload, type: 'Event', logType: 'None', idempotencyKey: event.id } as const
  await run('invoke', { ...invocation, ...eventTimeouts }, signal)
}
