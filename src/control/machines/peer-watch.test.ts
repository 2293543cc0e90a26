import { match, rejects } from 'node:assert/strict'
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { unforkedHistory } from '../../backup/history/history.ts'
import { tellDestination } from '../peers/destination.ts'
import { withRecovery } from '../model/lineage.ts'
import { writeLineage } from '../data-dir/lineage-file.ts'
import { PeerWatch } from './peer-watch.ts'

const recovered = (identity: string, generation: number) =>
  withRecovery(
    unforkedHistory('a'),
    { identity, position: 1, isExact: true },
    { generation, ms: 1, formerMachines: [] },
  )

test('recovered old data does not serve while the archive of the generation that it replaces is unreadable', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'allwrite-peer-watch-'))
  t.after(() => rmSync(dir, { recursive: true }))
  const [destination, stop] = [{ where: join(dir, 'backups'), keyFile: undefined }, new AbortController()]
  await tellDestination(destination, recovered('b', 2), stop.signal)
  mkdirSync(join(destination.where, 'histories/b'), { recursive: true })
  writeFileSync(join(destination.where, 'histories/b/seen.json'), 'damaged')
  writeLineage(dir, recovered('c', 3))
  const onProgress = (text: string) => text.startsWith('waiting') && stop.abort(text)
  const options = { cluster: { dir, file: {} }, destination, isUp: () => false, onProgress }
  const watch = new PeerWatch({ options, registry: {}, signal: stop.signal } as never)
  await rejects(watch.confirmGeneration(false), { name: 'AbortError' })
  match(stop.signal.reason, /cannot check that no other cluster still writes/)
})
