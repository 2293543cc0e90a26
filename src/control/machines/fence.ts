/**
 * Appends the final fence of a removed node, which voids any of its entries that may still reach the journal (RULES 1).
 *
 * @module
 */
import { AllwriteError } from '../../core/errors.ts'
import { nodeId } from '../../core/ids.ts'
import { fenceNode } from '../../journal/fence.ts'
import { connectFileJournal } from '../../journal/file/client.ts'

/** The timeout for appending a fence, in ms. */
const fenceWithinMsMax = 10_000

/** Appends the final fence of a node whose processes have exited. Does nothing if the node never appended an entry. */
export async function fence(socketPath: string, id: number): Promise<void> {
  await using journal = connectFileJournal({ socketPath })
  const signal = AbortSignal.timeout(fenceWithinMsMax)
  try {
    await fenceNode(journal, nodeId(id), signal)
  } catch (cause) {
    throw new AllwriteError(
      'journal_unreachable',
      `n${id} is stopped but is still a member, because the journal is not responding`,
      {
        hint: `When the journal is available, repeat "allwrite remove n${id} --for-good", or start the node again.`,
        cause,
      },
    )
  }
}
