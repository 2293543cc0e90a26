/**
 * A difference between the cluster and the plain server.
 *
 * @module
 */

export class Failure extends Error {
  /** Identifies the kind of failure. It has no value that changes when the history is shrunk. */
  readonly signature: string

  constructor(signature: string, detail: string) {
    super(detail)
    this.signature = signature
  }
}

/** Removes the numbers and quoted names from an error message, so that it can be part of a signature. */
export const generalize = (message: string): string =>
  message
    .replaceAll(/"[^"]*"/g, '"…"')
    .replaceAll(/\d+/g, 'N')
    .slice(0, 160)

const shownMax = 4
const lineLengthMax = 400

/** Returns the lines of `lines` that `others` lacks. A repeated line counts each time. */
export const surplus = (lines: readonly string[], others: readonly string[]): string[] => {
  const counts = new Map<string, number>()
  for (const line of others) counts.set(line, (counts.get(line) ?? 0) + 1)
  return lines.filter((line) => {
    const count = counts.get(line) ?? 0
    counts.set(line, count - 1)
    return count <= 0
  })
}

/** Describes how two multisets of lines differ. Returns '' if they are equal. */
export const describeDifference = (
  expected: readonly string[],
  actual: readonly string[],
  name: string,
  expectedName = 'the plain server',
): string => {
  const show = (side: string, lines: readonly string[]): string[] => [
    ...lines.slice(0, shownMax).map((line) => `only on ${side}: ${line.slice(0, lineLengthMax)}`),
    ...(lines.length > shownMax ? [`and ${lines.length - shownMax} more`] : []),
  ]
  return [...show(expectedName, surplus(expected, actual)), ...show(name, surplus(actual, expected))].join('\n')
}
