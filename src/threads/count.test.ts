import { deepEqual, equal } from 'node:assert/strict'
import { test } from 'node:test'
import { defaultThreads, readCpuQuota } from './count.ts'

const GiB = 2 ** 30

test('the default is one thread on a small machine, and grows with the cores', () => {
  const threads = [0.5, 2, 4, 8, 16, 64].map((cores) => defaultThreads({ cores, memoryBytes: 64 * GiB, nodes: 1 }))
  deepEqual(threads, [1, 1, 1, 2, 5, 8])
})

test('many nodes in little memory get fewer threads', () => {
  deepEqual(
    [1, 4, 16].map((nodes) => defaultThreads({ cores: 64, memoryBytes: 8 * GiB, nodes })),
    [6, 2, 1],
  )
})

const quotaOf = (files: Record<string, string>) => readCpuQuota((path) => files[path] ?? '')

test('the quota of a parent group limits the cores', () => {
  const files = {
    '/proc/self/cgroup': '0::/pod/app\n',
    '/sys/fs/cgroup/pod/app/cpu.max': 'max 100000\n',
    '/sys/fs/cgroup/pod/cpu.max': '250000 100000\n',
  }
  equal(quotaOf(files), 2.5)
})

test('a container with cgroup v1 finds its quota at the root of its mount', () => {
  const files = {
    '/proc/self/cgroup': '5:cpuset:/x\n4:cpu,cpuacct:/docker/abc\n',
    '/sys/fs/cgroup/cpu/cpu.cfs_quota_us': '400000\n',
    '/sys/fs/cgroup/cpu/cpu.cfs_period_us': '100000\n',
  }
  equal(quotaOf(files), 4)
  equal(quotaOf({ ...files, '/sys/fs/cgroup/cpu/cpu.cfs_quota_us': '-1\n' }), Infinity)
  equal(quotaOf({}), Infinity)
})
