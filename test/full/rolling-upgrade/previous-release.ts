/** A release from which this one supports a rolling upgrade, and its highest cluster version. */
export interface Release {
  readonly commit: string
  readonly release: string
  readonly version: number
}

export const previous: Release = { commit: 'eebf6355', release: '0.5.0', version: 5 }

/** The only such release that knows no cluster version, and whose supervisor cannot hand over to a successor. */
export const unversioned: Release = { commit: '0bab007e', release: '0.3.0', version: 3 }
