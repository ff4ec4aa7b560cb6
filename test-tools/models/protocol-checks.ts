/** The bounds within which protocol.pml is explored, and where each of its seeded bugs shows. */
import type { Checks, Macros } from "./spin.ts";

/** For each node, its rule as a leader: so many of these nodes. Null means that it may not lead. */
type Ruleset = readonly (readonly [need: number, nodes: readonly number[]] | null)[];

const majority: Ruleset = [0, 1, 2].map(() => [2, [0, 1, 2]]);
const threeOfFour: Ruleset = [0, 1, 2, 3].map(() => [3, [0, 1, 2, 3]]);
/** The quorums of its leaders have no node in common, so only revocation keeps them apart. */
const sides: Ruleset = [
  [1, [0]],
  [2, [1, 2]],
  [2, [1, 2]],
];
/** Node 0 needs only another node's disk, so recruiting node 0 itself must show all that it has committed. */
const remote: Ruleset = [[1, [1]], null, [2, [0, 2]]];
const majorityOf = (cohort: readonly number[]): Ruleset =>
  [0, 1, 2, 3].map((node) => (cohort.includes(node) ? [2, cohort] : null));

type Bounds = {
  /** In the order in which they may come into force. */
  readonly rulesets: readonly Ruleset[];
  /** The term of each election that may be begun. */
  readonly terms: readonly number[];
  readonly records: number;
  readonly more?: Macros;
};

const choice = (variable: string, values: readonly (number | string)[]): string =>
  values.reduceRight<string>((rest, value, at) => `((${variable}) == ${at} -> ${value} : ${rest})`, "0");

function macrosOf({ rulesets, terms, records, more }: Bounds): Macros {
  const table = (part: (rule: NonNullable<Ruleset[number]>) => number): string => {
    const ofRuleset = (rules: Ruleset): string => {
      const values = rules.map((rule) => (rule === null ? 0 : part(rule)));
      return new Set(values).size === 1 ? `${values[0]}` : choice("l", values);
    };
    return choice("r", rulesets.map(ofRuleset));
  };
  return {
    N: rulesets[0]?.length ?? 0,
    SIZE: records,
    ATTEMPTS: terms.length,
    "TERM_OF(a)": choice("a", terms),
    LAST_TERM: Math.max(...terms),
    RULESETS: rulesets.length,
    "NEED(r, l)": table(([need]) => need),
    "NODES(r, l)": table(([, nodes]) => nodes.reduce((set, node) => set | (1 << node), 0)),
    INTRODUCED: 0,
    DISKS: 0,
    DETAILS: 0,
    LATE_TERMS: 0,
    ...more,
  };
}

const replaced = (lost: number): Pick<Bounds, "rulesets" | "more"> => ({
  rulesets: [majorityOf([0, 1, 2]), majorityOf([0, 1, 2, 3].filter((node) => node !== lost))],
  more: { LOST: lost },
});

const bounds = {
  "three nodes": { rulesets: [majority], terms: [2, 3], records: 3 },
  "three elections": { rulesets: [majority], terms: [2, 3, 4], records: 3 },
  "rival coordinators": { rulesets: [majority], terms: [2, 2, 3], records: 2 },
  "pages and flushes": { rulesets: [majority], terms: [2, 3], records: 2, more: { DISKS: 1 } },
  "late writes": { rulesets: [majority], terms: [2, 3], records: 2, more: { DETAILS: 1 } },
  "late term records": { rulesets: [majority], terms: [2, 3, 4], records: 3, more: { LATE_TERMS: 1 } },
  "separate quorums": { rulesets: [sides], terms: [2, 2, 3], records: 2 },
  "a quorum without its leader": { rulesets: [remote], terms: [2, 3], records: 3 },
  "to separate quorums": { rulesets: [majority, sides], terms: [2, 3], records: 3 },
  "from separate quorums": { rulesets: [sides, majority], terms: [2, 3], records: 3 },
  "an election changes the rules": {
    rulesets: [majority, sides],
    terms: [2, 3],
    records: 3,
    more: { INTRODUCED: 1 },
  },
  "four nodes": { rulesets: [threeOfFour], terms: [2, 2, 3], records: 2 },
  "a node is exchanged": { rulesets: [majorityOf([0, 1, 2]), majorityOf([0, 1, 3])], terms: [2], records: 3 },
  "a follower's disk is lost": { ...replaced(2), terms: [2, 3], records: 2 },
  "the leader's disk is lost": { ...replaced(0), terms: [2, 3], records: 2 },
  "a leader comes": { rulesets: [majority], terms: [2, 3], records: 3, more: { LIVENESS: 1 } },
  "a leader comes after a change": {
    rulesets: [majority, sides],
    terms: [2, 3],
    records: 4,
    more: { LIVENESS: 1 },
  },
} satisfies Record<string, Bounds>;

type Configuration = keyof typeof bounds;

export const protocol: Checks<Configuration> = {
  model: "protocol.pml",
  configurations: Object.fromEntries(
    Object.entries(bounds).map(([name, each]) => [name, macrosOf(each)]),
  ) as Record<Configuration, Macros>,
  // Each has the name of its twin in the simulator.
  bugs: {
    "promise-not-persisted": ["rival coordinators", "I2"],
    "promise-lowered": ["three nodes", "I4"],
    "two-coordinators-one-term": ["rival coordinators", "I1"],
    "fence-forgotten-at-recruitment": ["three nodes", "I2"],
    "revocation-not-checked": ["separate quorums", "I2"],
    "candidacy-not-checked": ["four nodes", "I1"],
    "revocation-oldest-ruleset-only": ["to separate quorums", "I2"],
    "revocation-newest-ruleset-only": ["from separate quorums", "I2"],
    "tail-rulesets-ignored": ["to separate quorums", "I2"],
    "tail-by-lsn": ["three nodes", "I2"],
    "tail-by-term": ["three nodes", "I2"],
    "no-propagation": ["three nodes", "I2"],
    "no-joint-rules": ["to separate quorums", "I2"],
    "commit-below-term-record": ["three elections", "I2"],
    "fenced-leader-commits": ["separate quorums", "I2"],
    "ack-of-old-log-counts": ["three nodes", "I2"],
    "commits-unflushed": ["a quorum without its leader", "I2"],
    "acks-unflushed": ["pages and flushes", "I2"],
    "reports-unflushed": ["pages and flushes", "I4"],
    "replays-everything": ["pages and flushes", "I3"],
    "recovery-point-too-far": ["pages and flushes", "I3"],
    "new-rules-at-once": ["to separate quorums", "I7"],
    "old-rules-until-durable": ["from separate quorums", "I7"],
    "joint-dropped-early": ["an election changes the rules", "I2"],
    "tail-kept": ["three nodes", "I5"],
    "admits-before-establishment": ["three nodes", "I6"],
    "counts-by-name": ["a follower's disk is lost", "I2"],
    "old-life-counts": ["a follower's disk is lost", "I2"],
    "own-term-reused": ["a leader comes", "progress"],
  },
};

/** Why the simulator's other seeded bugs have no twin of their own. */
export const withoutTwin: Readonly<Record<string, readonly string[]>> = {
  "In the model it is the same as promise-not-persisted.": ["report-before-promise"],
  "In the model it is the same as two-coordinators-one-term.": ["coordinator-id-reused"],
  "In the model it is the same as counts-by-name.": ["replacement-acknowledges"],
  "An LSN of the model is never inside a record.": ["partial-record-applied"],
  "The model has no disks that were copied, damaged or set back.": [
    "copied-disk-counts",
    "lost-wal-ignored",
    "older-disk-counts",
    "older-disk-trusted",
    "set-back-for-ever",
  ],
  "The model has no clocks, and so no leases and no bounds on the age of a read.": [
    "reads-unconfirmed",
    "lease-not-waited",
    "lease-left-too-short",
    "silent-postgres-has-ended",
    "lease-from-last-sending",
    "lease-by-wall-clock",
    "asked-read-unconfirmed",
    "session-not-awaited",
    "fresh-by-any-round",
    "fresh-before-term-record",
    "nothing-changed-unproven",
  ],
  "The model lets a coordinator begin at any time, and leaves out when orchestrators act and what they repair.":
    [
      "lost-node-not-noticed",
      "unfinished-cohort-ignored",
      "spares-nothing",
      "repaired-for-older-leader",
      "missing-volume-is-damage",
      "outdated-by-position",
      "outdated-copy-left-alone",
      "unwritten-promise-untold",
      "reader-holds-up-term",
      "dead-promise-ignored",
      "fenced-node-ignored",
      "inconsistent-node-ignored",
      "quiesced-for-ever",
      "ex-leader-chosen-again",
      "restart-into-silence",
      "wake-does-not-spread",
      "sleeps-without-disk",
      "suspension-not-completed",
      "sleeps-with-a-laggard",
      "useless-leader-stays",
      "successor-no-better",
      "useless-follower-stays",
      "same-source-again",
      "slow-leader-stays",
      "slow-disk-not-compared",
      "busy-leader-replaced",
      "leadership-flaps",
      "heard-leader-replaced",
      "unheard-leader-stays",
    ],
};
