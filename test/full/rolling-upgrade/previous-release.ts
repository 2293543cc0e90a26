/** The release from which this one supports a rolling upgrade. */
export const previous = { commit: '0bab007e', release: '0.3.0', version: 3 }
