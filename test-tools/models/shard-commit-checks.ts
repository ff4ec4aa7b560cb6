/** The bounds within which shard-commit.pml is explored, and where each of its seeded bugs shows. */
import type { Checks } from "./spin.ts";

const configurations = {
  "one transaction": { TRANSACTIONS: 1, "DECIDER(t)": 0, CHANGES: 1, RESOLVER: 1, LATEST: 3 },
  "one decider": { TRANSACTIONS: 2, "DECIDER(t)": 0, CHANGES: 0, RESOLVER: 0, LATEST: 3 },
  "two deciders": { TRANSACTIONS: 2, "DECIDER(t)": "(t)", CHANGES: 0, RESOLVER: 0, LATEST: 3 },
};

export const shardCommit: Checks<keyof typeof configurations> = {
  model: "shard-commit.pml",
  configurations,
  bugs: {
    "prepare-not-awaited": ["one transaction", "S3"],
    "decisions-without-unique-key": ["one transaction", "S3"],
    "no-row-means-aborted": ["one transaction", "S3"],
    "stamp-ignores-bounds": ["one transaction", "S4"],
    "finish-leaves-clock": ["one transaction", "S4"],
    "upper-limit-taken-for-stamp": ["one transaction", "S4"],
    "new-leader-forgets-ended": ["one transaction", "S4"],
    "new-clock-begins-at-zero": ["one transaction", "S4"],
    "new-leader-forgets-prepared": ["one transaction", "S4"],
    "reader-leaves-clock": ["one transaction", "S4"],
    "reader-does-not-wait": ["one transaction", "S4"],
    "reader-ignores-ended": ["one transaction", "S4"],
    "reader-ignores-visible-flights": ["one transaction", "S4"],
    "reader-shows-all-awaited": ["one transaction", "S4"],
    "new-snapshot-after-wait": ["one transaction", "S4"],
  },
};
