/** Tests which keys are specific to a database and which are shared. */
import assert from 'node:assert/strict'
import test from 'node:test'
import { createCertifier } from '../../core/certifier.ts'
import { databaseId, incarnation, nodeId, position, xid } from '../../core/ids.ts'
import { buildCatalog } from '../catalog/relations.ts'
import { loadParser } from '../parser/parser.ts'
import { createKeyExtractor } from './keys.ts'
import type { RecordKeys } from './keys.ts'
import { schemaNames } from './schema-names.ts'

await loadParser()

test('equal names in two databases do not conflict, but role DDL does, and a drop conflicts with later writers', () => {
  const elsewhere = databaseId(3_000_000_000)
  const catalog = buildCatalog({ relations: [], indexes: [], foreignKeys: [] })
  const [extractor, other] = [createKeyExtractor(catalog), createKeyExtractor(catalog, elsewhere)]
  const record = (
    keys: ReturnType<typeof createKeyExtractor>,
    feed: (keys: RecordKeys) => void,
    schemaChange = false,
  ): Uint8Array => {
    const collected = keys.begin({ schemaChange })
    feed(collected)
    return collected.pack()
  }
  /** Whether the second record aborts if it has not seen the first. */
  const loses = (first: Uint8Array, second: Uint8Array): boolean => {
    const certifier = createCertifier()
    const at = position(0)
    const [one, two] = [first, second].map((keys, node) => {
      const entry = { node: nodeId(node + 1), incarnation: incarnation(1), number: 1, kind: 'group' } as const
      return { ...entry, records: [{ ...blank, early: at, late: at, keys }] }
    })
    for (const node of [1, 2]) {
      const fence = { kind: 'fence', node: nodeId(node), incarnation: incarnation(1), number: 0 } as const
      certifier.certify(position(node), fence)
    }
    certifier.certify(position(3), one!)
    return certifier.certify(position(4), two!)[0]?.kind === 'abort'
  }
  const blank = { xid: xid(1n), schemaChange: false, changes: { kind: 'inline', bytes: new Uint8Array(1) } } as const
  const write = (keys: RecordKeys): void => keys.everyTable()
  const [here, there] = [record(extractor, write), record(other, write)]
  assert.ok(loses(here, here) && loses(there, there))
  assert.ok(!loses(here, there) && !loses(there, here))
  const ddl = (keys: ReturnType<typeof createKeyExtractor>, text = 'ALTER ROLE r SUPERUSER'): Uint8Array => {
    const change = { statement: { text, role: 'r', settings: {} }, kind: 'statement', objects: [], tables: [] }
    return record(keys, (collected) => collected.schema(schemaNames(change)), true)
  }
  assert.ok(loses(ddl(extractor), ddl(other)), 'both commands may affect the same role')
  assert.ok(!loses(ddl(extractor, 'CREATE ROLE a'), ddl(other, 'CREATE ROLE b')))
  assert.ok(loses(ddl(extractor, 'CREATE ROLE a'), ddl(other, 'CREATE ROLE a')))
  assert.ok(loses(ddl(other), there) && !loses(ddl(other), here))
  const drop = record(extractor, (keys) => keys.databases(elsewhere))
  assert.ok(loses(drop, there), 'a record is never applied to a dropped database')
  assert.ok(!loses(there, drop) && !loses(drop, here))
  assert.ok(loses(drop, ddl(other)) && loses(ddl(extractor), drop))
})
