/** The constants that the agent shares with sql/capture/hidden-writes.sql. */

/** The SQLSTATE with which a table rejects a write of user code during an apply. */
export const hiddenWriteState = 'AW003'

/** Begins each statement with which a function of the agent writes to a user's table during an apply. */
export const applyMark = '/* apply */'
