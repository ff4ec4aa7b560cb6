/** The keys of the advisory locks that Quorate itself takes on the home shard. docs/shard-sql.md reserves them. */

/** The first key of all of them is "quor" in ASCII. */
export const ownLockClass = 1_903_521_650;

/** As the arguments of PostgreSQL's advisory lock functions. */
export const ownLockKeys = {
  referenceTables: `${ownLockClass}, 1`,
  definitions: `${ownLockClass}, 2`,
} as const;
