/**
 * Calls a Lambda function, or an HTTP function that aws.json names. A request is sent again only if it is certain that
 * the function has not run (ADR 80).
 *
 * @module
 */
import { request as httpRequest, type IncomingMessage } from 'node:http'
import { request as httpsRequest } from 'node:https'
import { setTimeout as delay } from 'node:timers/promises'
import { AllwriteError } from '../../../../core/errors.ts'
import { callError, undeliverableState } from '../errors.ts'
import { payloadBytesMax } from '../limits.ts'
import type { Argument, FunctionTarget } from '../targets.ts'
import { credentialsHintOf, describeFailure, httpStatusOf, openLambda, systemCodeOf } from './sdk.ts'

export interface Invocation {
  readonly target: FunctionTarget
  readonly payload: string
  readonly type: 'RequestResponse' | 'Event' | 'DryRun'
  readonly logType: 'None' | 'Tail'
  readonly context?: Argument
  readonly idempotencyKey?: string
  readonly connectMs: number
  readonly requestMs: number
}

export interface InvocationResult {
  readonly status: number | undefined
  /** JSON text, or undefined if the response was empty. */
  readonly payload: string | undefined
  readonly version?: string | undefined
  readonly log?: string | undefined
}

/** A result whose payload is not validated yet, and the function's error type if it failed. */
type Reply = InvocationResult & { readonly failure?: string | undefined }
type Send = (signal: AbortSignal) => Promise<Reply>

const attemptsMax = 3
const backoffMs = 100
/** The length of a failed function's response that the error quotes. */
const detailLengthMax = 8_192

async function prepareLambda({ target, payload, type, logType, context, connectMs }: Invocation): Promise<Send> {
  const { sdk, client } = await openLambda(target.region, connectMs)
  const input = {
    FunctionName: target.account === undefined ? target.name : `${target.account}:function:${target.name}`,
    Qualifier: target.qualifier,
    InvocationType: type,
    LogType: logType,
    ClientContext: context ? Buffer.from(context).toString('base64') : undefined,
    Payload: Buffer.from(payload),
  }
  return async (abortSignal) => {
    const output = await client.send(new sdk.InvokeCommand(input), { abortSignal })
    return {
      status: output.StatusCode,
      // Despite its type, an empty payload is null.
      payload: new TextDecoder().decode(output.Payload ?? undefined),
      version: output.ExecutedVersion,
      log: output.LogResult,
      failure: output.FunctionError,
    }
  }
}

/** Sends a POST on a new connection, which no idle timeout can have closed. Redirects are not followed. */
async function post(
  url: URL,
  { payload, type, idempotencyKey, connectMs }: Invocation,
  signal: AbortSignal,
): Promise<Reply> {
  if (type === 'DryRun') return { status: 204, payload: undefined }
  const headers = { 'Content-Type': 'application/json', ...(idempotencyKey && { 'Idempotency-Key': idempotencyKey }) }
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    const send = url.protocol === 'https:' ? httpsRequest : httpRequest
    const request = send(url, { method: 'POST', headers, agent: false, signal }, resolve)
    const timer = setTimeout(() => request.destroy(new DOMException('Connection timed out', 'TimeoutError')), connectMs)
    request.on('socket', (socket) => socket.once('connect', () => clearTimeout(timer)))
    request.on('close', () => clearTimeout(timer))
    request.on('error', reject).end(payload)
  })
  const status = response.statusCode ?? 0
  const failure = status >= 200 && status < 300 ? undefined : `HTTP ${status}`
  if (type === 'Event' && failure === undefined) {
    response.destroy()
    return { status, payload: undefined }
  }
  const chunks: Buffer[] = []
  let bytes = 0
  for await (const chunk of response as AsyncIterable<Buffer>) {
    if ((bytes += chunk.length) > payloadBytesMax)
      throw callError('54000', 'the response is too large', { detail: `The limit is ${payloadBytesMax} bytes.` })
    chunks.push(chunk)
  }
  return { status, payload: new TextDecoder().decode(Buffer.concat(chunks)), failure }
}

const wasNotRun = (thrown: unknown): boolean =>
  systemCodeOf(thrown) === 'ECONNREFUSED' || (thrown instanceof Error && thrown.name === 'TooManyRequestsException')

async function sendWithRetries(send: Send, signal: AbortSignal): Promise<Reply> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await send(signal)
    } catch (thrown) {
      if (attempt === attemptsMax || !wasNotRun(thrown)) throw thrown
      await delay(attempt * backoffMs, undefined, { signal })
    }
  }
}

/** Returns a response that is not JSON as a JSON string. */
function asJson(text: string | undefined): string | undefined {
  if (!text) return undefined
  try {
    JSON.parse(text)
    return text
  } catch {
    return JSON.stringify(text)
  }
}

/** The SDK also names a reset `TimeoutError`, but a reset has a system code. */
function isConnectFailure(thrown: unknown): boolean {
  const code = systemCodeOf(thrown)
  if (code === undefined) return thrown instanceof Error && thrown.name === 'TimeoutError'
  return ['ECONNREFUSED', 'ENOTFOUND', 'EAI_AGAIN', 'EHOSTUNREACH', 'ENETUNREACH'].includes(code)
}

/** Returns the client's message for a failed request, and a hint. */
function explainFailure(thrown: unknown, isTimeout: boolean): readonly [string, string | undefined] {
  if (isTimeout)
    return ['Request timed out', 'The function may still run. To wait longer, raise aws_lambda.request_timeout_ms.']
  if (isConnectFailure(thrown))
    return [
      'Unable to connect to endpoint',
      `Check that the node can reach the endpoint (${systemCodeOf(thrown) ?? 'timeout'}).`,
    ]
  return [describeFailure(thrown), credentialsHintOf(thrown)]
}

/**
 * Returns true if the event is too large or its function does not exist. For an HTTP function, 404 does not count,
 * because gateways also return it during a deployment.
 */
const isUndeliverable = ({ type, target }: Invocation, status: number | undefined): boolean =>
  type === 'Event' && (status === 413 || status === (target.url === undefined ? 404 : 410))

/**
 * Applications match error texts, so a function error and a failed connection have the message and DETAIL that Aurora's
 * user guide shows. Other details quote the SDK for JavaScript, and may differ from Aurora's.
 * @throws AllwriteError
 */
export async function invoke(invocation: Invocation, cancelled: AbortSignal): Promise<InvocationResult> {
  const { arn, url } = invocation.target
  // Loading the SDK does not count toward the timeout.
  const send: Send =
    url === undefined ? await prepareLambda(invocation) : (signal) => post(new URL(url), invocation, signal)
  cancelled.throwIfAborted()
  const stop = new AbortController()
  const timer = setTimeout(() => stop.abort(), invocation.requestMs)
  cancelled.addEventListener('abort', () => stop.abort())
  const { failure, payload, ...result } = await sendWithRetries(send, stop.signal)
    .catch((thrown: unknown) => {
      if (thrown instanceof AllwriteError) throw thrown
      const [reason, hint] = explainFailure(thrown, stop.signal.aborted)
      const sqlState = isUndeliverable(invocation, httpStatusOf(thrown)) ? undeliverableState : '58000'
      throw callError(sqlState, 'invoke API failed', { detail: `AWS Lambda client returned '${reason}'.`, hint })
    })
    .finally(() => clearTimeout(timer))
  if (failure === undefined) return { ...result, payload: asJson(payload) }
  throw callError(
    isUndeliverable(invocation, result.status) ? undeliverableState : '38000',
    'lambda invocation failed',
    {
      detail: `"${arn}" returned error "${failure}", details: "${payload?.slice(0, detailLengthMax) ?? ''}".`,
    },
  )
}
