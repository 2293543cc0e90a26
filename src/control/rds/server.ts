/**
 * Serves one request of the RDS API: it authenticates the caller, checks the policy, runs the action and writes the XML.
 *
 * @module
 */
import { randomUUID } from 'node:crypto'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { TLSSocket } from 'node:tls'
import { isAllowedOnCluster } from '../../aws/cluster-access.ts'
import { createAwsConfigSource, defaultAccount } from '../../aws/config.ts'
import { parseQuery, presignParameters, type SignedRequest } from '../../aws/sigv4.ts'
import { pathsOf } from '../data-dir/cluster-dir.ts'
import { send } from '../http/http.ts'
import { isLoopback } from '../http/socket-owner.ts'
import { actions } from './actions/index.ts'
import { unsupportedAction } from './actions/unsupported.ts'
import { createAuthenticator, type Caller } from './authenticate.ts'
import type { RdsHost } from './host.ts'
import { errorText, invalidValue, RdsError } from './protocol/errors.ts'
import { Parameters } from './protocol/parameters.ts'
import { xmlDocument, type XmlFields } from './protocol/xml.ts'
import { createQueue } from './queue.ts'
import { RdsRequest } from './request.ts'
import { createServerFactsReader } from './server-facts.ts'
import { guardTerraform, isTerraform } from './terraform-guard.ts'

export interface RdsServer {
  serve(request: IncomingMessage, response: ServerResponse): Promise<void>
  /** Executes this machine's queued changes, unless that is already in progress. */
  runQueue(): Promise<void>
  reload(): Promise<void>
}

const bodyBytesMax = 64 * 1024
const rdsNamespace = 'http://rds.amazonaws.com/doc/2014-10-31/'
const stsNamespace = 'https://sts.amazonaws.com/doc/2011-06-15/'
const protocolParameters = ['Action', 'Version', ...presignParameters]

/** @param signal aborts when the supervisor stops */
export async function openRdsServer(host: RdsHost, signal: AbortSignal): Promise<RdsServer> {
  const authenticate = createAuthenticator(host)
  const readServerFacts = createServerFactsReader(host)
  const aws = createAwsConfigSource(pathsOf(host.cluster.dir).aws)
  let isConfigured = false
  const reload = async (): Promise<void> => {
    await aws.reload()
    isConfigured = true
  }

  const respond = async (incoming: IncomingMessage, id: string): Promise<string> => {
    const signed = await readRequest(incoming)
    const caller = await authenticate(signed)
    // With a wrong account, a Deny statement would not match.
    if (!isConfigured) await reload()
    const account = aws.current()?.account ?? defaultAccount
    const parameters = new Parameters(parseQuery(`${rawQueryOf(incoming)}&${signed.body.toString()}`))
    const name = parameters.required('Action')
    const document = (namespace: string, result: XmlFields | undefined): string =>
      xmlDocument(`${name}Response`, namespace, { [`${name}Result`]: result, ResponseMetadata: { RequestId: id } })
    const { service, accessKeyId, region } = caller.signature
    const callerArn = `arn:aws:iam::${account}:${caller.name}`
    if (service === 'sts') {
      if (name === 'GetCallerIdentity')
        return document(stsNamespace, { Arn: callerArn, UserId: accessKeyId, Account: account })
      throw new RdsError('InvalidAction', 'STS supports only GetCallerIdentity. Use a key from "allwrite key create".')
    }
    const server = await readServerFacts()
    const request = new RdsRequest({ host, server, id, parameters, account, region, ...connectionOf(incoming) })
    const result = await run(name, request, caller, callerArn)
    if (!/^(?:Describe|List)/.test(name)) host.log(`RDS API: accepted ${name} from ${callerArn}`)
    return document(rdsNamespace, result)
  }

  return {
    async serve(incoming, response) {
      const id = randomUUID()
      response.setHeader('x-amzn-requestid', id)
      try {
        send(response, 200, 'text/xml', await respond(incoming, id))
      } catch (thrown) {
        const { code, message, httpStatus } = RdsError.from(thrown)
        if (code === 'InternalFailure' && incoming.complete) host.log(`RDS API: a request failed: ${errorText(thrown)}`)
        const error = { Type: httpStatus < 500 ? 'Sender' : 'Receiver', Code: code, Message: message }
        if (!incoming.complete) response.setHeader('connection', 'close')
        send(
          response,
          httpStatus,
          'text/xml',
          xmlDocument('ErrorResponse', rdsNamespace, { Error: error, RequestId: id }),
        )
      }
    },
    runQueue: createQueue(host, signal),
    reload,
  }
}

async function run(
  name: string,
  request: RdsRequest,
  caller: Caller,
  callerArn: string,
): Promise<XmlFields | undefined> {
  const action = actions.get(name)
  if (action === undefined) throw unsupportedAction(name, request, caller.policy)
  for (const [type, id] of action.resources(request)) {
    const arn = request.arn(type, id ?? '*')
    if (!isAllowedOnCluster(caller.policy, `rds:${name}`, arn))
      throw new RdsError('AccessDenied', `${callerArn} is not authorized to perform rds:${name} on ${arn}.`)
  }
  const unknown = request.parameters.names.find(
    (parameter) => !action.parameters.includes(parameter) && !protocolParameters.includes(parameter),
  )
  if (unknown !== undefined)
    throw invalidValue(`${name} does not support the parameter ${unknown}. Supported: ${action.parameters.join(', ')}.`)
  return request.isTerraform ? guardTerraform(name, request, () => action.run(request)) : action.run(request)
}

const rawQueryOf = ({ url = '' }: IncomingMessage): string => /\?(.*)/.exec(url)?.[1] ?? ''

async function readRequest(incoming: IncomingMessage): Promise<SignedRequest> {
  const chunks: Buffer[] = []
  let bytes = 0
  // The connection must stay open for the error response.
  for await (const chunk of incoming.iterator({ destroyOnReturn: false })) {
    const part = Buffer.from(chunk)
    bytes += part.length
    if (bytes > bodyBytesMax) throw invalidValue(`The request is larger than ${bodyBytesMax / 1024} KiB.`)
    chunks.push(part)
  }
  return {
    method: incoming.method ?? '',
    query: parseQuery(rawQueryOf(incoming)),
    headers: new Map(Object.entries(incoming.headersDistinct).map(([name, values = []]) => [name, values.join(',')])),
    body: Buffer.concat(chunks),
  }
}

function connectionOf({
  socket,
  headers,
}: IncomingMessage): Pick<RdsRequest, 'hostName' | 'isPrivate' | 'isTerraform'> {
  return {
    isTerraform: isTerraform(headers['user-agent']),
    hostName: (headers.host ?? socket.localAddress ?? '').replace(/:\d+$/, ''),
    isPrivate:
      socket instanceof TLSSocket ||
      isLoopback(socket.remoteAddress ?? '') ||
      socket.remoteAddress === socket.localAddress,
  }
}
