/**
 * The operator state: commands that stay in effect until they are reversed. It is persisted for a supervisor that
 * adopts the running processes.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import * as v from 'valibot'
import { lenient, wholeNumber } from '../../core/json-schema.ts'
import { pathsOf } from './cluster-dir.ts'
import { readJsonAs, writeJson } from '../json.ts'

const stateSchema = v.object({
  paused: lenient.flag,
  /** The nodes that were stopped or killed and must stay down. */
  stopped: lenient.listOf(wholeNumber),
  draining: lenient.listOf(wholeNumber),
})

export type OperatorState = Readonly<v.InferOutput<typeof stateSchema>>

export const emptyOperatorState: OperatorState = { paused: false, stopped: [], draining: [] }

const fileOf = (dir: string): string => join(pathsOf(dir).run, 'orders.json')

export const readOperatorState = (dir: string): OperatorState =>
  readJsonAs(stateSchema, fileOf(dir)) ?? emptyOperatorState

export const writeOperatorState = (dir: string, operatorState: OperatorState): void =>
  writeJson(fileOf(dir), operatorState)

/** Deletes the operator state when the cluster stops, so that the next start begins without it. */
export const clearOperatorState = (dir: string): void => rmSync(fileOf(dir), { force: true })
