/**
 * Runs one seeded schedule of the control plane (docs/design/testing.md). It checks that:
 *
 * 1. at most one cluster forms (supervisor.ts), and one history wins;
 * 2. no planned step takes the quorum, the last serving node or the last copy (world.ts);
 * 3. no acknowledged commit disappears without being listed, unless its disk was wiped before a recovery;
 * 4. all machines accept each other's keys and formats (rollouts.ts);
 * 5. the cluster converges once the faults stop. It may need an operator only after a lost disk or a recovery.
 *
 * @module
 */
import assert from 'node:assert/strict'
import { createRandom, type Random } from '../../../core/testing/random.ts'
import { voterCountFor } from '../../../etcd/membership-plan.ts'
import { database, type Member } from './member.ts'
import { Operator } from './operator.ts'
import { lastVersion } from './rollouts.ts'
import { Scheduler } from './scheduler.ts'
import { Supervisor } from './supervisor.ts'
import { World, type Host } from './world.ts'

/** Five machines that join one after the other need most of this time, in ms. */
const convergenceMsMax = 240_000
const repairsMax = 3

function isConverged({ hosts, isUpgraded }: World<Member>): boolean {
  const etcd = hosts[0]?.data?.etcd
  const writeNode = etcd?.writeNodes.assignments[0]?.node
  const isHealthy = ({ supervisor }: Host<Member>): boolean => {
    const member = supervisor?.member
    const chosen = member?.writeNodes.of(database, ({ serving }) => serving)?.id
    return (
      member?.data.etcd === etcd &&
      member?.node === 'serving' &&
      chosen === writeNode &&
      member.lease.announced.length === 0
    )
  }
  const voters = etcd?.members.filter(
    ({ id, isLearner }) => !isLearner && hosts.some(({ data }) => data?.memberId === id),
  )
  return (
    hosts.every(isHealthy) &&
    etcd?.registry.machines.length === hosts.length &&
    etcd.registry.rotation === undefined &&
    (!isUpgraded || etcd.registry.clusterVersion?.current === lastVersion) &&
    voters?.length === voterCountFor(hosts.length) &&
    etcd.members.length === hosts.length
  )
}

async function converges(world: World<Member>, operator: Operator): Promise<boolean> {
  const { scheduler } = world
  for (const untilMs = scheduler.nowMs + convergenceMsMax; scheduler.nowMs < untilMs; await scheduler.sleep(5_000)) {
    if (isConverged(world)) return true
    operator.restoreNodes()
    operator.finishRotation()
  }
  return false
}

/** Each schedule uses only some kinds of events, so that rare combinations of them occur. */
function chooseEvents(world: World<Member>, operator: Operator, random: Random): (() => Promise<unknown>)[] {
  const { hosts } = world
  const any = (): Host<Member> => random.pick(hosts)
  const command = () => random.pick(['remove', 'drain', 'restart'] as const)
  const all = [
    () => operator.crash(any()),
    () => operator.partition(any()),
    () => operator.loseDisks(random.chance(0.8) ? [any()] : hosts),
    () => operator.takeNode(any(), command()),
    () => Promise.all(hosts.map((host) => operator.takeNode(host, command()))),
    () => Promise.all(hosts.filter(() => random.chance(0.6)).map((host) => operator.stopAndStart(host))),
    () => operator.recoverAfterOutage(any()),
    () => operator.rotate(any()),
    async () => (world.isUpgraded = true),
  ]
  return random.chance(0.1) ? [] : all.filter(() => random.chance(0.35))
}

async function schedule(world: World<Member>): Promise<void> {
  const { scheduler, hosts } = world
  const { random } = scheduler
  const operator = new Operator(world)
  for (const host of hosts)
    scheduler.spawn(scheduler.sleep(random.next() * 3_000).then(() => Supervisor.start(world, host)))
  if (random.chance(0.7)) assert(await converges(world, operator), 'no cluster forms')
  const events = chooseEvents(world, operator, random)
  const untilMs = scheduler.nowMs + random.pick([5_000, 30_000, 60_000])
  if (events.length === 0) await operator.replaceDisksInTurn(() => scheduler.nowMs > untilMs + convergenceMsMax)
  for (let left = events.length === 0 ? 0 : 1 + random.int(8); left > 0; left--)
    scheduler.spawn(scheduler.sleep(random.next() * (untilMs - scheduler.nowMs)).then(random.pick(events)))
  // The longest event ends within this time.
  await scheduler.sleep(events.length === 0 ? 0 : untilMs - scheduler.nowMs + 45_000)
  for (const host of hosts) Supervisor.start(world, host)
  world.note('the faults stop')
  for (let repairs = 0; !(await converges(world, operator)); repairs++) {
    assert(operator.mayNeedRepair && repairs < repairsMax, 'the cluster does not converge')
    await operator.repair()
  }
  const kept = new Set([...(hosts[0]?.data?.etcd.log ?? []), ...hosts.flatMap(({ aside }) => aside)])
  const isRestarted = operator.hasRecovered || operator.mayNeedRepair
  const lost = world.acknowledged.filter((id) => !kept.has(id) && !(isRestarted && operator.wiped.has(id)))
  assert.deepEqual(lost, [], 'acknowledged commits are lost, and not listed')
}

/** @returns the events of the schedule. @throws an error that lists them, if a check fails */
export async function simulate(seed: number): Promise<readonly string[]> {
  const random = createRandom(seed)
  const world = new World<Member>(new Scheduler(random), random.pick([3, 3, 3, 5]), random.chance(0.5))
  await world.scheduler.run(schedule(world)).catch((cause: unknown) => {
    const message = cause instanceof Error ? cause.message : String(cause)
    throw new Error(`ALLWRITE_TEST_SEED=${seed}: ${message}\n${world.trace.slice(-60).join('\n')}`, { cause })
  })
  return world.trace
}
