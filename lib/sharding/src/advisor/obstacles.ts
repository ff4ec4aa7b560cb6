/** All that stands in the way of a placement, or makes it costly. */
import type { Judged } from "./calls.ts";
import { type Code, ofCode } from "./code-obstacles.ts";
import {
  columnOf,
  type ForeignKeyFacts,
  percent,
  rateText,
  shareOf,
  sizeText,
  someOf,
  sumOf,
  type TableFacts,
  type UniqueFacts,
} from "./facts.ts";
import { blocks, costs, type Found, note, type Obstacle, type Setting } from "./obstacle.ts";
import { type Catalog, isSharded, type Placement, type Sharded, tenantColumns } from "./placement.ts";
import { obstaclesOfPolicies, type Policies } from "./policies.ts";
import { type Answer, type Crossing, crossingsOf, mayCross } from "./samples.ts";
import { obstaclesOfSequences, type SequenceAdvice } from "./sequences.ts";
import { summaryOf } from "./summary.ts";

/** A reference table with a greater share of all writes takes away much of what shards would add. */
const busyShare = 0.25;
/** Of all calls. A request has several, so such statements are in a far greater share of the requests. */
const frequentShare = 0.01;

const hindrances = {
  unlogged: ["is unlogged, so its changes can't be followed", "Use ALTER TABLE ... SET LOGGED."],
  "invalid index": ["has an invalid index", "Drop that index, or build it again."],
  replicated: [
    "is in a subscription, or in a publication with a slot, which wouldn't follow its rows",
    "Take it out of there. Or shard the database first, and make the slot again through a gateway.",
  ],
} as const;

function* ofSamples(answers: readonly Answer[]): Found {
  const failed = answers.flatMap((answer) => ("problem" in answer ? [answer] : []));
  for (const [problem, all] of Map.groupBy(failed, (each) => each.problem)) {
    const tables = new Set(all.map((each) => (each.kind === "crossing" ? each.key.table : each.table.name)));
    yield note(
      "unsampled",
      null,
      `the rows of ${someOf([...tables])} were not read: ${problem}`,
      "Some may refer to other tenants. A move checks all rows before it copies.",
    );
  }
}

/** A null key is no tenant, but has a shard of its own. So its rows make a foreign key far, too. */
function crossingText({ places }: Placement, { key, seen, foreign, keyless, toKeyless }: Crossing): string {
  const { key: column } = places.get(key.table) as Sharded;
  const kinds = [
    [foreign, `refer to another tenant's row of ${key.parent}`],
    [keyless, `get no tenant from ${column} but refer to a tenant's row of ${key.parent}`],
    [toKeyless, `refer to a row of ${key.parent} that has no tenant`],
  ] as const;
  return kinds
    .filter(([count]) => count > 0)
    .map(([count, what], at) => `${count}${at === 0 ? ` of ${seen} rows that were read` : ""} ${what}`)
    .join(", and ");
}

function* ofSampledParents({ placement: { places, sampled = new Map() } }: Setting): Found {
  for (const [table, { key, seen, keyless, instead }] of sampled) {
    const place = places.get(table);
    if (place?.kind === "follower" && place.by === key) {
      yield note(
        "sampled_parent",
        table,
        `${table} follows ${key.parent}, because ${keyless} of ${seen} rows that were read get a tenant from ${place.key}, but none from ${instead}`,
        'If these rows aren\'t typical, change its key under "tables" in the plan.',
      );
    }
  }
}

function* ofForeignKeys({ catalog, placement }: Setting, answers: readonly Answer[]): Found {
  const crossings = new Map(crossingsOf(answers).map((each) => [each.key, each]));
  for (const key of placement.far) {
    const { name, table, parent } = key;
    const sample = crossings.get(key);
    const why = sample
      ? crossingText(placement, sample)
      : isSharded(placement.places.get(table))
        ? `it may name any tenant's row of ${parent}`
        : `${parent} is sharded and ${table} isn't`;
    yield costs(
      sample ? "crossing_rows" : "foreign_key",
      table,
      `the foreign key "${name}" of ${table} will be far, because ${why}`,
      "A row whose parent is on another shard commits on both. Deleting a parent asks all shards, and so do joins along this foreign key.",
    );
  }
  const near = catalog.facts.foreignKeys.filter((key) => mayCross(placement, key));
  if (near.length > 0) {
    yield note(
      "equal_keys",
      null,
      `these foreign keys become far, and so slower, once a row refers to another tenant's row: ${someOf(near.map(({ name }) => `"${name}"`))}`,
      'The first such row locks both tables until its transaction ends. If the application shares rows between tenants by one of them, add it to "far" in the plan. Such a row is refused if a policy or an exclusion constraint relies on its foreign key.',
    );
  }
}

/** The valid foreign keys that keep a table's rows on the shards of their parents. */
const nearKeysOf = ({ catalog, placement }: Setting, table: TableFacts): ForeignKeyFacts[] =>
  catalog
    .keysOf(table.name)
    .filter((key) => key.isValid && isSharded(placement.places.get(key.parent)) && !placement.far.has(key));

/** Equal values imply one tenant, or can't arise: a whole foreign key to a sharded table, or a drawn column. */
function isLocal(setting: Setting, table: TableFacts, index: UniqueFacts): boolean {
  const hasParent = nearKeysOf(setting, table).some(({ columns }) => {
    const cannotBeNull = columns.every((name) => columnOf(table, name)?.isNullable === false);
    return (cannotBeNull || !index.nullsAreEqual) && columns.every((name) => index.columns.includes(name));
  });
  const isDrawn = (name: string, at: number): boolean => {
    const column = columnOf(table, name);
    return column?.default === "drawn" && (at === 0 || column.type === "uuid");
  };
  return hasParent || index.columns.some(isDrawn);
}

/** Rows with one parent are on one shard, as in quorate.lacks_key(). */
const comparesParent = (setting: Setting, table: TableFacts, index: UniqueFacts): boolean =>
  nearKeysOf(setting, table).some(
    ({ columns: [column = "", second] }) => second === undefined && index.columns.includes(column),
  );

function* ofTable(setting: Setting, table: TableFacts): Found {
  const { catalog, placement } = setting;
  const { name } = table;
  const place = placement.places.get(name);
  for (const hindrance of place?.kind === "single" ? [] : table.hindrances) {
    const [text, mend] = hindrances[hindrance];
    yield blocks("unmovable", name, `${name} ${text}`, mend);
  }
  if (place?.kind === "follower" && place.mayBeNull) {
    yield costs(
      "nullable_parent",
      name,
      `${name} follows by ${place.key}, which may be null: a row that gets its parent later may have to move to another shard`,
      "Each such move takes a few round trips, and commits on two shards. No row moves if the application gives the parent in the INSERT.",
    );
  }
  if (place?.kind === "keyed" && place.mayBeNull) {
    yield costs(
      "nullable_key",
      name,
      `the key ${place.key} of ${name} may be null: all such rows are on one shard, with the rows that follow them`,
      "More shards add no capacity for those rows. A row that gets or loses its tenant may move to another shard, and then commits on both.",
    );
  }
  if (isSharded(place)) {
    const key = place.kind === "keyed" ? place.key : undefined;
    for (const index of table.uniques.filter(({ columns }) => !columns.includes(key ?? ""))) {
      if (index.kind === "exclusion" && comparesParent(setting, table, index)) {
        continue;
      }
      if (index.kind === "exclusion") {
        const text = `the exclusion constraint "${index.name}" of ${name} doesn't compare the key`;
        yield blocks("exclusion", name, text, `Add ${key ?? "a column for the tenant"} WITH =, or drop it.`);
      } else if (!isLocal(setting, table, index)) {
        yield costs(
          "probed_index",
          name,
          `each new value of "${index.name}" is looked for on all shards; rows inserted into ${name}: ${rateText(table.inserts, catalog.facts)}`,
          "That suits sign-ups, but no busy table, and needs a gateway. If values need be unique only for one tenant, add the key to the index.",
        );
      }
    }
    return;
  }
  if (place?.kind === "reference") {
    const share = shareOf(
      table.writes,
      sumOf(catalog.facts.tables, ({ writes }) => writes),
    );
    const [ofAll, cost] =
      share > busyShare
        ? [
            `, which is ${percent(share)} of all writes`,
            "Each write runs and commits on all shards, so it gets slower, and more shards add no capacity for it.",
          ]
        : ["", "Each write needs all shards."];
    const doubt =
      name === placement.tenant.table && table.writes === table.inserts
        ? ` No update of ${name} has been counted. If this database was just imported or restored, plan on the server where the application has run.`
        : "";
    yield costs(
      "reference_table",
      name,
      `every shard has all ${sizeText(table.bytes)} of ${name}, because ${place.why}; rows written: ${rateText(table.writes, catalog.facts)}${ofAll}`,
      `${cost} It can stay single if no sharded or reference table has a foreign key to it.${doubt}`,
    );
  }
  const [column] = tenantColumns(catalog, placement.tenant, table);
  const optional = placement.optional.get(name);
  if (optional !== undefined && "why" in optional) {
    const text = `${name} belongs to tenants, but is not sharded, because ${optional.why}`;
    yield costs("unfit_key", name, text, optional.mend);
  } else if (optional !== undefined) {
    const text = `${name} belongs to tenants, but is not sharded, because its parent ${optional.parent} isn't`;
    yield costs("unfit_key", name, text, "It can be sharded together with that table.");
  }
  const stem = table.columns
    .flatMap((each) => /^(.+?)(_type|Type)$/.exec(each.name)?.[1] ?? [])
    .find((each) => columnOf(table, `${each}_id`) ?? columnOf(table, `${each}Id`));
  if (place?.kind === "single" && column === undefined && stem !== undefined) {
    const text = `${name} stays single: no foreign key says which table has its "${stem}"`;
    yield note("polymorphic", name, text, `To shard it, give it a column ${placement.tenant.column}.`);
  }
}

/** What stays refused, as far as the schema and the counted statements show it. */
function* ofRefusals(setting: Setting, statements: readonly Judged[]): Found {
  const { catalog, placement } = setting;
  const deferred = [...placement.places].filter(
    ([, place]) => place.kind === "follower" && place.by.isDeferrable,
  );
  if (deferred.length > 0) {
    const text = `rows of ${someOf(deferred.map(([name]) => name))} can't be inserted before their parents, although their foreign keys can be deferred`;
    yield note("deferred_parent", null, text, "Insert parents first, also in fixtures and restores.");
  }
  const found = (what: string, mend: string, some: readonly Judged[]): Obstacle[] =>
    some.slice(0, 1).map(({ text: sql }) => {
      const more = some.length > 1 ? `, and ${some.length - 1} more` : "";
      return { ...costs("statement", null, `${what}: ${summaryOf(sql)}${more}`, mend), sql };
    });
  const mayMeetOthers = ({ upsert }: Judged): boolean => {
    const [table, place] = [
      catalog.tables.get(upsert?.table ?? ""),
      placement.places.get(upsert?.table ?? ""),
    ];
    const index = table?.uniques.find(
      ({ name, columns }) =>
        name === upsert?.constraint || String(columns.toSorted()) === String(upsert?.columns.toSorted()),
    );
    return (
      table !== undefined &&
      index !== undefined &&
      isSharded(place) &&
      !index.columns.includes(place.key) &&
      !isLocal(setting, table, {
        ...index,
        columns: index.columns.filter((name) => columnOf(table, name)?.default !== "drawn"),
      })
    );
  };
  yield* found(
    "ON CONFLICT DO UPDATE fails with 0A000 if it meets another tenant's row",
    "See that the value belongs to the tenant of the new row.",
    statements.filter(mayMeetOthers),
  );
  yield* found(
    "each poll of a queue with SKIP LOCKED asks all shards, and needs all of them to be up",
    "If the queue is busy, let each worker name a tenant, or leave its table single.",
    statements.filter(({ way, skipsLocked }) => skipsLocked && way === "allShards"),
  );
  if (catalog.facts.isSerializable || statements.some(({ isSerializable }) => isSerializable)) {
    const text =
      "the application uses SERIALIZABLE, and such a transaction fails with 40001 more often if it uses several shards";
    yield costs(
      "statement",
      null,
      text,
      "Repeat it after that error. Run long reports in REPEATABLE READ READ ONLY.",
    );
  }
}

/** Each statement that would fail, and those that would commit on all shards. */
function* ofStatements(statements: readonly Judged[]): Found {
  const counted = statements
    .filter(({ way }) => way !== undefined)
    .sort((one, other) => other.calls - one.calls);
  const callsOf = (some: readonly Judged[]): number => sumOf(some, ({ calls }) => calls);
  for (const { text: sql, why, hint } of counted.filter(({ way }) => way === "refused")) {
    const mend = hint ?? "Let it name one key, or split it into several statements.";
    const text = `a statement would be refused${why ? ` (${why})` : ""}: ${summaryOf(sql)}`;
    yield { ...blocks("statement", null, text, mend), sql };
  }
  const writers = counted.filter(({ way, writesCopies }) => way !== "refused" && writesCopies !== undefined);
  for (const [table, own] of Map.groupBy(writers, ({ writesCopies }) => writesCopies)) {
    const share = shareOf(callsOf(own), callsOf(counted));
    if (share >= frequentShare) {
      const { text: sql } = own[0] as Judged;
      const text = `${percent(share)} of the calls write the reference table ${table}, most often: ${summaryOf(sql)}`;
      const mend =
        "A request with such a statement commits on all shards, and fails while any of them is down.";
      yield { ...costs("statement", null, text, mend), sql };
    }
  }
}

function* ofHiddenQueries({ catalog, placement: { places } }: Setting, { local }: Policies): Found {
  for (const { kind, name, table, uses } of catalog.facts.hiddenQueries) {
    const isSingle = (each: string): boolean => places.get(each)?.kind === "single";
    const isLocal = kind === "policy" && local.some((each) => each.table === table && each.name === name);
    const apart = uses.filter(
      (each) => (isSharded(places.get(each)) && !isLocal) || (isSingle(each) && !isSingle(table)),
    );
    if (apart.length > 0 || (kind === "rule" && !isSingle(table))) {
      const ofPolicy = isSharded(places.get(table))
        ? "A policy can read reference tables, and rows of sharded tables that it joins to its own row by the key or by a foreign key."
        : `The policy of a table that isn't sharded can't read sharded tables. Shard ${table} too, or let the policy use settings.`;
      yield blocks(
        kind,
        table,
        `the ${kind} "${name}" of ${table} would see only one shard's rows of ${someOf(apart.length > 0 ? apart : [table])}`,
        kind === "rule" ? "Use a trigger instead." : ofPolicy,
      );
    }
  }
}

/** What blocks comes first, and then the largest tables. */
export function obstaclesOf(
  catalog: Catalog,
  placement: Placement,
  answers: readonly Answer[],
  statements: readonly Judged[],
  sequences: readonly SequenceAdvice[],
  policies: Policies,
): Code {
  const setting = { catalog, placement };
  const code = ofCode(setting);
  const tables = catalog.facts.tables.toSorted((one, other) => other.bytes - one.bytes);
  const all = [
    ...ofSamples(answers),
    ...ofSampledParents(setting),
    ...ofForeignKeys(setting, answers),
    ...tables.flatMap((table) => [...ofTable(setting, table)]),
    ...ofStatements(statements),
    ...ofRefusals(setting, statements),
    ...obstaclesOfSequences(setting, sequences),
    ...ofHiddenQueries(setting, policies),
    ...obstaclesOfPolicies(setting, policies),
    ...code.obstacles,
  ];
  const obstacles = ["blocks", "costs", "note"].flatMap((level) =>
    all.filter((each) => each.level === level),
  );
  return { obstacles, sameEverywhere: code.sameEverywhere };
}
