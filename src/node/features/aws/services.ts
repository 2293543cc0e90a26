/** The state that all of a node's sessions and databases share for calls to S3 and Lambda. */
import type { AwsConfig } from '../../../aws/config.ts'
import type { NodeServices } from '../../feature-api.ts'
import { openExchange, type Exchange } from './exchange.ts'
import { invocationsMax, transfersMax } from './limits.ts'
import { createSlots, type Slots } from './slots.ts'
import { authorizeFunction, type FunctionName, type FunctionTarget } from './targets.ts'
import { createWorkerClient, type RunInWorker } from './worker-client.ts'

export interface AwsServices {
  readonly config: () => AwsConfig | undefined
  readonly run: RunInWorker
  readonly log: NodeServices['log']
  readonly exchange: Exchange
  readonly transfers: Slots
  readonly invocations: Slots
  /** @throws AllwriteError 42501 */
  readonly authorize: (name: FunctionName) => Promise<FunctionTarget>
}

export function createAwsServices({ awsConfig, nodeDir, log }: NodeServices): AwsServices {
  const run = createWorkerClient((error) => log.error({ err: error }, 'the AWS client thread failed'))
  let region = process.env['AWS_REGION'] || process.env['AWS_DEFAULT_REGION'] || undefined
  return {
    config: awsConfig,
    run,
    log,
    exchange: openExchange(nodeDir),
    transfers: createSlots(transfersMax),
    invocations: createSlots(invocationsMax),
    async authorize(name) {
      // Without aws.json, the worker must not start.
      if (awsConfig() !== undefined) region ??= await run('profileRegion', undefined)
      return authorizeFunction(awsConfig(), name, region ?? '*')
    },
  }
}
