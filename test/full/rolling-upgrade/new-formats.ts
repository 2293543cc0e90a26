/** The formats of this release's cluster version, which the journal must not contain before the version has risen. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { withClient } from '#testing/client.ts'
import type { Cluster } from '#testing/cluster.ts'
import { signal } from '#testing/processes.ts'
import { until } from '#testing/wait.ts'

/** A text that occurs in each such journal entry. */
export const newFormats = ['"bypass"', '"resume"', 'allwrite.objects', 'allwrite.finish_build']

/** Returns those of {@link newFormats} that a machine's copy of the journal contains. */
export function formatsInJournal({ dir }: Cluster): string[] {
  const files = readdirSync(join(dir, 'journal'), { withFileTypes: true }).filter((entry) => entry.isFile())
  const contents = files.map(({ name }) => readFileSync(join(dir, 'journal', name)))
  return newFormats.filter((text) => contents.some((bytes) => bytes.includes(text)))
}

let rounds = 0

/**
 * Runs on n1 the operations that write the new formats if the version allows them, and checks their results on all nodes.
 * @param machines the machines of n1, n2 and n3
 * @returns the OID of a new table on each node
 */
export async function writeNewFormats(machines: readonly Cluster[]): Promise<unknown[]> {
  const [name, [first, second]] = [`scaled_${++rounds}`, machines as [Cluster, Cluster]]
  await second.command(['write-node', 'n2'])
  const { nodes } = JSON.parse(await second.command(['status', '--json']))
  const { agentPid } = nodes.find(({ id }: { id: string }) => id === 'n2')

  return await withClient(first.urlOf(1), async (client) => {
    await client.query(`create table ${name} (id int primary key); create table ${name}_by as select 2 as factor;
      create function ${name}(int) returns int immutable language sql as 'select $1 * factor from public.${name}_by'`)
    await client.query(`create index concurrently ${name}_index on ${name} (${name}(id))`)

    // The write node cannot confirm this commit.
    signal(agentPid, 'SIGSTOP')
    await client.query(`insert into ${name} values (1)`).finally(() => signal(agentPid, 'SIGCONT'))

    const oids = []
    for (const [index, machine] of machines.entries()) {
      const sql = `select indrelid from pg_index where indexrelid = to_regclass('${name}_index') and indisvalid`
      const onNode = (text: string) => withClient(machine.urlOf(index + 1), (other) => other.query(text))
      oids.push(
        await until(
          `n${index + 1} has the index`,
          async (): Promise<number | undefined> => (await onNode(sql)).rows[0]?.indrelid,
        ),
      )
      await until(`n${index + 1} has the row`, async () => (await onNode(`select from ${name}`)).rowCount === 1)
    }
    assert.equal((await client.query(`select from ${name} where ${name}(id) = 2`)).rowCount, 1)
    await client.query(`drop table ${name}`)
    return oids
  })
}
