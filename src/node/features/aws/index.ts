/** Aurora's extensions aws_commons, aws_s3 and aws_lambda (docs/aws.md). */
import {
  lambdaTimeoutDefaults,
  sqlFile,
  type DatabaseHooks,
  type DatabaseHost,
  type Feature,
} from '../../feature-api.ts'
import { EventDispatcher } from './events.ts'
import { exchangeName } from './exchange.ts'
import { hideStagingTable } from './import-errors.ts'
import { sendEvent } from './lambda-calls.ts'
import { eventBytesMax, exportBatchBytes, payloadBytesMax } from './limits.ts'
import { createAwsServices, type AwsServices } from './services.ts'
import { createAwsUpcalls, upcallName } from './upcalls.ts'

/**
 * Returns an extension's files. A database keeps the objects of the script that it once ran, so a script must never
 * change. The scripts contain only wrappers of functions in schema `allwrite`, which an upgrade replaces.
 */
const extension = (name: string, comment: string, requires = ''): Record<string, string> => ({
  [`${name}.control`]: `comment = '${comment}'\ndefault_version = '1.0'\nrequires = '${requires}'\n`,
  [`${name}--1.0.sql`]: sqlFile(`features/aws/extensions/${name}.sql`),
})

function openDatabase(services: AwsServices, host: DatabaseHost): DatabaseHooks {
  let events: EventDispatcher | undefined
  let isPolling = false
  const pollEvents = async (): Promise<void> => {
    const hasEvents = (await host.query('SELECT FROM allwrite.lambda_event LIMIT 1')).length > 0
    // This node may have to take over events although the database has had no client here.
    if (hasEvents) await host.openNodeApi()
    events?.poll(hasEvents)
  }
  return {
    poll() {
      if (isPolling || services.config() === undefined) return
      isPolling = true
      void pollEvents()
        .catch((error: unknown) => host.log.warn({ err: error, database: host.name }, 'could not poll Lambda events'))
        .finally(() => (isPolling = false))
    },
    serve(serving) {
      const dispatcher = new EventDispatcher(serving, (event) => sendEvent(services, event, serving.signal))
      events = dispatcher
      return {
        upcalls: (backend) => [createAwsUpcalls(services, serving, dispatcher, backend)],
        eventQueue: () => (services.config() === undefined ? undefined : dispatcher.counts),
      }
    },
  }
}

export const aws: Feature = {
  sql: [
    sqlFile('features/aws/request.sql', { upcallName, exchangeName }),
    sqlFile('features/aws/s3.sql', { batchBytes: exportBatchBytes }),
    sqlFile('features/aws/lambda.sql', { eventBytesMax, payloadBytesMax }),
  ].join('\n'),
  settings: lambdaTimeoutDefaults,
  extensionFiles: {
    ...extension('aws_commons', 'argument types for aws_s3 and aws_lambda'),
    ...extension('aws_s3', 'import from and export to S3', 'aws_commons'),
    ...extension('aws_lambda', 'invoke Lambda and HTTP functions', 'aws_commons'),
  },
  inThread: () => ({ session: () => ({ editError: hideStagingTable }) }),
  start(node) {
    const services = createAwsServices(node)
    return { open: (host) => openDatabase(services, host) }
  },
}
