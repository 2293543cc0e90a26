/** The limits of calls to S3 and Lambda. docs/aws.md lists those that users can reach. */

export const mebibyte = 1024 * 1024

/** The number of sessions per node that may transfer data to or from S3 at a time. Others wait. */
export const transfersMax = 4
/** The number of synchronous invocations per node at a time. Others wait. */
export const invocationsMax = 64
/** The number of unfinished exports per session. An export's query may itself export. */
export const nestedExportsMax = 4

/** The size of an imported object after decompression. */
export const importBytesMax = 4096 * mebibyte
/** The amount of row data that a backend collects before it sends it to the agent. */
export const exportBatchBytes = mebibyte
/** The agent holds a whole row in memory to format it. */
export const exportRowBytesMax = 256 * mebibyte
/**
 * The default size at which an export continues in a new object. An import of one object must fit into a writeset, in
 * which the values can take twice their exported size (`bytea` in the binary format), and their framing as much as the
 * object. Aurora's size is 6 GiB.
 */
export const exportFileBytes = importBytesMax / 4
/** An upper bound for the framing of one row in a writeset. For short rows, it exceeds the data. */
export const rowFramingBytes = (columns: number): number => 32 + 5 * columns
/** The largest value of the option `file_size_mb`. S3 allows 10,000 parts in an object. */
export const exportFileMebibytesMax = 65_536
/** The number of objects per export. Each has an open upload until the export ends. */
export const exportFilesMax = 1_000
/** The part size of a multipart upload. S3 requires at least 5 MiB. */
export const uploadPartBytes = 8 * mebibyte

/** Lambda's own limits for a synchronous request or response, and for an event. */
export const payloadBytesMax = 6 * mebibyte
export const eventBytesMax = mebibyte
/** The number of undelivered events per database beyond which new ones are rejected. */
export const eventsMax = 1_000_000
