/** The commands report missing and damaged parts of the archived journal. They do so before they need a server, so the copy is empty. */
// test:full only: too slow for every commit.
import { deepEqual, equal, match, ok, rejects } from 'node:assert/strict'
import { existsSync, mkdtempSync, readdirSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, test } from 'node:test'
import { openArchiveWriter } from '../backup/archive/writer.ts'
import { writeManifest, openArchive } from '../backup/archive/catalog.ts'
import {
  chooseBackup,
  followJournal,
  inspectBackup,
  openDestination,
  readArchive,
  type BackupOptions,
  type Destination,
} from '../backup/index.ts'
import { newKey } from '../backup/destination/encrypted.ts'
import { archiveEntries } from '../backup/take-backup.ts'
import { encodeEntry } from '../core/entry.ts'
import { incarnation, nodeId, position, xid } from '../core/ids.ts'
import { openFileJournal } from '../journal/file/local.ts'
import { allwriteBin } from './cluster.ts'
import { run } from './tools.ts'
import { unforkedHistory } from '../backup/history/history.ts'
import { until } from './wait.ts'

const root = mkdtempSync(join(tmpdir(), 'allwrite-damage-'))
after(() => rmSync(root, { recursive: true, force: true }))

const idOf = (at: number) => ({ node: nodeId(1), incarnation: incarnation(1), number: at - 1 })

const addBackup = (destination: Destination, from: number, at: number): Promise<string> =>
  writeManifest(
    destination,
    {
      version: 1,
      id: String(at),
      node: 1,
      from: position(from),
      position: position(at),
      ms: at,
      nodes: [],
      codec: 'brotli',
      dataBytes: 0,
      pieces: [],
      files: [],
    },
    new Date(at * 1_000),
  )

/** A backup at position 10, and frames with positions 1-10, 11-20, 21-30 and 31-40. The format is that of release 1a45dd7. */
const newArchive = async (keyFile?: string) => {
  const where = mkdtempSync(join(root, 'archive-'))
  const destination = await openDestination({ where, keyFile })
  await openArchive(destination, 'a journal')
  const writer = openArchiveWriter(destination, position(1))
  for (let at = 1; at <= 40; at++) {
    await writer.add([{ position: position(at), id: idOf(at), payload: Buffer.from('x') }], at, true)
    if (at % 10 === 0) await writer.flush()
  }
  await addBackup(destination, 2, 10)
  const frames = readdirSync(join(where, 'journal')).sort()
  return { where, destination, frame: (index: number): string => join(where, 'journal', frames[index]!) }
}

const fails = async (args: readonly string[], message: RegExp): Promise<string> => {
  const { code, stdout, stderr } = await run(allwriteBin, args)
  ok(code !== 0, `${args.join(' ')} succeeded`)
  match(stderr, message)
  return stdout
}

const problemsOf = async (destination: Destination): Promise<string[]> => {
  const archive = await readArchive(destination)
  return (await inspectBackup(archive, archive.copies.at(-1)!, true)).problems.map(({ message }) => message)
}

/** A journal with the same 40 entries. */
const newJournal = async () => {
  const journal = await openFileJournal({ directory: mkdtempSync(join(root, 'journal-')) })
  for (let at = 1; at <= 40; at++) await journal.append(idOf(at), Buffer.from('x'))
  return journal
}

/** Runs `backup list`, which must succeed and report the problem. Returns its table. */
const lists = async (where: string, problem: RegExp): Promise<string> => {
  const { code, stdout, stderr } = await run(allwriteBin, ['backup', 'list', where])
  equal(code, 0)
  match(stderr, problem)
  return stdout
}

test('verify and restore fail on a missing frame and name the gap, and list shows it', async () => {
  const { where, destination, frame } = await newArchive()
  rmSync(frame(2))
  const [gap, target] = [/gap: positions 21 to 30 are missing/, join(root, 'restored')]
  await fails(['backup', 'verify', where], gap)
  await lists(where, gap)
  await fails(['restore', '--from', where, '--to', target], /positions 21 to 30 are missing.*--position 20/s)
  await fails(['restore', '--from', where, '--to', target, '--position', '35'], gap)
  await fails(
    ['restore', '--from', where, '--to', target, '--time', new Date(35).toISOString()],
    /21 to 30 are missing/,
  )
  equal(existsSync(target), false)
  equal((await chooseBackup(await readArchive(destination), { kind: 'position', position: position(20) })).to, 20)
})

test('verify fails on a truncated frame that is newer than the backup, and list shows it', async () => {
  const { where, frame } = await newArchive()
  truncateSync(frame(3), 20)
  await fails(['backup', 'verify', where], /positions 31 to 40 are damaged/)
  match(await lists(where, /positions 31 to 40 are damaged/), / 10 +30 /)
})

test('a truncated encrypted frame is reported as damage, not as a wrong key', async () => {
  const keyFile = join(root, 'key')
  writeFileSync(keyFile, await newKey())
  const { destination, frame } = await newArchive(keyFile)
  truncateSync(frame(1), 200)
  deepEqual(await problemsOf(destination), ['positions 11 to 20 are damaged in the archive'])
})

test('a gap before the newest backup is reported but is not an error', async () => {
  const { where, destination, frame } = await newArchive()
  await addBackup(destination, 31, 35)
  rmSync(frame(2))
  const { code, stderr } = await run(allwriteBin, ['backup', 'list', where])
  equal(code, 0)
  match(stderr, /positions 21 to 30 are missing/)
  equal((await chooseBackup(await readArchive(destination), { kind: 'end' })).to, 40)
})

test('a listing that misses frames during compaction is not mistaken for a gap', async () => {
  const { destination } = await newArchive()
  let listings = 0
  const racing: Destination = {
    ...destination,
    async list(folder) {
      const objects = await destination.list(folder)
      return folder === 'journal/' && ++listings === 1 ? objects.filter(({ name }) => !name.includes('21-30')) : objects
    },
  }
  equal((await chooseBackup(await readArchive(racing), { kind: 'end' })).to, 40)
})

const followerOptions = (
  destination: Destination,
  journal: BackupOptions['journal'],
  signal: AbortSignal,
): BackupOptions => ({
  destination,
  journal,
  history: unforkedHistory('a journal'),
  copyRate: 0,
  keep: undefined,
  clusterFiles: [],
  nodes: [],
  database: '',
  secrets: () => ({ agentSecret: '' }),
  onState: () => undefined,
  onProgress: () => undefined,
  wallClock: Date.now,
  signal,
})

test('a follower rejects a journal that has other entries than the archive', async () => {
  const { destination } = await newArchive()
  await using journal = await openFileJournal({ directory: mkdtempSync(join(root, 'journal-')) })
  for (let at = 1; at <= 41; at++) await journal.append(idOf(at), Buffer.from('y'))
  const following = followJournal(followerOptions(destination, journal, AbortSignal.timeout(60_000)))
  await rejects(following, /the journal has diverged from the archive/)
  equal((await readArchive(destination)).end, 40)
})

const beforeEachBatch = (journal: BackupOptions['journal'], run: (first: number) => void): void => {
  const read = journal.read.bind(journal)
  journal.read = async function* (from, options) {
    for await (const batch of read(from, options)) {
      run(batch[0]?.position ?? 0)
      yield batch
    }
  }
}

const groupAt = (at: number, ms: number): Uint8Array => {
  const [keys, early] = [new Uint8Array(), position(0)]
  const changes = { kind: 'inline', bytes: keys } as const
  const record = { xid: xid(1n), early, late: early, schemaChange: false, keys, changes }
  return encodeEntry({ ...idOf(at), kind: 'group', ms, records: [record] })
}

test('a follower that was suspended records no commit times for the entries that it missed', async () => {
  const { destination } = await newArchive()
  await using journal = await newJournal()
  const stop = new AbortController()
  let [archived, now] = [0, 1_000]
  beforeEachBatch(journal, (first) => {
    if (first === 42) now += 60_000
  })
  const following = followJournal({
    ...followerOptions(destination, journal, stop.signal),
    onState: (_, point) => void (archived = point.position),
    wallClock: () => now,
  })
  try {
    await until('the follower is running', () => archived === 40)
    await journal.append(idOf(41), Buffer.from('x'))
    await until('the follower reports position 41', () => archived === 41)
    await journal.append(idOf(42), Buffer.from('x'))
    await until('the follower reports position 42', () => archived === 42)
  } finally {
    stop.abort()
    await following
  }
  const { frames } = await readArchive(destination)
  deepEqual(
    frames.slice(-2).map(({ isLive }) => isLive),
    [true, false],
  )
})

test('a restore to a time includes a commit that the follower read only afterwards', async () => {
  const { destination } = await newArchive()
  await using journal = await newJournal()
  const stop = new AbortController()
  let [archived, now] = [0, 1_000]
  beforeEachBatch(journal, (first) => {
    if (first > 40) now = 4_000
  })
  const following = followJournal({
    ...followerOptions(destination, journal, stop.signal),
    onState: (_, point) => void (archived = point.position),
    wallClock: () => now,
  })
  try {
    await until('the follower is running', () => archived === 40)
    await journal.append(idOf(41), groupAt(41, 2_000))
    await journal.append(idOf(42), groupAt(42, 3_000))
    await until('the follower reports position 42', () => archived === 42)
  } finally {
    stop.abort()
    await following
  }
  equal((await chooseBackup(await readArchive(destination), { kind: 'time', ms: 2_500 })).to, 41)
})

test('the loss of the newest frame that a follower wrote is detected', async () => {
  const { where, destination } = await newArchive()
  await using journal = await newJournal()
  await journal.append(idOf(41), Buffer.from('x'))
  const stop = new AbortController()
  let archived = 0
  const options: BackupOptions = {
    ...followerOptions(destination, journal, stop.signal),
    onState: (_, point) => void (archived = point.position),
  }
  const following = followJournal(options)
  await until('the follower reports position 41', () => archived === 41).finally(() => stop.abort())
  await following
  deepEqual(await problemsOf(destination), [])
  rmSync(join(where, 'journal', readdirSync(join(where, 'journal')).sort().at(-1)!))
  deepEqual(await problemsOf(destination), ['the archived journal has a gap: positions 41 to 41 are missing'])
})

test('a new backup replaces the damaged frames that it depends on', async () => {
  const { destination, frame } = await newArchive()
  truncateSync(frame(2), 20)
  await using journal = await newJournal()
  const options = {
    destination,
    journal,
    wallClock: Date.now,
    onProgress: () => undefined,
    signal: new AbortController().signal,
  }
  await archiveEntries(options, { from: position(2), position: position(25), ms: 25 })
  await addBackup(destination, 2, 25)
  deepEqual(await problemsOf(destination), [])
  equal((await chooseBackup(await readArchive(destination), { kind: 'end' })).to, 40)
})
