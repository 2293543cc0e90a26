/**
 * Measures how long another machine has sent no report. If its reports are overdue, a TCP handshake shows whether its kernel still
 * responds. A stalled machine is given more time than one that has lost its power or its network.
 *
 * @module
 */
import { connect, type Socket } from 'node:net'
import { silentMsMax, unreachableMsMax } from '../../liveness/silence.ts'
import { watchSilence, type SilenceWatch } from '../../liveness/timers.ts'

/** The silence after which the handshake starts, in ms. It equals two reports. */
const overdueMs = 500

export function watchMachineSilence(
  { host, port }: { readonly host: string; readonly port: number },
  onTick: () => void,
): SilenceWatch {
  let handshake: Socket | undefined
  let isReachable = false
  const silence = watchSilence((ms) => {
    if (ms >= overdueMs)
      handshake ??= connect({ host, port }, () => {
        isReachable = true
        handshake?.destroy()
      }).on('error', () => undefined)
    onTick()
  })
  const end = (): void => {
    handshake?.destroy()
    handshake = undefined
    isReachable = false
    silence.end()
  }
  return {
    get ms() {
      return isReachable || silence.ms < unreachableMsMax ? silence.ms : Math.max(silence.ms, silentMsMax)
    },
    end,
    [Symbol.dispose]() {
      end()
      silence[Symbol.dispose]()
    },
  }
}
