/**
 * The actions on tags.
 *
 * @module
 */
import { invalidValue } from '../protocol/errors.ts'
import { resourceTypes, type Actions, type RdsRequest, type ResourceType } from '../request.ts'
import type { RdsState, Resource } from '../../model/rds-state.ts'
import { storeAttributes, tagListOf } from './attributes.ts'
import { findEndpoint } from './endpoints.ts'
import { requireGlobalCluster } from './global-clusters.ts'
import { findProxy } from './proxies.ts'
import { findSnapshot } from './snapshots.ts'
import { editInstance } from './topology.ts'

function nameOf({ parameters }: RdsRequest): readonly [ResourceType, string] {
  const typeName = /^arn:[^:]*:rds:[^:]*:[^:]*:([^:]+):./.exec(parameters.required('ResourceName'))?.[1]
  const type = resourceTypes.find((known) => known === typeName)
  if (type === undefined) throw invalidValue(`ResourceName must be the ARN of one of: ${resourceTypes.join(', ')}.`)
  return [type, parameters.identifier('ResourceName')]
}

const finders: Readonly<Record<ResourceType, (request: RdsRequest, id: string, draft: RdsState) => Resource>> = {
  cluster(request, id, draft) {
    request.requireCluster(id)
    return draft.cluster
  },
  'global-cluster'(request, id, draft) {
    requireGlobalCluster(request, id)
    return draft.globalCluster
  },
  db: (request, id, draft) => editInstance(request, id, draft).record,
  'cluster-endpoint': findEndpoint,
  'cluster-snapshot': (_request, id, draft) => findSnapshot(id, draft.snapshots),
  'db-proxy': (request, id, draft) => findProxy(request, draft, id),
  'target-group': (request, id, draft) => findProxy(request, draft, id).targetGroup,
}

function findResource(request: RdsRequest, draft: RdsState): Resource {
  const [type, id] = nameOf(request)
  return finders[type](request, id, draft)
}

export const tagActions: Actions = {
  ListTagsForResource: {
    parameters: ['ResourceName'],
    resources: (request) => [nameOf(request)],
    run: (request) => ({ TagList: tagListOf(findResource(request, structuredClone(request.state))) }),
  },
  AddTagsToResource: {
    parameters: ['ResourceName', 'Tags'],
    resources: (request) => [nameOf(request)],
    async run(request) {
      await request.change((draft) => storeAttributes(findResource(request, draft), request.parameters))
      return undefined
    },
  },
  RemoveTagsFromResource: {
    parameters: ['ResourceName', 'TagKeys'],
    resources: (request) => [nameOf(request)],
    async run(request) {
      const keys = request.parameters.texts('TagKeys') ?? []
      await request.change((draft) => {
        const resource = findResource(request, draft)
        resource.tags = resource.tags.filter(({ Key }) => !keys.includes(Key))
      })
      return undefined
    },
  },
}
