import { deepEqual, equal, match } from 'node:assert/strict'
import { chmodSync, existsSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, test } from 'node:test'
import { locateBinaries } from './binaries.ts'
import { chooseDefaultBinaries, describeBinariesChange } from './default-binaries.ts'
import { createTestDirectory } from './testing/test-directory.ts'

const { PATH } = process.env
afterEach(() => {
  process.env['PATH'] = PATH
})

/** Simulates a machine whose programs are all below `root`. */
function simulate(root: string) {
  chmodSync(root, 0o755)
  process.env['PATH'] = join(root, 'path')
  const dataDir = join(root, 'pgdata')
  return {
    dataDir,
    install(name: string, version: string): string {
      const directory = join(root, name)
      mkdirSync(directory, { recursive: true, mode: 0o755 })
      const script = `#!/bin/sh\n: > ${directory}/ran\necho 'postgres (PostgreSQL) ${version}'\n`
      for (const program of ['postgres', 'initdb']) writeFileSync(join(directory, program), script, { mode: 0o755 })
      return directory
    },
    runWith(directory: string): void {
      mkdirSync(dataDir, { recursive: true })
      writeFileSync(join(dataDir, 'PG_VERSION'), '18\n')
      writeFileSync(join(dataDir, 'postmaster.opts'), `${directory}/postgres "-D" "${dataDir}"\n`)
    },
    async choose(): Promise<readonly [string | null, string]> {
      const lines: string[] = []
      const chosen = await chooseDefaultBinaries({
        dataDirs: [dataDir],
        onProgress: (text) => lines.push(text),
        caches: [join(root, 'cache')],
        directories: [join(root, 'absent'), join(root, 'distribution')],
      })
      return [chosen, lines.join('\n')]
    },
  }
}

test('a new cluster prefers an installed PostgreSQL 18 to the npm package, whose use is reported', async () => {
  using root = createTestDirectory()
  const machine = simulate(root.path)
  for (const version of ['17.5', '18beta1', '19.0']) {
    machine.install('distribution', version)
    const [chosen, output] = await machine.choose()
    equal(chosen, null, version)
    match(output, /^using the third-party build of PostgreSQL from the npm package; for production, install/)
  }
  const linked = machine.install('opt', '18.1')
  mkdirSync(join(root.path, 'path'))
  symlinkSync(join(linked, 'postgres'), join(root.path, 'path', 'postgres'))
  deepEqual(await machine.choose(), [linked, `using PostgreSQL 18.1 from "${linked}"`])
  const distribution = machine.install('distribution', '18.2 (Debian 18.2-1)')
  equal((await machine.choose())[0], distribution)
  machine.install('cache/postgresql-18.6/bin', '18.6')
  deepEqual(await machine.choose(), [null, ''])
  machine.install('opt', '18.10')
  equal((await machine.choose())[0], linked, 'the newest release wins')
  machine.runWith(join(root.path, 'cache/postgresql-18.6/bin'))
  equal((await machine.choose())[0], null, 'existing data stays on conda-forge’s build')
})

test('existing data moves to an installed PostgreSQL only on request, and then stays there', async () => {
  using root = createTestDirectory()
  const machine = simulate(root.path)
  const npm = machine.install('node_modules', '18.4')
  machine.runWith(npm)
  const distribution = machine.install('distribution', '18.2')
  const [chosen, output] = await machine.choose()
  equal(chosen, null)
  match(output, /npm package; to move the existing data to PostgreSQL 18.2, start once with --pg-bin .*distribution$/)
  equal(existsSync(join(npm, 'ran')), false, 'a path from the data directory is not executed')

  const binaries = await locateBinaries(distribution)
  match(describeBinariesChange([machine.dataDir], binaries) ?? '', /change from ".*node_modules" to ".*distribution"/)
  machine.runWith(distribution)
  equal(describeBinariesChange([machine.dataDir], binaries), undefined)
  machine.install('cache/postgresql-18.6/bin', '18.6')
  equal((await machine.choose())[0], distribution)
})
