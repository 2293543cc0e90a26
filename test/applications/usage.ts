/**
 * Installs an application on a server, runs its workload, restarts it, and reads its data back.
 *
 * @module
 */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inspect } from 'node:util'
import { withClient } from '#testing/client.ts'
import { freePorts } from '#testing/ports.ts'
import { createTranscript } from '../drivers/transcript.ts'
import { portsEach, type Addresses, type Application, type ProcessConfig } from './application.ts'
import { createUser } from './http.ts'
import { startInstance, type Instance } from './instance.ts'

export interface Usage {
  readonly lines: readonly string[]
  /** The time until the first process responded, which includes creating the schema. */
  readonly installMs: number
  readonly useMs: number
  /** The number of requests that were retried after a server error. */
  readonly again: number
}

/** A fault that is injected during the main workload. */
export interface ApplicationFault {
  /** @param lines returns the current number of transcript lines */
  run(database: string, lines: () => number): Promise<void>
}

export const sessionNames = ['first', 'second'] as const

/** Creates a database and a role that owns only that database. Returns the role's URL. */
export const makeDatabase = (adminUrl: string, name: string): Promise<string> =>
  withClient(adminUrl, async (client) => {
    await client.query(`create role ${name} login password '${name}'`)
    await client.query(`create database ${name} owner ${name}`)
    const url = new URL(adminUrl)
    Object.assign(url, { username: name, password: name, pathname: name })
    return url.href
  })

export const databaseOf = ({ name }: Application): string => name.toLowerCase().replaceAll(/\W/g, '_')

export const exerciseApplication = async (
  application: Application,
  adminUrl: string,
  strike?: ApplicationFault,
): Promise<Usage> => {
  const database = databaseOf(application)
  const databaseUrl = await makeDatabase(adminUrl, database)
  const installed = await application.install()
  const folder = mkdtempSync(join(tmpdir(), `${database}-`))
  const port = await freePorts(sessionNames.length * portsEach)
  const addresses: Addresses = [`http://127.0.0.1:${port}`, `http://127.0.0.1:${port + portsEach}`]
  const instances: Instance[] = []
  const placeOf = (index: 0 | 1): ProcessConfig => {
    const sessionName = sessionNames[index]
    mkdirSync(join(folder, sessionName), { recursive: true })
    return { installed, folder: join(folder, sessionName), databaseUrl, port: port + index * portsEach, sessionName }
  }
  const start = async (index: 0 | 1): Promise<void> => {
    const place = placeOf(index)
    instances.push(await startInstance(application.launch(place), addresses[index], place.folder))
  }
  const stop = async (): Promise<void> => {
    await Promise.all(instances.splice(0).map((instance) => instance[Symbol.asyncDispose]()))
  }
  const transcript = createTranscript()
  const user = createUser()
  try {
    const began = performance.now()
    await application.prepare?.(placeOf(0))
    await start(0)
    const installMs = performance.now() - began
    await start(1)
    const workBegan = performance.now()
    const struck = strike?.run(database, () => transcript.lines.length)
    await Promise.all([application.use(addresses, transcript, user.ask), struck])
    const useMs = performance.now() - workBegan
    await application.look(addresses, transcript, user.ask)

    await stop()
    // Start both at once, as after a reboot. If one fails, wait for the other, so that it is not left starting.
    for (const started of await Promise.allSettled([start(0), start(1)])) {
      if (started.status === 'rejected') throw started.reason
    }
    transcript.say('started again')
    await application.look(addresses, transcript, user.ask)
    return { lines: transcript.lines, installMs, useMs, again: user.again }
  } catch (error) {
    const said = [...transcript.lines.slice(-3), ...instances.map(({ output }) => output.slice(-4_000))]
    // The test report does not show an error's cause, so include it in the message.
    throw new Error(`${application.name} failed: ${inspect(error)}\nafter:\n${said.join('\n---\n')}`, { cause: error })
  } finally {
    await stop()
    rmSync(folder, { recursive: true, force: true })
  }
}
