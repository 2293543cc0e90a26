/**
 * The generators that reproduce a fault that is not fixed yet, each with the fault. The tests omit them, and so does
 * `npm run differential` unless it gets `--open-faults`. Remove an entry together with its fault.
 *
 * @module
 */
export const openFaults: Readonly<Record<string, string>> = {
  'writing-index': 'An index whose function writes becomes invalid on the other nodes (ADR 86).',
}
