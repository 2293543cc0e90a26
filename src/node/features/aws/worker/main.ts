/**
 * The entry point of the worker thread, which does all HTTP, compression and formatting for S3 and Lambda. The agent's
 * own thread may import only types from this directory.
 *
 * @module
 */
import { parentPort } from 'node:worker_threads'
import { callError, errorDataOf, type ErrorData } from '../errors.ts'
import { download } from './download.ts'
import { Export, type ExportOptions } from './export.ts'
import { invoke } from './invoke.ts'
import { profileRegion } from './sdk.ts'
import { S3Upload } from './upload.ts'

const openExports = new Map<string, Export>()

function exportOf(id: string): Export {
  const found = openExports.get(id)
  if (found === undefined) throw callError('58000', 'the export to S3 was interrupted')
  return found
}

const operations = {
  profileRegion: (_input: undefined) => profileRegion(),
  invoke,
  download,
  exportOpen({ id, kmsKey, ...options }: ExportOptions & { id: string; kmsKey: string | undefined }): void {
    openExports.set(id, new Export(options, (location) => new S3Upload(location, kmsKey, options.format.gzip)))
  },
  exportWrite: ({ id, base64 }: { id: string; base64: string }) => exportOf(id).write(Buffer.from(base64, 'base64')),
  exportFinish: ({ id }: { id: string }) => exportOf(id).finish(),
  /** Also interrupts a write or a completion that is in progress. */
  async exportClose({ id }: { id: string }): Promise<void> {
    const closing = openExports.get(id)
    openExports.delete(id)
    await closing?.abort()
  },
}

export type Operations = typeof operations

/** A request without `call` cancels the operation with that ID. */
export interface WorkerRequest {
  readonly id: number
  readonly call?: { readonly operation: keyof Operations; readonly input: unknown }
}

export interface WorkerResponse {
  readonly id: number
  readonly result?: unknown
  readonly error?: ErrorData
}

const running = new Map<number, AbortController>()

async function handle({ id, call }: WorkerRequest): Promise<void> {
  if (call === undefined) return running.get(id)?.abort()
  const controller = new AbortController()
  running.set(id, controller)
  const operation = operations[call.operation] as (input: unknown, signal: AbortSignal) => unknown
  let response: WorkerResponse
  try {
    response = { id, result: await operation(call.input, controller.signal) }
  } catch (thrown) {
    response = { id, error: errorDataOf(thrown) }
  }
  running.delete(id)
  return parentPort?.postMessage(response, [])
}

parentPort?.on('message', (request: WorkerRequest) => void handle(request))
