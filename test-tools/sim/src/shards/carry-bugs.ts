/** The seeded bugs of carry-run.ts, each with the violation that it must cause. There is one for each rule of decision 0062. */
export const carryBugs = {
  "rows leave in a transaction of their own": /misses/,
  "rows are looked for before the streams have ended": /twice|wrong shard/,
  "rows that leave aren't kept in the shadow": /misses|wrong shard/,
  "decoding sees the carried rows": /feed/,
  "a snapshot from before the switch is accepted": /snapshot/,
  "a new leader forgets a prepared switch": /twice|misses|wrong shard/,
  "a restore doesn't finish a decided switch": /restore/,
  "the list shrinks before the comparison is forgotten": /uncompared/,
  "an earlier turn can shrink the list": /uncompared|misses|twice/,
  "the limit of the pause doesn't end the carrying": /pause/,
} as const;

/** Ways to take the deletes out of the pause, each with what goes wrong. */
export const rejectedDesigns = {
  "rows that have left are deleted later": /twice|wrong shard/,
  "queries hide the rows that have left": /unique value/,
  "the switch deletes before the pause": /waits for the switch/,
} as const;

export type CarryBug = keyof typeof carryBugs | keyof typeof rejectedDesigns;
