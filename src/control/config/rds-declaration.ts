/**
 * Parses `--rds-declare`: the attributes that Aurora fixes when it creates a cluster, and that Allwrite cannot observe.
 * If one of them differs from its configuration, Terraform plans to replace the cluster. Pure.
 *
 * @module
 */
import * as v from 'valibot'
import { AllwriteError } from '../../core/errors.ts'
import { closedObject, parseAs, text as nonEmptyText } from '../../core/json-schema.ts'
import { proxyRole } from '../../login/proxy-token.ts'

const sqlName = v.pipe(nonEmptyText, v.maxBytes(63, 'must have at most 63 bytes'))

const declarationSchema = closedObject({
  DatabaseName: v.exactOptional(sqlName),
  MasterUsername: v.exactOptional(
    v.pipe(sqlName, v.notValues(['allwrite', proxyRole], 'must not be an internal role of Allwrite')),
  ),
  StorageEncrypted: v.exactOptional(
    v.pipe(
      v.picklist(['true', 'false'], 'must be true or false'),
      v.transform((text) => text === 'true'),
    ),
  ),
  KmsKeyId: v.exactOptional(nonEmptyText),
  DBSubnetGroupName: v.exactOptional(nonEmptyText),
  AvailabilityZones: v.exactOptional(
    v.pipe(
      v.string(),
      v.regex(/^[\w.-]+(?:,[\w.-]+)*$/, 'must be a comma-separated list of zones'),
      v.transform((text) => text.split(',')),
    ),
  ),
})

export type RdsDeclaration = Readonly<v.InferOutput<typeof declarationSchema>>

/**
 * Parses `NAME=VALUE,NAME=VALUE`. As in the AWS CLI's shorthand syntax, commas also separate the elements of a list.
 * @throws AllwriteError configuration
 */
export function parseRdsDeclaration(text: string): RdsDeclaration {
  const problem = 'invalid --rds-declare'
  const invalid = (detail: string): AllwriteError => new AllwriteError('configuration', problem, { detail })
  const values = new Map<string, string>()
  for (const pair of text === '' ? [] : text.split(/,\s*(?=\w+=)/)) {
    const [, name, value = ''] = /^(\w+)=([^=]*)$/.exec(pair) ?? []
    if (name === undefined || (name !== 'AvailabilityZones' && value.includes(',')))
      throw invalid(`Expected NAME=VALUE, but found "${pair}".`)
    if (values.has(name)) throw invalid(`${name} is specified twice.`)
    values.set(name, value)
  }
  const declared = parseAs(declarationSchema, Object.fromEntries(values), problem)
  if (declared.KmsKeyId !== undefined && !declared.StorageEncrypted)
    throw invalid('KmsKeyId requires StorageEncrypted=true.')
  return declared
}
