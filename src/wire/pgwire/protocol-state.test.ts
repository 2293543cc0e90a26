import { deepEqual, equal, throws } from 'node:assert/strict'
import { test } from 'node:test'
import { typeByte } from './frames.ts'
import { ProtocolState, type MessageKind } from './protocol-state.ts'

/** A word is a sent message, and a letter or digit is a received one. */
function play(events: string) {
  const outcomes: string[] = []
  const state = new ProtocolState<{ kind: MessageKind }>(({ kind }, outcome) => outcomes.push(`${kind} ${outcome}`))
  for (const event of events.split(' ')) {
    if (event.length === 1) state.receive(typeByte(event), typeByte('T'))
    else state.send({ kind: event as MessageKind })
  }
  return { state, outcomes: outcomes.join(', ') }
}

for (const [promise, events, outcomes, phase] of [
  ['a Flush leaves the batch open', 'parse describe flush 1 t T', 'parse answered, describe answered', 'batch'],
  ['a Query has any number of results', 'query T D C C E Z', 'query answered', 'ready'],
  [
    'an error skips only its own batch',
    'parse bind sync close sync E Z 3 Z',
    'parse failed, bind skipped, sync answered, close answered, sync answered',
    'ready',
  ],
  ['a failed batch skips later messages, even a Query', 'bind E query', 'bind failed, query skipped', 'skipping'],
  ['a failed commit still answers its Sync', 'execute sync C E Z', 'execute answered, sync answered', 'ready'],
  [
    'a COPY ignores every Sync before the end of its data',
    'execute sync G copyData sync copyEnd sync C Z',
    'sync skipped, sync skipped, execute answered, sync answered',
    'ready',
  ],
  ['a failed COPY of a batch waits for a Sync', 'execute G E copyData copyEnd', 'execute failed', 'skipping'],
  ['a failed COPY of a Query ends the request', 'query G E Z copyEnd', 'query answered', 'ready'],
] as const) {
  test(promise, () => {
    const played = play(events)
    deepEqual([played.outcomes, played.state.phase, played.state.outstanding], [outcomes, phase, []])
  })
}

test('the status is that of the last ReadyForQuery', () => {
  equal(play('query C').state.status, typeByte('I'))
  equal(play('query C Z').state.status, typeByte('T'))
})

test('a response that no message can have is a protocol violation', () => {
  for (const events of ['Z', 'parse 2', 'execute sync Z', 'sync C', 'bind E E'])
    throws(() => play(events), /unexpected message/, events)
})
