/**
 * Texts that are nothing but the end of a transaction block. The pool has no parser: a comment, or AND CHAIN, makes it any other statement.
 *
 * @module
 */
const nothingBut = (words: string): RegExp =>
  new RegExp(String.raw`^\s*(?:${words})(?:\s+(?:work|transaction))?\s*;?\s*$`, 'i')

export const commitText = nothingBut('commit|end')
export const rollbackText = nothingBut('rollback|abort')
/** Behind such a statement no block is open, though it is answered with an error. */
export const endText = nothingBut('commit|end|rollback|abort')
