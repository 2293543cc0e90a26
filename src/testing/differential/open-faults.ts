/**
 * The generators that reproduce a fault that is not fixed yet, each with the fault. The tests omit them, and so does
 * `npm run differential` unless it gets `--open-faults`. Remove an entry together with its fault.
 *
 * @module
 */
export const openFaults: Readonly<Record<string, string>> = {
  'setval-in-backtrack': 'A backtrack of all tables treats setval() as a schema change, and is rejected (0A000).',
  'writing-index':
    'If autovacuum or an index build calls an index function that writes, its node is rebuilt (docs/sql.md).',
}
