/**
 * `allwrite recover --for-good`: continues the cluster on this machine alone, after a majority of the machines was
 * lost.
 *
 * @module
 */
import type { Command } from 'commander'
import { AllwriteError } from '../../../core/errors.ts'
import { fieldsOf } from '../../json.ts'
import { dataOption, examples } from '../option.ts'
import { printProgress } from '../../terminal.ts'

export function addRecover(program: Command): void {
  program
    .command('recover')
    .description('recover the cluster on this machine alone, after the permanent loss of a majority of the machines')
    .option(
      '--for-good',
      'confirm that the other machines are permanently lost; commits that only they stored are lost too',
    )
    .addOption(dataOption())
    .addHelpText('after', examples('allwrite recover --for-good'))
    .action(async (options: unknown) => {
      const { data, forGood } = fieldsOf(options)
      const { readLocalJournalPosition, recoverSingleMachine } = await import('../../recovery/recovery.ts')
      if (forGood !== true) {
        throw new AllwriteError('configuration', '"allwrite recover" needs --for-good', {
          detail: `This machine has the journal up to position ${await readLocalJournalPosition(String(data))}. Commits that only the lost machines had will be lost. If those machines return and reach this one, they stop serving, and list these commits.`,
          hint: 'If a majority can come back, start those machines instead, and nothing is lost. If several machines are left, recover the one with the highest position, and let the others join it again.',
        })
      }
      await recoverSingleMachine(String(data), printProgress)
    })
}
