/**
 * Tags, and the parameters that have no effect here. Both are stored and returned unchanged.
 *
 * @module
 */
import { invalidValue } from '../protocol/errors.ts'
import type { Parameters } from '../protocol/parameters.ts'
import { NamedList } from '../protocol/xml.ts'
import type { Attribute, Resource } from '../../model/rds-state.ts'

/** The type of each stored parameter, by name. An object stands for an integer with an upper limit. */
export type AttributeTypes = Readonly<Record<string, 'text' | 'flag' | 'integer' | 'texts' | { readonly max: number }>>

const tagsMax = 50

/** The attributes that clusters and instances share. */
export const commonAttributes: AttributeTypes = {
  AutoMinorVersionUpgrade: 'flag',
  CopyTagsToSnapshot: 'flag',
  MonitoringInterval: 'integer',
  MonitoringRoleArn: 'text',
  PreferredBackupWindow: 'text',
  PreferredMaintenanceWindow: 'text',
  EnablePerformanceInsights: 'flag',
  PerformanceInsightsKMSKeyId: 'text',
  PerformanceInsightsRetentionPeriod: 'integer',
  DatabaseInsightsMode: 'text',
  DBSubnetGroupName: 'text',
}

/** Copies the request's attributes and tags to the resource. */
export function storeAttributes(resource: Resource, parameters: Parameters, types: AttributeTypes = {}): void {
  for (const [name, type] of Object.entries(types)) {
    const value: Attribute | undefined =
      typeof type === 'string' ? parameters[type](name) : parameters.integer(name, 0, type.max)
    if (value !== undefined) resource.attributes[name] = value
  }
  // RDS returns the window in lower case, and Terraform compares it in that form.
  const window = resource.attributes['PreferredMaintenanceWindow']
  if (typeof window === 'string') resource.attributes['PreferredMaintenanceWindow'] = window.toLowerCase()
  for (const tag of parameters.structures('Tags') ?? []) {
    const [Key, Value] = [tag.required('Key'), tag.text('Value') ?? '']
    if (Key.length > 128 || Value.length > 256)
      throw invalidValue('A tag key can have at most 128 characters, and a value at most 256.')
    resource.tags = [...resource.tags.filter((other) => other.Key !== Key), { Key, Value }]
  }
  if (resource.tags.length > tagsMax) throw invalidValue(`A resource can have at most ${tagsMax} tags.`)
}

export const tagListOf = (resource: Resource | undefined): NamedList =>
  new NamedList(
    'Tag',
    (resource?.tags ?? []).map(({ Key, Value }) => ({ Key, Value })),
  )

/** Rejects a parameter unless it is absent or asks for the value that the cluster has anyway. */
export function requireUnchanged(parameters: Parameters, name: string, current: Attribute, hint: string): void {
  const wanted = parameters.text(name)
  if (wanted !== undefined && wanted.toLowerCase() !== String(current))
    throw invalidValue(`${name} is ${String(current)}, and the RDS API cannot change it. ${hint}`)
}
