import assert from 'node:assert/strict'
import { test } from 'node:test'
import { gunzipSync } from 'node:zlib'
import { parsePolicy } from '../../../../aws/policy.ts'
import { rowFramingBytes } from '../limits.ts'
import { Export } from './export.ts'

const csv = { format: 'csv', delimiter: ',', null: '', header: true, quote: '"', escape: '"', forceQuote: [] } as const

/** Exports three rows to objects that are full after two, and passes them on in chunks of five bytes. */
async function exportRows(Resource: string, gzip: boolean, objects: Map<string, Buffer>) {
  const options = {
    location: { bucket: 'shop', key: 'out', region: undefined },
    policy: parsePolicy({ Statement: { Effect: 'Allow', Action: 's3:PutObject', Resource } }),
    format: { ...csv, encoding: undefined, gzip, fileBytes: 2 * rowFramingBytes(1) },
    layout: { encoding: 'UTF8', nullBase64: '', columns: [{ name: 'id', base64: btoa('id') }] },
  }
  const running = new Export(options, ({ key }) => {
    const chunks: Buffer[] = []
    return {
      write: async (data) => void chunks.push(Buffer.from(data)),
      end: async () => undefined,
      commit: async () => void objects.set(key, Buffer.concat(chunks)),
      abort: async () => undefined,
    }
  })
  const rows = Buffer.from('\0\0\0\x05(111)\0\0\0\x05(222)\0\0\0\x05(333)')
  for (let at = 0; at < rows.length; at += 5) await running.write(rows.subarray(at, at + 5))
  return running.finish()
}

test('a long export is split between rows, and each object has a header', async () => {
  for (const gzip of [false, true]) {
    const objects = new Map<string, Buffer>()
    const totals = await exportRows('*', gzip, objects)
    assert.deepEqual(
      [...objects].map(([key, bytes]) => [key, String(gzip ? gunzipSync(bytes) : bytes)]),
      [
        ['out', 'id\n111\n222\n'],
        ['out_part2', 'id\n333\n'],
      ],
    )
    assert.deepEqual(totals, { rows: 3, files: 2, bytes: Buffer.concat([...objects.values()]).length })
  }
})

test('if the policy does not allow a later object, the export stores none', async () => {
  const objects = new Map<string, Buffer>()
  await assert.rejects(exportRows('arn:aws:s3:::shop/out', false, objects), { sqlState: '42501' })
  assert.equal(objects.size, 0)
})
