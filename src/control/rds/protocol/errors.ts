/**
 * The errors of the RDS API. Clients and their waiters match on the exact code and HTTP status.
 *
 * @module
 */
import { SignatureError } from '../../../aws/sigv4.ts'
import { AllwriteError } from '../../../core/errors.ts'

const httpStatuses = {
  AccessDenied: 403,
  DBClusterBacktrackNotFoundFault: 404,
  DBClusterEndpointAlreadyExistsFault: 400,
  DBClusterEndpointNotFoundFault: 400,
  DBClusterEndpointQuotaExceededFault: 403,
  DBClusterNotFoundFault: 404,
  DBClusterSnapshotAlreadyExistsFault: 400,
  DBClusterSnapshotNotFoundFault: 404,
  DBInstanceAlreadyExists: 400,
  DBInstanceNotFound: 404,
  DBProxyAlreadyExistsFault: 400,
  DBProxyNotFoundFault: 404,
  DBProxyQuotaExceededFault: 400,
  DBProxyTargetAlreadyRegisteredFault: 400,
  DBProxyTargetGroupNotFoundFault: 404,
  DBProxyTargetNotFoundFault: 404,
  GlobalClusterNotFoundFault: 404,
  IncompleteSignature: 400,
  InstanceQuotaExceeded: 400,
  InternalFailure: 500,
  InvalidAction: 400,
  InvalidClientTokenId: 403,
  InvalidDBClusterEndpointStateFault: 400,
  InvalidDBClusterSnapshotStateFault: 400,
  InvalidDBClusterStateFault: 400,
  InvalidDBInstanceState: 400,
  InvalidDBProxyStateFault: 400,
  InvalidGlobalClusterStateFault: 400,
  InvalidParameterCombination: 400,
  InvalidParameterValue: 400,
  MissingAuthenticationToken: 403,
  MissingParameter: 400,
  RequestExpired: 400,
  ServiceUnavailable: 503,
  SignatureDoesNotMatch: 403,
  SnapshotQuotaExceeded: 400,
  Throttling: 400,
} as const

export type RdsErrorCode = keyof typeof httpStatuses

const signatureCodes = {
  missing: 'MissingAuthenticationToken',
  malformed: 'IncompleteSignature',
  expired: 'RequestExpired',
} as const

export class RdsError extends Error {
  readonly code: RdsErrorCode

  constructor(code: RdsErrorCode, message: string) {
    super(message)
    this.code = code
  }

  get httpStatus(): number {
    return httpStatuses[this.code]
  }

  static from(thrown: unknown): RdsError {
    if (thrown instanceof RdsError) return thrown
    if (thrown instanceof SignatureError) return new RdsError(signatureCodes[thrown.kind], thrown.message)
    const { code } = AllwriteError.from(thrown)
    if (code === 'configuration') return invalidValue(errorText(thrown))
    return new RdsError(code === 'internal' ? 'InternalFailure' : 'ServiceUnavailable', errorText(thrown))
  }
}

export const invalidValue = (message: string): RdsError => new RdsError('InvalidParameterValue', message)

/** Returns an error's message, detail and hint as one line. */
export function errorText(thrown: unknown): string {
  const { message, detail, hint } = AllwriteError.from(thrown)
  return [`${message.replace(/\.$/, '')}.`, detail, hint].filter(Boolean).join(' ')
}
