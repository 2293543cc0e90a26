/**
 * Parses the JSON of documents that contain policies. Pure.
 *
 * @module
 */
import { AllwriteError } from '../core/errors.ts'

const invalid = (what: string, problem: string, hint?: string): AllwriteError =>
  new AllwriteError('configuration', `${what} is invalid: ${problem}`, { hint })

/**
 * @param what the name of the document in errors
 * @throws AllwriteError configuration, naming the line
 */
export function parseStrictJson(text: string, what: string): unknown {
  let value: unknown
  try {
    value = JSON.parse(text)
  } catch (thrown) {
    // The parser's own message quotes the text, which may contain a secret URL.
    const offset = /at position (\d+)/.exec(String(thrown))?.[1]
    const where = offset === undefined ? 'the file' : `line ${lineAt(text, Number(offset))}`
    throw invalid(what, `${where} is not valid JSON`, 'JSON allows no comments and no trailing commas.')
  }
  rejectDuplicateMembers(text, what)
  return value
}

const lineAt = (text: string, offset: number): number => text.slice(0, offset).split('\n').length

/** `JSON.parse` keeps only the last of two members with the same name, which could drop a Deny statement. */
function rejectDuplicateMembers(validJson: string, what: string): void {
  const openObjects: Set<unknown>[] = []
  for (const { 0: token, 1: name, 2: colon, index } of validJson.matchAll(/("(?:[^"\\]|\\.)*")(\s*:)?|[{}]/g)) {
    if (token === '{') openObjects.push(new Set())
    if (token === '}') openObjects.pop()
    if (name === undefined || colon === undefined) continue
    if (openObjects.at(-1)?.has(JSON.parse(name)))
      throw invalid(what, `line ${lineAt(validJson, index)} repeats the member ${name}`)
    openObjects.at(-1)?.add(JSON.parse(name))
  }
}
