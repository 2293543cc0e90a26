/**
 * Options that select the recovery target of a new cluster: a timestamp or a journal position.
 *
 * @module
 */
import type { Option } from 'commander'
import type { RestoreTarget } from '../../backup/index.ts'
import { AllwriteError } from '../../core/errors.ts'
import { position as toPosition } from '../../core/ids.ts'
import type { Fields } from '../json.ts'
import { checkedOption } from './option.ts'
import { parseTime } from '../config/time.ts'

/**
 * Returns the target options, which are mutually exclusive.
 * @param time the command's name for the option that takes a timestamp
 */
export const recoveryTargetOptions = (time: 'at' | 'time'): readonly Option[] => {
  const options = [
    checkedOption(
      `--${time} <time>`,
      'recovery target time, such as "10m ago", 14:30, "yesterday 14:30", "2026-05-01 14:30" (local time) or 2026-05-01T12:30:00Z',
      undefined,
      (text) => parseTime(text, Date.now()),
    ),
    checkedOption('--position <n>', 'recover up to and including this journal position', undefined, parsePosition),
    checkedOption('--before <n>', 'recover up to, but not including, this journal position', undefined, parsePosition),
  ]
  const names = options.map((option) => option.attributeName())
  for (const option of options) option.conflicts(names.filter((name) => name !== option.attributeName()))
  return options
}

export const readRecoveryTarget = ({ at, time = at, position, before }: Fields): RestoreTarget => {
  if (typeof time === 'number') return { kind: 'time', ms: time }
  if (typeof position === 'number') return { kind: 'position', position: toPosition(position) }
  if (typeof before === 'number') return { kind: 'position', position: toPosition(before - 1) }
  return { kind: 'end' }
}

function parsePosition(text: string): number {
  const value = Number(text)
  if (/^\d+$/.test(text) && value > 0 && Number.isSafeInteger(value)) return value
  throw new AllwriteError('configuration', `invalid position: "${text}"`, {
    detail: 'Expected a positive integer.',
  })
}
