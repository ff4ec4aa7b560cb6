/** The names that release 0.2 exported from feed/slot-calls.ts. */
