/** A host of a test bed, on which a test types an operator's commands. */
import assert from 'node:assert/strict'
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { allwriteBin } from '#testing/cluster.ts'
import { signal } from '#testing/processes.ts'
import type { Host } from '#testing/test-bed/network-namespaces.ts'
import { run } from '#testing/tools.ts'
import { until } from '#testing/wait.ts'

export const patiently = { msMax: 240_000, everyMs: 500 }

export const typedMachine = (context: TestContext, root: string, host: Host, name?: string) => {
  const { number } = host
  const dir = join(root, String(number))
  const env = { ...process.env, ALLWRITE_DATA: dir, ALLWRITE_LISTEN: '0.0.0.0' }
  const [enter, ...args] = [...host.enter, 'sh', '-c']
  const words = (line: string) => [...args, `exec ${line.replace('allwrite', allwriteBin)}`]
  let [address, output] = [host.address, '']
  let stop = async (): Promise<unknown> => undefined
  context.after(() => stop())
  return {
    dir,
    host,
    address: () => address,
    registeredAs: () => name ?? address,
    output: () => output,
    clearOutput: () => void (output = ''),
    stop: () => stop(),
    /** Resolves with the exit code. */
    start(line: string): Promise<number> {
      output = ''
      const child = spawn(enter, words(line), { env, cwd: root })
      child.stderr.setEncoding('utf8').on('data', (text: string) => (output += text))
      const exited = once(child, 'exit').then(([code]) => Number(code))
      stop = () => (child.kill('SIGTERM'), exited)
      return exited
    },
    async type(line: string): Promise<string> {
      const { code, stdout, stderr } = await run(enter, words(line), { env })
      assert.equal(code, 0, stderr)
      return stdout
    },
    async code(path: string): Promise<number> {
      return (await fetch(`http://${address}:15435${path}`)).status
    },
    untilReady(): Promise<boolean> {
      return until(`${address} is ready`, async () => (await this.code('/machine/readiness')) === 200, patiently).catch(
        () => assert.fail(output),
      )
    },
    untilOutput: (pattern: RegExp): Promise<boolean> =>
      until(String(pattern), () => pattern.test(output), patiently).catch(() => assert.fail(`${pattern}: ${output}`)),
    powerOff: (): Promise<boolean> =>
      until('the host has no process', () => {
        const pids = execFileSync('ip', ['netns', 'pids', `host${number}`], { encoding: 'utf8' }).match(/\d+/g) ?? []
        for (const pid of pids) signal(Number(pid), 'SIGKILL')
        return pids.length === 0
      }),
    moveTo(last: number): void {
      address = address.replace(/\d+$/, String(last))
      execFileSync('ip', ['-n', `host${number}`, 'address', 'flush', 'dev', 'eth0'])
      execFileSync('ip', ['-n', `host${number}`, 'address', 'add', `${address}/24`, 'dev', 'eth0'])
    },
  }
}
