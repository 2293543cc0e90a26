/** Responses that no etcd here gives on demand, from a mock gRPC server. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { test } from 'node:test'
import { listMembers } from '../etcd/index.ts'
import { Members } from '../journal/etcd/members.ts'
import { bytesField, encode, messageField, numberField } from '../journal/etcd/protobuf.ts'
import { openMachine } from './etcd-machine.ts'

const failedPrecondition = 9

/** Answers every request with this message, or rejects it with FAILED_PRECONDITION and this text. Without either, it hangs. */
const mockMember = async (answer?: Buffer | string): Promise<{ readonly name: string } & Disposable> => {
  const server = createServer((request, response) => {
    request.resume()
    if (answer === undefined) return
    if (typeof answer === 'string') {
      response.writeHead(200, { 'grpc-status': failedPrecondition, 'grpc-message': answer }).end()
      return
    }
    response.addTrailers({ 'grpc-status': 0 })
    response.end(Buffer.concat([Buffer.of(0, 0, 0, 0, answer.length), answer]))
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  return { name: `127.0.0.1:${(server.address() as AddressInfo).port}`, [Symbol.dispose]: () => void server.close() }
}

test('a request that an etcd 3.6 learner rejects goes to the next member, and other rejections do not', async () => {
  using learner = await mockMember('etcdserver: rpc not supported for learner')
  using unwilling = await mockMember('etcdserver: too many learner members in cluster')
  using voter = await mockMember(encode(messageField(1, numberField(1, 77))))
  assert.equal((await listMembers({ members: [learner.name, voter.name], tls: undefined })).cluster, 77n)
  await assert.rejects(listMembers({ members: [unwilling.name, voter.name], tls: undefined }), { detail: /too many/ })
})

test(
  'an overdue request goes to a new leader before it times out, although other members hang',
  { timeout: 30_000 },
  async (context) => {
    using lost = await mockMember()
    using hung = await mockMember()
    using leader = await mockMember(encode(messageField(1, numberField(2, 7)), numberField(4, 7)))
    const members = new Members({ members: [lost.name, hung.name, leader.name], tls: undefined })
    using _ = { [Symbol.dispose]: () => members.close() }
    const onNewLeader = (members.onNewLeader = context.mock.fn(() => undefined))
    context.mock.timers.enable({ apis: ['setTimeout'] })
    const asked = members.request('KV/Txn', Buffer.alloc(0), context.signal)
    context.mock.timers.tick(100)
    await asked
    assert.equal(onNewLeader.mock.callCount(), 1)
  },
)

test('the journal refuses an external etcd in which any member runs 3.5.0 to 3.5.2', async () => {
  using good = await mockMember(encode(bytesField(2, '3.5.16')))
  using bad = await mockMember(encode(bytesField(2, '3.5.2')))
  await assert.rejects(openMachine({ url: `etcd://${good.name},${bad.name}` }), {
    code: 'configuration',
    detail: `The etcd member at ${bad.name} is version 3.5.2.`,
  })
})
