/**
 * The limit on the length of a SQL string, which the agent enforces and the proxy relies on.
 *
 * @module
 */

/**
 * The maximum number of characters passed to the agent's parser. It needs up to a second per million characters.
 * A single SELECT, INSERT, UPDATE or DELETE does not need the parser, nor do values sent as parameters or through COPY.
 */
export const parsedTextMax = 8 * 1024 * 1024

/** From this number of characters, the agent parses a client's SQL in another thread, so that its other clients need not wait. */
export const longTextMin = 256 * 1024

/**
 * Returns true if the agent will either refuse the SQL or run it as one query or DML statement. Searching such a text for other commands
 * would only stall the thread. The text may be undecoded, with up to four bytes for a character.
 */
export const isTooLongForCommands = (sql: string): boolean => sql.length > 4 * parsedTextMax
