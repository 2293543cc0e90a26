/**
 * The installed release, as the supervisor needs it. main/cli.ts provides the value.
 *
 * @module
 */

/** The entry points of the processes. */
export interface Programs {
  readonly journal: string
  readonly agent: string
  readonly proxy: string
  readonly link: string
  /** The command line, which the RDS API runs to take a snapshot. */
  readonly cli?: string
  /** The worker that the supervisor runs for the cluster's backups. */
  readonly backup?: string
  /** The process that installs Allwrite's SQL in the template. */
  readonly template?: string
  /** The version of the package, such as `0.6.0`. */
  readonly release: string
  /** An identifier that differs for each build of these programs. */
  readonly build: string
}
