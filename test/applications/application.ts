/**
 * A real application, unmodified, as its users install and run it.
 *
 * Contract
 * 1. What is installed has exact versions: a lock file beside the application's file, or the packages of the machine's Debian.
 * 2. It runs as several processes on one database. The first that finds it empty makes the schema, or `prepare` does.
 * 3. `use` is its main work, for some seconds, by turns through all of its processes, by `ask`. The application
 *    tries nothing again.
 * 4. What is written down is what a user sees, and nothing that depends on time or chance: generated ids only by name.
 *
 * @module
 */
import type { Transcript } from '../drivers/transcript.ts'
import type { Ask, Request } from './http.ts'

export interface Application {
  readonly name: string
  /** A reason to skip, where something of the machine is missing. */
  readonly missing?: () => string | false
  /** @returns the folder that it is in, the same for all runs */
  readonly install: () => Promise<string>
  /** Commands that its manual asks for before the first start. */
  readonly prepare?: (place: Place) => Promise<void>
  readonly launch: (place: Place) => Launch
  readonly use: Use
  /** Reads again what `use` has made. */
  readonly look: Use
}

export type Use = (addresses: Addresses, transcript: Transcript, ask: Ask) => Promise<void>

/** Of one process. */
export const portsEach = 4

/** Where its processes answer, such as `http://127.0.0.1:22000`. */
export type Addresses = readonly [string, string]

/** What one process is configured with. */
export interface Place {
  /** Where the application is installed. */
  readonly installed: string
  /** The process' own, empty at first, kept when it is started again. */
  readonly folder: string
  /** Of an own database whose owner logs in. */
  readonly databaseUrl: string
  /** For its users; the {@link portsEach} from here on are its own. */
  readonly port: number
  /** What the server is to call its sessions. */
  readonly sessionName: string
}

export interface Launch {
  readonly program: string
  readonly args: readonly string[]
  readonly env?: Readonly<Record<string, string>>
  /** A path that is answered with success once it is ready. */
  readonly ready: string
  /** Where a bare GET won't do. */
  readonly request?: Request
}
