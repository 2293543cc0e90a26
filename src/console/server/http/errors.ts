/**
 * Converts errors to the console's error responses.
 *
 * @module
 */
import { AllwriteError } from '../../../core/errors.ts'
import type { ApiError } from '../../api.ts'

/** An error with an explicit HTTP status. */
export class HttpError extends AllwriteError {
  readonly status: number

  constructor(status: number, message: string, hint?: string) {
    super('configuration', message, { hint })
    this.status = status
  }
}

export function toApiError(thrown: unknown): ApiError {
  const { code, message, detail, hint, sqlState } = AllwriteError.from(thrown)
  return {
    message,
    ...(detail !== undefined && { detail }),
    ...(hint !== undefined && { hint }),
    ...((code === 'postgres' || code === 'protocol') && { sqlState }),
  }
}

export function statusOf(thrown: unknown): number {
  if (thrown instanceof HttpError) return thrown.status
  const { code, sqlState } = AllwriteError.from(thrown)
  if (code === 'internal') return 500
  if (code === 'unavailable' || /^(?:08|53|57P)/.test(sqlState)) return 503
  // Invalid authorization specification, or insufficient privilege.
  return sqlState.startsWith('28') || sqlState === '42501' ? 403 : 400
}
