/** The times of a pool that no setting changes. */

/** A node that has lost the leadership has this time to finish earlier requests: answers may be on their way. */
export const lastWordsMs = 1_000;

/**
 * A connection keeps its database from being dropped, renamed or copied (template1 is, by CREATE DATABASE). PostgreSQL
 * waits 5 s for others to leave.
 */
export const lonelyMs = 2_000;

export const retryMs = 100;
/** With refused keys, a longer wait ends the session: its next login brings new ones. */
export const lockedOutWaitMs = 10_000;

/** A pool without clients and connections is forgotten after this time. */
export const forsakenMs = 60_000;
