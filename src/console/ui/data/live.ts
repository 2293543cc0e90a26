/**
 * The live state of the cluster, which the server pushes. The stream is closed while the tab is hidden, so a forgotten
 * tab costs the cluster nothing.
 *
 * @module
 */
import { batch, signal } from '@preact/signals'
import type { Overview } from '../../api.ts'
import { apiPath, query, session } from './client.ts'

/** The server sends an event every second. After this much silence, the connection counts as lost, ms. */
const silenceMsMax = 5_000
const reconnectMs = 1_000

export const overview = signal<Overview | undefined>(undefined)

/** True while `overview` is out of date because the connection is lost. */
export const isDisconnected = signal(false)

/** Keeps `overview` current, and returns a function that stops doing so. */
export function followOverview(): () => void {
  let stream: EventSource | undefined
  let timer: number | undefined
  const close = (): void => {
    stream?.close()
    clearTimeout(timer)
  }
  const expectEvent = (): void => {
    clearTimeout(timer)
    timer = setTimeout(onLost, silenceMsMax)
  }
  const open = (): void => {
    close()
    if (document.hidden) return
    stream = new EventSource(`${apiPath}stream`)
    stream.addEventListener('error', onLost)
    stream.addEventListener('message', ({ data }: MessageEvent<string>) => {
      expectEvent()
      batch(() => {
        overview.value = JSON.parse(data) as Overview
        isDisconnected.value = false
      })
    })
    expectEvent()
  }
  const onLost = (): void => {
    close()
    isDisconnected.value = true
    timer = setTimeout(open, reconnectMs)
    // An EventSource does not report the HTTP status, so ask whether the session has ended.
    query('session', {}).then(
      (info) => (session.value = info),
      () => undefined,
    )
  }
  document.addEventListener('visibilitychange', open)
  open()
  return () => {
    document.removeEventListener('visibilitychange', open)
    close()
    overview.value = undefined
    isDisconnected.value = false
  }
}
