/**
 * Formats the result of `allwrite verify` for a terminal. Pure.
 *
 * @module
 */
import type { Difference, NotChecked, Repair, VerificationReport } from '../../../../core/verification.ts'

const actions: Readonly<Record<Repair['action'], string>> = {
  repaired: 'was repaired online',
  overwritten: 'is equal again, because later commits replaced the rows',
  rebuild: 'is out of service, and will be rebuilt now',
  quarantined: 'is out of service, and will be rebuilt when no unresolved difference remains',
  none: 'was not changed, because it did not respond or is the last node in service',
}

const count = (number: number, one: string, many = `${one}s`): string =>
  `${number.toLocaleString('en-US')} ${number === 1 ? one : many}`

/** A key is user data, and could contain escape sequences for the terminal. */
const printable = (text: string): string => text.replaceAll(/\p{Cc}/gu, '?')

const differenceLines = ({ database, kind, name, position, groups, sampleKeys, repairs }: Difference): string[] => [
  `${kind === 'table' ? `table ${name} differs` : `the ${name} differ`} in database "${database}", at position ${position}`,
  `  nodes that agree: ${groups.map((group) => group.join(', ')).join(' | ')}`,
  ...sampleKeys.map((key) => `  ${key}`),
  ...repairs.flatMap(({ node, action, files }) => [
    `  ${node} ${actions[action]}`,
    ...files.map((file) => `  its differing rows are in ${file}`),
  ]),
  ...(repairs.length > 0
    ? []
    : ['  there is no majority, so nothing was changed; to name the correct node, run "allwrite verify --trust NODE"']),
]

const notCheckedLine = ({ node, database, object, reason }: NotChecked): string => {
  const parts = [object, database === undefined ? undefined : `database "${database}"`, node]
  return `not checked: ${parts.filter(Boolean).join(', ')}: ${reason}`
}

export function formatReport(report: VerificationReport): string {
  const { outcome, nodes, tables, rows, indexes, differences, corruptIndexes, notChecked } = report
  const seconds = (Date.parse(report.finishedAt) - Date.parse(report.startedAt)) / 1000
  const checked = [
    count(tables, 'table'),
    count(rows, 'row'),
    ...(indexes > 0 ? [count(indexes, 'index', 'indexes')] : []),
  ]
  const conclusion = {
    equal: 'the nodes are equal',
    different: `found ${count(differences.length + corruptIndexes.length, 'difference')}`,
    incomplete: 'found no difference, but the verification is incomplete',
  }[outcome]
  const lines = [
    ...differences.flatMap(differenceLines),
    ...corruptIndexes.flatMap(({ database, name, node, message }) => [
      `index ${name} in database "${database}" is corrupt on ${node}: ${message}`,
      `  connect to ${node} and run REINDEX INDEX CONCURRENTLY ${name}, then run "allwrite verify --amcheck"`,
    ]),
    ...notChecked.map(notCheckedLine),
    `${conclusion} (${checked.join(', ')} on ${nodes.join(', ')}; ${seconds.toFixed(1)} s)`,
  ]
  return `${lines.map(printable).join('\n')}\n`
}
