/**
 * `allwrite key`: manages the access keys for IAM login and the RDS API (node/features/iam/access-keys.sql).
 *
 * @module
 */
import type { Command } from 'commander'
import { policySchema } from '../../../../aws/policy.ts'
import { parseStrictJson } from '../../../../aws/strict-json.ts'
import { AllwriteError } from '../../../../core/errors.ts'
import { parseAs } from '../../../../core/json-schema.ts'
import { readOptionFile } from '../../../config/option-files.ts'
import { database } from '../../../config/options.ts'
import { fieldsOf } from '../../../json.ts'
import { withNode } from '../../node-client.ts'
import { dataOption, examples } from '../../option.ts'
import { printProgress } from '../../../terminal.ts'

interface ListedKey {
  readonly access_key_id: string
  readonly name: string
  readonly policy: unknown
  readonly created: Date
}

export function addKey(program: Command): void {
  const key = program
    .command('key')
    .description('manage the access keys for IAM login and the RDS API')
    .addHelpText(
      'after',
      examples('allwrite key create app --policy policy.json', 'allwrite key list', 'allwrite key drop app'),
    )
  key
    .command('create')
    .description('create an access key and print it; the secret is not shown again')
    .argument('<name>', 'name of the key')
    .requiredOption('--policy <policy>', 'file that contains the IAM policy of the key, or the policy itself as JSON')
    .option('--import', 'store the key from AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY instead of generating one')
    .option('--json', 'print the key as JSON, in the format of an AWS credential_process')
    .addOption(dataOption())
    .action(createKey)
  key
    .command('list')
    .description('list the access keys, without their secrets')
    .option('--json', 'print the keys and their policies as JSON')
    .addOption(dataOption())
    .action(listKeys)
  key
    .command('drop')
    .description('delete an access key; sessions that logged in with it stay connected')
    .argument('<key>', 'ID or name of the key')
    .addOption(dataOption())
    .action(dropKey)
}

async function createKey(name: string, options: unknown): Promise<void> {
  const { data, policy, import: isImport, json } = fieldsOf(options)
  const values = [name, readPolicy(String(policy)), ...(isImport === true ? keyFromEnvironment() : [null, null])]
  const { rows } = await withNode(String(data), database, (client) =>
    client.query<{ id: string; secret: string }>(
      'SELECT access_key_id AS id, secret_access_key AS secret FROM allwrite.create_access_key($1, $2, $3, $4)',
      values,
    ),
  )
  for (const { id, secret } of rows) {
    if (isImport === true) printProgress(`imported the access key ${id}`)
    else if (json === true)
      process.stdout.write(`${JSON.stringify({ Version: 1, AccessKeyId: id, SecretAccessKey: secret })}\n`)
    else process.stdout.write(`AWS_ACCESS_KEY_ID=${id}\nAWS_SECRET_ACCESS_KEY=${secret}\n`)
  }
}

/** Validates the policy as it is written. After a conversion to `jsonb`, a repeated member would be gone. */
function readPolicy(fileOrJson: string): string {
  const isJson = fileOrJson.trimStart().startsWith('{')
  // The AWS CLI names files in this way.
  const path = fileOrJson.replace(/^file:\/\//, '')
  const [text, what] = isJson ? [fileOrJson, 'the policy'] : [readOptionFile(path), `the policy "${path}"`]
  parseAs(policySchema, parseStrictJson(text, what), `${what} is invalid`)
  return text
}

/** An imported secret comes from the environment, because other users can read a command line. */
function keyFromEnvironment(): readonly string[] {
  const { AWS_ACCESS_KEY_ID: id, AWS_SECRET_ACCESS_KEY: secret, AWS_SESSION_TOKEN: sessionToken } = process.env
  if (!id || !secret)
    throw new AllwriteError('configuration', '--import requires AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY')
  if (sessionToken)
    throw new AllwriteError('configuration', 'temporary credentials cannot be imported', {
      detail: 'AWS_SESSION_TOKEN is set. An imported key would stay valid after the credentials have expired.',
      hint: 'List the identity in aws.json, and log in with an STS token.',
    })
  return [id, secret]
}

async function listKeys(options: unknown): Promise<void> {
  const { data, json } = fieldsOf(options)
  const { rows } = await withNode(String(data), database, (client) =>
    client.query<ListedKey>('SELECT * FROM allwrite.access_keys ORDER BY name'),
  )
  if (json === true) return void process.stdout.write(`${JSON.stringify(rows)}\n`)
  const lines = [
    ['access key', 'created', 'name'],
    ...rows.map((row) => [row.access_key_id, row.created.toISOString(), row.name]),
  ]
  const width = (column: number): number => Math.max(...lines.map((cells) => cells[column]?.length ?? 0))
  for (const cells of lines)
    process.stdout.write(
      `${cells
        .map((cell, at) => cell.padEnd(width(at)))
        .join('  ')
        .trimEnd()}\n`,
    )
}

async function dropKey(idOrName: string, options: unknown): Promise<void> {
  await withNode(String(fieldsOf(options)['data']), database, (client) =>
    client.query(
      `SELECT allwrite.drop_access_key((SELECT access_key_id FROM allwrite.access_keys
         WHERE $1 IN (access_key_id, name) ORDER BY access_key_id = $1 DESC LIMIT 1))`,
      [idOrName],
    ),
  )
  printProgress('the access key was dropped')
}
