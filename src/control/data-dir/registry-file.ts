/**
 * `DIR/machines.json`: this machine's copy of the registry, so that it can start while etcd is unreachable.
 *
 * @module
 */
import { join } from 'node:path'
import { AllwriteError } from '../../core/errors.ts'
import { readJson, writeJson } from '../json.ts'
import type { Registry } from '../model/registry.ts'

const pathOf = (dir: string): string => join(dir, 'machines.json')

/** Reads the cached copy. Returns undefined for a single-machine cluster. */
export const readRegistry = (dir: string): Registry | undefined => {
  const fields = readJson(pathOf(dir))
  return fields === undefined ? undefined : parseRegistry(fields, pathOf(dir))
}

export const writeRegistry = (dir: string, registry: Registry): void => writeJson(pathOf(dir), registry)

/** Checks only the version, which determines the shape, because only Allwrite writes the registry. */
export const parseRegistry = (value: object, where: string): Registry => {
  const registry: Registry = JSON.parse(JSON.stringify(value))
  if (registry.version === 1 || registry.version === 2) return registry
  throw new AllwriteError('configuration', `${where} was written by a newer version of Allwrite`)
}
