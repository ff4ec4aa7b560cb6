/** The advisor's answer: a plan for `quorate move`, and whether to shard at all. */
import type { Parser } from "../map-json.ts";
import { quotedName } from "../texts/tokens.ts";
import { type Counted, judge, type Prediction, predict } from "./calls.ts";
import { percent, shareOf, sizeText, someOf, sumOf, type TableFacts, type TableSpec } from "./facts.ts";
import type { Obstacle } from "./obstacle.ts";
import { obstaclesOf } from "./obstacles.ts";
import {
  type Candidate,
  type Catalog,
  isSharded,
  type Place,
  type Placement,
  type Tenant,
} from "./placement.ts";
import { functionsToSkip, policiesOf } from "./policies.ts";
import { type Answer, crossingsOf, largestTenantOf, sqlName } from "./samples.ts";
import { type SequenceAdvice, sequencesOf } from "./sequences.ts";

export type Detail = {
  readonly table: string;
  readonly kind: Place["kind"];
  /** In words. */
  readonly place: string;
  readonly bytes: number;
  readonly writesPerSecond: number;
};

export type Advice = {
  readonly verdict: "shard" | "mend first" | "don't shard";
  /** Against sharding. */
  readonly reasons: readonly string[];
  /** What `quorate.move_tables` takes. Tables that have their place are left out. */
  readonly tables: Readonly<Record<string, TableSpec>>;
  /** For each function its argument, as for `quorate move --declare`. */
  readonly declare: Readonly<Record<string, string | null>>;
  readonly despite: readonly string[];
  /** Foreign keys, as for `quorate move --far`. */
  readonly far: readonly string[];
  /** The sequences whose ids are to rise over all tenants, as for `quorate move --ordered`. */
  readonly ordered: readonly string[];
  readonly sequences: readonly SequenceAdvice[];
  readonly tenant: Tenant | null;
  readonly candidates: readonly Candidate[];
  readonly tenantTables: { readonly all: number; readonly sharded: number };
  /** Of the largest sharded tables' bytes. Null: there are too few rows. */
  readonly largestTenant: number | null;
  /** A text says why there is no prediction. */
  readonly calls: Prediction | { readonly problem: string };
  readonly obstacles: readonly Obstacle[];
  readonly details: readonly Detail[];
};

export type Findings = {
  readonly candidates: readonly Candidate[];
  /** Undefined: no tenant was found. */
  readonly placement: Placement | undefined;
  readonly answers: readonly Answer[];
  readonly statements: readonly Counted[] | { readonly problem: string };
};

/** Below these, shares say nothing. */
const least = { bytes: 1 << 20, writes: 10_000, calls: 100 };
const maxCandidatesShown = 5;

function placeText(place: Place): string {
  switch (place.kind) {
    case "keyed":
      return `sharded by ${place.key}`;
    case "follower":
      return `follows ${place.by.parent} by ${place.key}`;
    default:
      return `${place.kind}: ${place.why}`;
  }
}

function specOf(place: Place | undefined): TableSpec | undefined {
  return isSharded(place)
    ? { key: place.key }
    : place?.kind === "reference"
      ? { reference: true }
      : undefined;
}

/** Each is a way in which more shards would carry no more. */
function reasonsAgainst(
  { facts: { tables } }: Catalog,
  { places }: Placement,
  { largestTenant, calls }: Pick<Advice, "largestTenant" | "calls">,
): string[] {
  const reasons: string[] = [];
  const of = (...kinds: Place["kind"][]): TableFacts[] =>
    tables.filter(({ name }) => kinds.includes(places.get(name)?.kind ?? "single"));
  if (of("keyed", "follower").length === 0) {
    return ["no table can be sharded by this tenant"];
  }
  for (const [measure, what] of [
    ["bytes", "the bytes"],
    ["writes", "the written rows"],
  ] as const) {
    const whole = sumOf(tables, (table) => table[measure]);
    for (const [kind, most, where] of [
      ["reference", 0.25, "would be on every shard"],
      ["single", 0.5, "would stay on one shard"],
    ] as const) {
      const own = of(kind).sort((one, other) => other[measure] - one[measure]);
      const share = shareOf(
        sumOf(own, (table) => table[measure]),
        whole,
      );
      if (whole >= least[measure] && share > most) {
        const names = own.filter((table) => table[measure] > 0).map(({ name }) => name);
        reasons.push(`${percent(share)} of ${what} ${where}: ${someOf(names, 3)}`);
      }
    }
  }
  if (largestTenant !== null && largestTenant > 0.5) {
    reasons.push(
      `one tenant has ${percent(largestTenant)} of the rows, and a tenant can't span shards (rows without a tenant count as one)`,
    );
  }
  const wide =
    "shares" in calls && calls.calls >= least.calls ? calls.shares.allShards + calls.shares.refused : 0;
  return wide > 0.5
    ? [...reasons, `${percent(wide)} of the calls would ask all shards, or be refused`]
    : reasons;
}

const withoutTenant: Advice = {
  verdict: "don't shard",
  reasons: ["no table has a column that names a tenant, customer or account"],
  tables: {},
  declare: {},
  despite: [],
  far: [],
  ordered: [],
  sequences: [],
  tenant: null,
  candidates: [],
  tenantTables: { all: 0, sharded: 0 },
  largestTenant: null,
  calls: { problem: "there is no placement" },
  obstacles: [],
  details: [],
};

export function adviceOf(
  catalog: Catalog,
  { candidates, placement: unsampled, answers, statements }: Findings,
  parse: Parser,
): Advice {
  if (unsampled === undefined) {
    return withoutTenant;
  }
  const placement = {
    ...unsampled,
    far: new Set([...unsampled.far, ...crossingsOf(answers).map(({ key }) => key)]),
  };
  const { places, tenant, tenantTables } = placement;
  const { seconds } = catalog.facts;
  const tables = catalog.facts.tables.toSorted((one, other) => other.bytes - one.bytes);
  const policies = policiesOf({ catalog, placement }, parse);
  const judged = "problem" in statements ? [] : judge(catalog, placement, statements, parse, policies.pinned);
  const wide = judged.filter(({ way }) => way === "allShards" || way === "refused");
  const sequences = sequencesOf({ catalog, placement }, wide);
  const { obstacles, sameEverywhere } = obstaclesOf(catalog, placement, answers, judged, sequences, policies);
  const largestTenant = largestTenantOf(answers);
  const predicted = "problem" in statements ? statements : predict(judged);
  const isIdle = "calls" in predicted && predicted.calls === 0;
  const calls = isIdle
    ? { problem: "pg_stat_statements has counted no statement on these tables" }
    : predicted;
  const reasons = reasonsAgainst(catalog, placement, { largestTenant, calls });
  const specs = tables.flatMap(({ name, place }) => {
    const spec = specOf(places.get(name));
    return spec === undefined || JSON.stringify(spec) === JSON.stringify(place)
      ? []
      : [[name, spec] as const];
  });
  const isBlocked = obstacles.some(({ level }) => level === "blocks");
  return {
    verdict: reasons.length > 0 ? "don't shard" : isBlocked ? "mend first" : "shard",
    reasons,
    tables: Object.fromEntries(specs),
    declare: Object.fromEntries(sameEverywhere.map((name) => [name, null])),
    despite: functionsToSkip(policies),
    far: [...placement.far].map(
      ({ table, partition, name }) =>
        `${partition === null ? table : sqlName(partition)}.${quotedName(name)}`,
    ),
    ordered: [
      ...new Set(sequences.filter(({ neededBy }) => neededBy !== null).map(({ sequence }) => sequence)),
    ],
    sequences,
    tenant,
    candidates: candidates.slice(0, maxCandidatesShown),
    tenantTables: {
      all: tenantTables.size,
      sharded: [...tenantTables].filter((name) => isSharded(places.get(name))).length,
    },
    largestTenant,
    calls,
    obstacles,
    details: tables.map(({ name, bytes, writes }) => {
      const place = places.get(name) as Place;
      const writesPerSecond = Number((writes / Math.max(1, seconds)).toPrecision(3));
      return { table: name, kind: place.kind, place: placeText(place), bytes, writesPerSecond };
    }),
  };
}

/** Shards cost complexity, and one leader carries this much with ease. */
export function smallnessOf({ details }: Advice): string | undefined {
  const [bytes, writes] = [
    sumOf(details, (each) => each.bytes),
    sumOf(details, (each) => each.writesPerSecond),
  ];
  return details.length > 0 && bytes < 100 * 2 ** 30 && writes < 1_000
    ? `One leader can carry these ${sizeText(bytes)} and their writes. Shard only if you expect far more.`
    : undefined;
}
