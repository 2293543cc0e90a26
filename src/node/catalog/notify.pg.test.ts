/** A node delivers the notifications of other nodes even if a listener has stalled. */
// test:full only: too slow for every commit.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { test } from 'node:test'
import { startPair } from './testing/server-pair.ts'

test('a listener that fills the notification queue is disconnected, and the others miss nothing', async (context) => {
  const pair = await startPair(undefined, { max_notify_queue_pages: '64' })
  context.after(() => pair.close())
  const [{ agent, user: attentive, bob: stalled }] = pair.nodes
  for (const client of [attentive, stalled]) await client.query('LISTEN news')
  await stalled.query('BEGIN')
  const disconnected = once(stalled, 'error')
  // Each notification fills a page.
  for (let number = 0; number < 100; number++) {
    const heard = once(attentive, 'notification')
    const payload = String(number).padEnd(7900)
    await agent.query(`SELECT allwrite.deliver('news', $1)`, [payload])
    assert.equal((await heard)[0].payload, payload)
  }
  assert.equal((await disconnected)[0].code, '57P01')
})
