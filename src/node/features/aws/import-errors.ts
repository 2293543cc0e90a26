/** Makes the errors of an import read like those of a COPY into its target table. The statements are in s3.sql. */
import { changeField } from '../../feature-api.ts'

const stagingCopy = /^SQL statement "-- import into (.*)\nCOPY pg_temp\.(allwrite_import_\w+) FROM .*\n?/m
const ownStatements =
  /^SQL statement "(?:INSERT INTO .* FROM pg_temp\.allwrite_import_\w+"|SELECT pg_catalog\.allwrite_s3_call\(.*)\n?/gm

/** Removes the privileged steps, the staging table and the path of the downloaded file from an ErrorResponse. */
export function hideStagingTable(frame: Buffer): Buffer {
  if (!frame.includes('allwrite_')) return frame
  let rename = (text: string): string => text
  const edited = changeField(frame, 'W', (context) => {
    const [, target = '', staging] = stagingCopy.exec(context) ?? []
    if (staging !== undefined) rename = (text) => text.replaceAll(staging, () => target)
    return rename(context.replace(stagingCopy, '').replaceAll(ownStatements, ''))
  })
  return changeField(edited, 'M', rename)
}
