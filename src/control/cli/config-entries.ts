/**
 * Parses the text of a `--config` file into entries. Pure.
 *
 * The file is a YAML mapping. Earlier releases read it line by line as `option: value` and accepted some text that is not YAML, such as uneven
 * indentation, `zone:a` or `listen: ::`. If the document is not a valid mapping, it is still read that way.
 *
 * @module
 */
import { isMap, isScalar, isSeq, LineCounter, parseDocument, type Scalar } from 'yaml'

/** Scalars stay text, so that `zone: 007` is not the number 7. A list is a sequence, or a mapping written as `NAME=VALUE` items. */
export type ConfigValue = string | readonly string[]

export type ConfigEntry = { readonly line: number } & (
  | { readonly name: string; readonly value: ConfigValue }
  | { readonly error: string }
)

/** @param text with `\n` line endings */
export function parseConfigEntries(text: string): readonly ConfigEntry[] {
  const entries = parseYaml(text)
  // Earlier releases knew no lists or document markers, so YAML's errors are the relevant ones for a file that has them.
  if (entries.every((entry) => 'name' in entry) || /^\s*-/m.test(text)) return entries
  return text.split('\n').flatMap((line, index) => parseLine(line).map((entry) => ({ ...entry, line: index + 1 })))
}

function parseYaml(text: string): readonly ConfigEntry[] {
  const lineCounter = new LineCounter()
  const lineAt = (offset: number): number => lineCounter.linePos(offset).line
  const { contents, errors, warnings } = parseDocument(text, {
    schema: 'failsafe',
    uniqueKeys: false,
    prettyErrors: false,
    lineCounter,
  })
  const problems = [...errors, ...warnings]
  if (problems.length > 0) return problems.map(({ pos, message }) => ({ line: lineAt(pos[0]), error: message }))
  if (contents === null || (isScalar(contents) && contents.value === '')) return []
  if (!isMap(contents)) return [{ line: lineAt(contents.range[0]), error: 'expected "option: value"' }]
  return contents.items.map(({ key, value: node }) => {
    const [line, name, value] = [lineAt(key.range[0]), String(key), valueOf(node)]
    // YAML would append a line that is indented too far to the previous value.
    const isContinued =
      isScalar(node) && node.type === 'PLAIN' && text.slice(node.range[0], node.range[1]).includes('\n')
    return value === undefined || isContinued
      ? { line, error: `"${name}" has an invalid value` }
      : { line, name, value }
  })
}

function valueOf(node: unknown): ConfigValue | undefined {
  if (isScalar(node)) return textOf(node)
  const items = isSeq(node)
    ? node.items.map((item) => (isScalar(item) ? textOf(item) : undefined))
    : isMap(node)
      ? node.items.map(({ key, value }) => (isScalar(value) ? `${String(key)}=${textOf(value)}` : undefined))
      : [undefined]
  return items.every((item) => item !== undefined) ? items : undefined
}

/** YAML's null becomes the empty text. */
const textOf = ({ type, value }: Scalar): string =>
  type === 'PLAIN' && /^(?:~|null|Null|NULL)$/.test(String(value)) ? '' : String(value)

function parseLine(text: string): readonly ConfigEntry[] {
  if (/^\s*(?:#|$)/.test(text)) return []
  const [, name, quoted, bare = ''] = /^\s*([a-z-]+)\s*:\s*(?:"([^"]*)"|(.*?))\s*(?:\s#.*)?$/.exec(text) ?? []
  if (name === undefined) return [{ line: 1, error: 'expected "option: value"' }]
  if (quoted !== undefined) return [{ line: 1, name, value: quoted }]
  // Quotes and brackets are never part of a value.
  return /^['"[{]|^(?:~|null)$/.test(bare)
    ? parseYaml(text.trim().replace(':', ': '))
    : [{ line: 1, name, value: bare }]
}
