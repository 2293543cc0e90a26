/**
 * Installs an application on a server, uses it, starts it again, and looks.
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
import { portsEach, type Addresses, type Application, type Place } from './application.ts'
import { createUser } from './http.ts'
import { startInstance, type Instance } from './instance.ts'

export interface Usage {
  readonly lines: readonly string[]
  /** Until the first process answered: its schema is made then. */
  readonly installMs: number
  readonly useMs: number
  /** Requests that were answered with an error of the server's, and sent once more. */
  readonly again: number
}

/** What happens to the server during the main work. */
export interface Strike {
  /** All sessions of both processes are at one node: the endpoint gives them out in turn, whoever they belong to. */
  areTogether(database: string): Promise<boolean>
  /** @param lines of the transcript, so far */
  run(database: string, lines: () => number): Promise<void>
}

/** Of the second process, until it is at another node than the first. */
const startsMax = 6

export const sessionNames = ['first', 'second'] as const

/** Its own database, and a role that owns it and nothing else. */
export const makeDatabase = (adminUrl: string, name: string): Promise<string> =>
  withClient(adminUrl, async (client) => {
    await client.query(`create role ${name} login password '${name}'`)
    await client.query(`create database ${name} owner ${name}`)
    const url = new URL(adminUrl)
    Object.assign(url, { username: name, password: name, pathname: name })
    return url.href
  })

export const databaseOf = ({ name }: Application): string => name.toLowerCase().replaceAll(/\W/g, '_')

export const useAt = async (application: Application, adminUrl: string, strike?: Strike): Promise<Usage> => {
  const database = databaseOf(application)
  const databaseUrl = await makeDatabase(adminUrl, database)
  const installed = await application.install()
  const folder = mkdtempSync(join(tmpdir(), `${database}-`))
  const port = await freePorts(sessionNames.length * portsEach)
  const addresses: Addresses = [`http://127.0.0.1:${port}`, `http://127.0.0.1:${port + portsEach}`]
  const instances: Instance[] = []
  const placeOf = (index: 0 | 1): Place => {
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
    for (let starts = 1; starts < startsMax && (await strike?.areTogether(database)); starts++) {
      await instances.pop()?.[Symbol.asyncDispose]()
      await start(1)
    }
    const workBegan = performance.now()
    const struck = strike?.run(database, () => transcript.lines.length)
    await Promise.all([application.use(addresses, transcript, user.ask), struck])
    const useMs = performance.now() - workBegan
    await application.look(addresses, transcript, user.ask)

    await stop()
    // As a machine starts them: at the same time. None may be left starting when the other one fails.
    for (const started of await Promise.allSettled([start(0), start(1)])) {
      if (started.status === 'rejected') throw started.reason
    }
    transcript.say('started again')
    await application.look(addresses, transcript, user.ask)
    return { lines: transcript.lines, installMs, useMs, again: user.again }
  } catch (error) {
    const said = [...transcript.lines.slice(-3), ...instances.map(({ output }) => output.slice(-4_000))]
    // A test's report shows no causes.
    throw new Error(`${application.name} failed: ${inspect(error)}\nafter:\n${said.join('\n---\n')}`, { cause: error })
  } finally {
    await stop()
    rmSync(folder, { recursive: true, force: true })
  }
}
