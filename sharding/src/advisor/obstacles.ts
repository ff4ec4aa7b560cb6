/** All that stands in the way of a placement, or makes it costly. */
import { codeReader, type Uses } from "./code.ts";
import {
  columnOf,
  type FunctionFacts,
  rateText,
  sizeText,
  someOf,
  type TableFacts,
  type TriggerFacts,
  type UniqueFacts,
} from "./facts.ts";
import { type Catalog, isSharded, type Placement, tenantColumns } from "./placement.ts";
import type { Answer } from "./samples.ts";

export type Obstacle = {
  /** "blocks": a move is refused until it is mended. "costs": it works, at a price. */
  readonly level: "blocks" | "costs" | "note";
  readonly topic:
    | "crossing_rows"
    | "unsampled"
    | "foreign_key"
    | "held_back"
    | "nullable_key"
    | "polymorphic"
    | "exclusion"
    | "probed_index"
    | "reference_table"
    | "unmovable"
    | "trigger"
    | "function"
    | "policy"
    | "rule";
  readonly table: string | null;
  readonly text: string;
  readonly mend: string;
};

type Found = Iterable<Obstacle>;
type Setting = { readonly catalog: Catalog; readonly placement: Placement };

const obstacle =
  (level: Obstacle["level"]) =>
  (topic: Obstacle["topic"], table: string | null, text: string, mend: string): Obstacle => ({
    level,
    topic,
    table,
    text,
    mend,
  });
const [blocks, costs, note] = [obstacle("blocks"), obstacle("costs"), obstacle("note")];

const hindrances = {
  unlogged: ["is unlogged, so its changes can't be followed", "Use ALTER TABLE ... SET LOGGED."],
  "invalid index": ["has an invalid index", "Drop that index, or build it again."],
  replicated: [
    "is in a subscription, or in a publication with a slot, which wouldn't follow its rows",
    "Take it out of there. Or shard the database first, and make the slot again through a gateway.",
  ],
} as const;

function* ofSamples(answers: readonly Answer[]): Found {
  for (const answer of answers) {
    const key = answer.kind === "crossing" ? answer.key : undefined;
    const [{ seen, crossing } = {}] = "rows" in answer ? answer.rows : [];
    if (key !== undefined && Number(crossing) > 0) {
      yield blocks(
        "crossing_rows",
        key.table,
        `${crossing} of ${seen} rows that were read of ${key.table} refer to another tenant's row of ${key.parent}, by "${key.name}"`,
        "Correct these rows, or drop that foreign key.",
      );
    }
  }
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

function* ofForeignKeys({ placement }: Setting): Found {
  for (const { name, table, columns, parent } of placement.blocking) {
    yield blocks(
      "foreign_key",
      table,
      `${table} can't be sharded, but its foreign key "${name}" refers to the sharded table ${parent}`,
      `Give ${table} a NOT NULL ${placement.tenant.column}, or make ${columns.join(" and ")} NOT NULL and validate the foreign key. Or drop it.`,
    );
  }
  for (const [table, key] of placement.heldBack) {
    yield costs(
      "held_back",
      table,
      `${table} belongs to tenants, but is not sharded: "${key.name}" of ${key.table}, which can't be sharded, refers to ${key.parent}`,
      "To shard it, drop that foreign key, and plan again.",
    );
  }
}

/** Equal values imply one tenant, or can't arise: a whole foreign key to a sharded table, or a drawn column. */
function isLocal({ catalog, placement }: Setting, table: TableFacts, index: UniqueFacts): boolean {
  const hasParent = catalog.keysOf(table.name).some(({ columns, parent, isValid }) => {
    const cannotBeNull = columns.every((name) => columnOf(table, name)?.isNullable === false);
    return (
      isValid &&
      (cannotBeNull || !index.nullsAreEqual) &&
      isSharded(placement.places.get(parent)) &&
      columns.every((name) => index.columns.includes(name))
    );
  });
  const isDrawn = (name: string, at: number): boolean => {
    const column = columnOf(table, name);
    return column?.default === "drawn" && (at === 0 || column.type === "uuid");
  };
  return hasParent || index.columns.some(isDrawn);
}

function* ofTable(setting: Setting, table: TableFacts): Found {
  const { catalog, placement } = setting;
  const { name } = table;
  const place = placement.places.get(name);
  for (const hindrance of place?.kind === "single" ? [] : table.hindrances) {
    const [text, mend] = hindrances[hindrance];
    yield blocks("unmovable", name, `${name} ${text}`, mend);
  }
  if (isSharded(place)) {
    const key = place.kind === "keyed" ? place.key : undefined;
    for (const index of table.uniques.filter(({ columns }) => !columns.includes(key ?? ""))) {
      if (index.kind === "exclusion") {
        const text = `the exclusion constraint "${index.name}" of ${name} doesn't compare the key`;
        yield blocks("exclusion", name, text, `Add ${key ?? "a column for the tenant"} WITH =, or drop it.`);
      } else if (!isLocal(setting, table, index)) {
        yield costs(
          "probed_index",
          name,
          `each new value of "${index.name}" is looked for on all shards; rows inserted into ${name}: ${rateText(table.inserts, catalog.facts)}`,
          "That suits sign-ups, but no busy table. If values need be unique only for one tenant, add the key to the index.",
        );
      }
    }
    return;
  }
  if (place?.kind === "reference") {
    yield costs(
      "reference_table",
      name,
      `every shard has all ${sizeText(table.bytes)} of ${name}, because ${place.why}; rows written: ${rateText(table.writes, catalog.facts)}`,
      "Each write needs all shards. It can stay single if no sharded or reference table has a foreign key to it.",
    );
  }
  const [column] = tenantColumns(catalog, placement.tenant, table);
  if (column !== undefined && !placement.tenantTables.has(name) && columnOf(table, column)?.isNullable) {
    const mend = `To shard it, fill that column, and run ALTER TABLE ${name} ALTER "${column}" SET NOT NULL.`;
    yield costs("nullable_key", name, `${name} is not sharded, because its ${column} may be null`, mend);
  }
  const stem = table.columns
    .flatMap((each) => /^(.+?)(_type|Type)$/.exec(each.name)?.[1] ?? [])
    .find((each) => columnOf(table, `${each}_id`) ?? columnOf(table, `${each}Id`));
  if (place?.kind === "single" && column === undefined && stem !== undefined) {
    const text = `${name} stays single: no foreign key says which table has its "${stem}"`;
    yield note("polymorphic", name, text, `To shard it, give it a NOT NULL ${placement.tenant.column}.`);
  }
}

function* ofHiddenQueries({ catalog, placement: { places } }: Setting): Found {
  for (const { kind, name, table, uses } of catalog.facts.hiddenQueries) {
    const isSingle = (each: string): boolean => places.get(each)?.kind === "single";
    const apart = uses.filter((each) => isSharded(places.get(each)) || (isSingle(each) && !isSingle(table)));
    if (apart.length > 0 || (kind === "rule" && !isSingle(table))) {
      yield blocks(
        kind,
        table,
        `the ${kind} "${name}" of ${table} would see only one shard's rows of ${someOf(apart.length > 0 ? apart : [table])}`,
        kind === "rule"
          ? "Use a trigger instead."
          : "A policy can read the row itself, settings and reference tables.",
      );
    }
  }
}

const declaring = ({ name }: FunctionFacts, argument = "null"): string =>
  `add ${JSON.stringify(name)}: ${argument} to "declare" in the plan`;

/** `sameEverywhere`: the functions that the plan declares. */
type Code = { readonly obstacles: readonly Obstacle[]; readonly sameEverywhere: readonly string[] };

function* ofTrigger(
  { places }: Placement,
  { name, table, isForRows }: TriggerFacts,
  own: FunctionFacts,
  { tables, varies, isOpaque }: Uses,
): Found {
  const place = places.get(table);
  const named = (test: (kind: string, act: string) => boolean): string =>
    someOf(
      [...tables].filter(([each, act]) => test(places.get(each)?.kind ?? "", act)).map(([each]) => each),
    );
  const found = (text: string, mend: string): Obstacle =>
    blocks("trigger", table, `the trigger "${name}" of ${table} ${text}`, mend);
  const byApplication = "Let the application do that.";
  const sharded = named((kind) => kind === "keyed" || kind === "follower");
  const copies = named((kind, act) => kind === "reference" && act !== "read");
  const single = named((kind, act) => kind === "single" && (act !== "insert" || !isSharded(place)));
  if (copies !== "") {
    yield found(`writes the reference table ${copies}`, byApplication);
  }
  if (sharded !== "" && !isSharded(place)) {
    yield found(`has no key, but uses the sharded table ${sharded}`, byApplication);
  }
  if (place?.kind === "single") {
    return;
  }
  if (single !== "") {
    yield found(`uses ${single}, which only home has`, "Make that a reference table, if it is only read.");
  }
  if (isOpaque) {
    const mend = `If it uses only reference tables and rows of its own tenant, add ${JSON.stringify(own.name)} to "despite" in the plan.`;
    yield found("runs statements that can't be checked", mend);
  }
  if (place?.kind === "reference" && varies) {
    yield found("would give each copy another value", "Use now(), or compute the value first.");
  } else if (isSharded(place) && !own.isDeclared && (sharded !== "" || !isForRows)) {
    const text = isForRows ? `uses ${sharded}` : "would fire once on each shard that a statement writes";
    yield found(text, `If it needs only the rows of one tenant at a time, ${declaring(own)}.`);
  }
}

function ofCode({ catalog: { facts }, placement }: Setting): Code {
  const usesOf = codeReader(facts);
  const functions = new Map(facts.functions.map((each) => [each.name, each]));
  const obstacles: Obstacle[] = [];
  const [harmless, doubtful] = [new Set<string>(), new Set<string>()];
  for (const trigger of facts.triggers) {
    const own = functions.get(trigger.function);
    const found = own === undefined ? [] : [...ofTrigger(placement, trigger, own, usesOf(own))];
    obstacles.push(...found);
    if (found.length > 0) {
      doubtful.add(trigger.function);
    } else if (placement.places.get(trigger.table)?.kind === "reference" && own?.isDeclared === false) {
      harmless.add(own.name);
    }
  }
  for (const own of facts.functions.filter(({ isTrigger, isDeclared }) => !isTrigger && !isDeclared)) {
    const used = [...usesOf(own).tables].map(([name, act]) => ({
      name,
      act,
      place: placement.places.get(name),
    }));
    const written = used.filter(({ act, place }) => act !== "read" && place?.kind !== "single");
    const read = used.filter(({ place }) => isSharded(place));
    if (written.length > 0) {
      const text = `the function ${own.name} writes ${someOf(written.map(({ name }) => name))}`;
      const mend = written.some(({ place }) => isSharded(place))
        ? `If one of its arguments names the tenant, ${declaring(own, '"ARGUMENT"')}. Otherwise let the application run its statements.`
        : `If it uses only reference tables, and does the same on all shards, ${declaring(own)}.`;
      obstacles.push(blocks("function", null, text, mend));
    } else if (read.length > 0) {
      const text = `the function ${own.name} asks all shards for ${someOf(read.map(({ name }) => name))}`;
      const mend = `If one of its arguments names the tenant, ${declaring(own, '"ARGUMENT"')}.`;
      obstacles.push(costs("function", null, text, mend));
    }
  }
  return { obstacles, sameEverywhere: [...harmless].filter((name) => !doubtful.has(name)) };
}

/** What blocks comes first, and then the largest tables. */
export function obstaclesOf(catalog: Catalog, placement: Placement, answers: readonly Answer[]): Code {
  const setting = { catalog, placement };
  const code = ofCode(setting);
  const tables = catalog.facts.tables.toSorted((one, other) => other.bytes - one.bytes);
  const all = [
    ...ofSamples(answers),
    ...ofForeignKeys(setting),
    ...tables.flatMap((table) => [...ofTable(setting, table)]),
    ...ofHiddenQueries(setting),
    ...code.obstacles,
  ];
  const obstacles = ["blocks", "costs", "note"].flatMap((level) =>
    all.filter((each) => each.level === level),
  );
  return { obstacles, sameEverywhere: code.sameEverywhere };
}
