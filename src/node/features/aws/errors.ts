/** The errors of calls to S3 and Lambda, and their form in messages between threads and in responses to a backend. */
import { AllwriteError, type ErrorDetails } from '../../../core/errors.ts'

export const callError = (sqlState: string, message: string, details: ErrorDetails = {}): AllwriteError =>
  new AllwriteError('unavailable', message, { ...details, sqlState })

export const invalidArgument = (message: string, hint?: string): AllwriteError => callError('22023', message, { hint })

/** The SQLSTATE of a failed delivery that no retry can fix. It never reaches a client. */
export const undeliverableState = '22000'

export type ErrorData = Pick<AllwriteError, 'sqlState' | 'message' | 'detail' | 'hint'>

export function errorDataOf(thrown: unknown): ErrorData {
  const { sqlState, message, detail, hint } = AllwriteError.from(thrown)
  return { sqlState, message, detail, hint }
}

/** Replaces the characters that PostgreSQL's text type cannot store: NUL and unpaired surrogates. */
export const storableText = (text: string): string => text.replaceAll(/[\0\p{Cs}]/gu, '\uFFFD')
