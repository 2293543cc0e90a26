/**
 * Formats the entries of the agent log. For `--log-format text`, it converts a line of pino's JSON to text, with an
 * error's stack trace below it. Pure.
 *
 * @module
 */
import pino from 'pino'
import { fieldsOf } from '../json.ts'

/** The context of a PostgreSQL error quotes the whole statement, which may hold megabytes of rows. */
const errorFieldLengthMax = 4_096

/** Converts an error to the fields of a log entry, and shortens long ones. */
export function serializeError(error: Error): unknown {
  const serialized: unknown = pino.stdSerializers.err(error)
  if (!(error instanceof Error)) return serialized
  return Object.fromEntries(
    Object.entries(fieldsOf(serialized)).map(([name, value]) => [
      name,
      typeof value === 'string' && value.length > errorFieldLengthMax
        ? `${value.slice(0, errorFieldLengthMax)}…`
        : value,
    ]),
  )
}

/** Formats one entry, for example `2026-01-31T12:00:00.000Z n1 INFO  server is up position=0`. */
export function formatLogLine(line: string): string {
  const { time, level, node, msg, err, ...rest } = fieldsOf(JSON.parse(line))
  const { stack, message } = fieldsOf(err)
  const label = (pino.levels.labels[Number(level)] ?? String(level)).toUpperCase().padEnd(5)
  const values = Object.entries(rest).map(([name, value]) => `${name}=${JSON.stringify(value)}`)
  const words = [node, label, msg].filter((word) => typeof word === 'string')
  const head = [new Date(Number(time)).toISOString(), ...words, ...values]
  const below = err === undefined ? '' : `\n${String(stack ?? message)}`.replaceAll('\n', '\n    ')
  return `${head.join(' ')}${below}\n`
}
