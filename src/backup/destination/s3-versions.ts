/**
 * Deletes old object versions. In a versioned bucket, deleting or replacing an object only hides it, and frees no space.
 *
 * A version is kept for a period after it was hidden, so that versioning still protects against an accidental deletion.
 *
 * @module
 */

export interface ObjectVersion {
  readonly key: string
  readonly id: string
  /** The Unix time of the write, by the bucket's clock. */
  readonly ms: number
  readonly isLatest: boolean
  readonly isDeleteMarker: boolean
}

export interface VersionedBucket {
  /** Yields the versions in pages that are sorted by key. */
  pages(): AsyncIterable<readonly ObjectVersion[]>
  /** Returns false if a permission is missing or Object Lock protects the version. */
  remove(version: ObjectVersion): Promise<boolean>
}

/** The number of objects whose versions are deleted concurrently. */
const objectsMax = 16

/**
 * Deletes the versions that were hidden before `beforeMs`.
 * @param sinceMs versions from before this time are not part of the archive, and are kept
 * @returns false if the bucket refused to delete some
 */
export async function purgeVersions(bucket: VersionedBucket, sinceMs: number, beforeMs: number): Promise<boolean> {
  // Locks expire in the order of the writes, so later versions than a refused one are not tried.
  let refusedMs = Infinity
  const purgeObject = async (versions: readonly ObjectVersion[]): Promise<void> => {
    // If the times are equal, the listing has the newer version first.
    const oldestFirst = versions
      .toReversed()
      .toSorted((one, other) => Number(one.isLatest) - Number(other.isLatest) || one.ms - other.ms)
    let hasOlder = false
    for (const [at, version] of oldestFirst.entries()) {
      const { ms, isLatest, isDeleteMarker } = version
      // Without its delete marker, an older version would become visible again.
      const hiddenMs = isLatest ? (isDeleteMarker && !hasOlder ? ms : undefined) : oldestFirst[at + 1]?.ms
      if (ms < sinceMs) hasOlder = true
      else if (hiddenMs === undefined || hiddenMs >= beforeMs || (ms >= refusedMs && !isLatest)) return
      else if (!(await bucket.remove(version))) return void (refusedMs = Math.min(refusedMs, ms))
    }
  }
  const pending = new Map<string, ObjectVersion[]>()
  const purgeAllBut = async (kept: string | undefined): Promise<void> => {
    const complete = [...pending].filter(([key]) => key !== kept)
    for (const [key] of complete) pending.delete(key)
    for (let at = 0; at < complete.length; at += objectsMax)
      await Promise.all(complete.slice(at, at + objectsMax).map(([, versions]) => purgeObject(versions)))
  }
  for await (const page of bucket.pages()) {
    for (const version of page) {
      if (!pending.has(version.key)) pending.set(version.key, [])
      pending.get(version.key)?.push(version)
    }
    // The last object may have more versions on the next page.
    if (page.length > 0) await purgeAllBut(page.at(-1)?.key)
  }
  await purgeAllBut(undefined)
  return refusedMs === Infinity
}
