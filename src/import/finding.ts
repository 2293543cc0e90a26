/**
 * A result of the check, and the formatting of sizes and lists for messages.
 *
 * @module
 */

export interface Finding {
  /** An error prevents the import. A warning describes something that will differ. */
  readonly severity: 'error' | 'warning'
  readonly message: string
  readonly remedy: string
}

export const error = (message: string, remedy: string): Finding => ({ severity: 'error', message, remedy })
export const warning = (message: string, remedy: string): Finding => ({ severity: 'warning', message, remedy })

export const formatFinding = ({ severity, message, remedy }: Finding): string => `${severity}: ${message}\n  ${remedy}`

const listedMax = 20

export const formatList = (items: readonly string[], separator = ', '): string =>
  items.slice(0, listedMax).join(separator) +
  (items.length > listedMax ? `${separator}and ${items.length - listedMax} more` : '')

/** Returns one finding that lists the items after its message, or none if there are no items. */
export const about = (items: readonly string[], finding: Finding): Finding[] =>
  items.length === 0 ? [] : [{ ...finding, message: `${finding.message}: ${formatList(items)}` }]

export const formatSize = (bytes: number): string =>
  bytes < 2 ** 30 ? `${Math.ceil(bytes / 2 ** 20)} MiB` : `${(bytes / 2 ** 30).toFixed(1)} GiB`
