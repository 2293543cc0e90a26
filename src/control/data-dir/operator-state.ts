/**
 * The operator state: commands that stay in effect until they are reversed. It is persisted for a supervisor that
 * adopts the running processes.
 *
 * @module
 */
import { rmSync } from 'node:fs'
import { join } from 'node:path'
import { pathsOf } from './cluster-dir.ts'
import { readJson, writeJson } from '../json.ts'

export interface OperatorState {
  readonly paused: boolean
  /** The nodes that were stopped or killed and must stay down. */
  readonly stopped: readonly number[]
  readonly draining: readonly number[]
}

export const emptyOperatorState: OperatorState = { paused: false, stopped: [], draining: [] }

const fileOf = (dir: string): string => join(pathsOf(dir).run, 'orders.json')

export const readOperatorState = (dir: string): OperatorState => {
  const { paused, stopped, draining } = readJson(fileOf(dir)) ?? {}
  return { paused: paused === true, stopped: numbers(stopped), draining: numbers(draining) }
}

export const writeOperatorState = (dir: string, operatorState: OperatorState): void =>
  writeJson(fileOf(dir), operatorState)

/** Deletes the operator state when the cluster stops, so that the next start begins without it. */
export const clearOperatorState = (dir: string): void => rmSync(fileOf(dir), { force: true })

const numbers = (value: unknown): readonly number[] =>
  Array.isArray(value) ? value.filter((item): item is number => typeof item === 'number') : []
