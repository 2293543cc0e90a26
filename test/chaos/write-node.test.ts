/** Runs workloads through the cluster endpoint while its write node moves and nodes are killed (ADR 88). */
import { test } from 'node:test'
import { targetOf } from '#testing/chaos/run.ts'
import { suite } from '#testing/chaos/suite.ts'
import { needsCluster } from '#testing/cluster.ts'
import { kills, moveWriteNode } from '#testing/faults.ts'
import { testSeconds } from '#testing/wait.ts'
import { runOn, useCluster } from './chaos.ts'

const cluster = useCluster()

for (const name of ['list-append', 'serializable', 'bank', 'long-fork', 'sequences'] as const)
  test(`${name} shows no anomaly while the write node moves`, { skip: needsCluster }, async (context) => {
    const faults = [...kills, ...kills.flatMap(() => [moveWriteNode, moveWriteNode])]
    const target = { ...targetOf(cluster(), faults), urls: cluster().nodes.map(() => cluster().url) }
    await runOn(context, target, suite[name](), { seconds: testSeconds(10), faultEveryMs: 1_500 })
  })
