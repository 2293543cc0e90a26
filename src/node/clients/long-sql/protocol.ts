/**
 * The calls between a session thread and its parser thread.
 *
 * @module
 */
import type { ClassifiedQuery, SessionFacts } from '../../statement/contract.ts'
import type { CatalogSummary, DatabaseService } from '../protocol.ts'

export const parserServiceName = 'parser'

export interface Job {
  readonly text: string
  readonly facts: SessionFacts
  readonly summary: CatalogSummary
  readonly catalogState: number
}

export interface ParserService {
  /** @param catalog the name under which the session thread serves the job's {@link CatalogService} */
  classify(job: Job, catalog: number): Promise<ClassifiedQuery>
}

export type CatalogService = Pick<DatabaseService, 'lookUp' | 'effectsOf'>
