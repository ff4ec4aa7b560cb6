/** What shards would refuse in triggers and functions, and what would need calls. The rules are those of quorate.code_obstacles(), for fewer cases. */
import { codeReader, type Uses } from "./code.ts";
import { type FunctionFacts, hasArguments, someOf, type TriggerFacts } from "./facts.ts";
import { blocks, costs, type Found, type Obstacle, type Setting } from "./obstacle.ts";
import { isSharded, type Placement } from "./placement.ts";

const declaring = ({ name }: FunctionFacts, argument = "null"): string =>
  `add ${JSON.stringify(name)}: ${argument} to "declare" in the plan`;

/** `sameEverywhere`: the functions that the plan declares. */
export type Code = { readonly obstacles: readonly Obstacle[]; readonly sameEverywhere: readonly string[] };

/** The sharded tables whose key it updates. */
const rekeyed = ({ places }: Placement, { tables, set }: Uses): string[] =>
  [...tables.keys()].filter((table) => {
    const place = places.get(table);
    return place?.kind === "keyed" && set.has(`${table}.${place.key}`);
  });

function* ofTrigger(
  placement: Placement,
  { name, table, isForRows, isAfter, isOnlyForTruncate, isDeferrable }: TriggerFacts,
  own: FunctionFacts,
  uses: Uses,
): Found {
  const { places } = placement;
  const { tables, varies, isOpaque, awaited, locked } = uses;
  const place = places.get(table);
  const named = (test: (kind: string, act: string, each: string) => boolean): string =>
    someOf(
      [...tables]
        .filter(([each, act]) => test(places.get(each)?.kind ?? "", act, each))
        .map(([each]) => each),
    );
  const found = (text: string, mend: string): Obstacle =>
    blocks("trigger", table, `the trigger "${name}" of ${table} ${text}`, mend);
  // An undeclared AFTER trigger of a reference table fires on only one shard.
  const isOnEachCopy = place?.kind === "reference" && (own.isDeclared || !isAfter);
  const cannotCall = isOnEachCopy || (isDeferrable && own.isDeclared && isSharded(place));
  const needsCalls = (text: string, mend: string): Obstacle =>
    cannotCall
      ? found(text, isOnEachCopy ? "Do that in an AFTER trigger that isn't declared." : "Don't declare it.")
      : costs("trigger", table, `the trigger "${name}" of ${table} ${text}`, mend);
  const roundTrips = "Each such statement takes a few round trips.";
  const byApplication = "Let the application do that.";
  const sharded = named((kind) => kind === "keyed" || kind === "follower");
  const copies = named((kind, act) => kind === "reference" && act !== "read");
  // Notifications and inserts that need no answer are taken to home when the statement ends.
  const single = named(
    (kind, act, each) => kind === "single" && (act !== "insert" || isDeferrable || awaited.has(each)),
  );
  const atHome = [...uses.atHome, ...(uses.notifies && isDeferrable ? ["NOTIFY"] : [])].filter(
    (each) => !isOnEachCopy || !each.includes("advisory"),
  );
  const byCalls = atHome.filter((each) => /advisory|currval|lastval|NOTIFY/.test(each));
  const locks = named((kind, _, each) => kind === "reference" && locked.has(each));
  const key = isSharded(place) ? place.key : "";
  const onlyInserts =
    (isForRows ? uses.ofRow.has(key) : [key, "*"].some((word) => uses.copied?.has(word))) &&
    place?.kind === "keyed" &&
    named((kind, act) => (kind === "keyed" || kind === "follower") && act !== "insert") === "";
  const mustFireOnce = !isForRows && (uses.needsWholeStatement === true || isOpaque);
  if (copies !== "") {
    yield needsCalls(
      `writes the reference table ${copies}`,
      `${roundTrips} Its transaction commits on all shards.`,
    );
  }
  if (sharded !== "" && !isSharded(place)) {
    yield needsCalls(`has no key, but uses the sharded table ${sharded}`, roundTrips);
  }
  if (place?.kind === "single") {
    return;
  }
  if (single !== "") {
    yield needsCalls(
      `uses ${single}, which only home has`,
      `${roundTrips} If the table is only read, make it a reference table.`,
    );
  }
  if (atHome.length > byCalls.length) {
    const others = atHome.filter((each) => !byCalls.includes(each));
    yield found(`uses ${someOf(others)}, which only home can`, byApplication);
  }
  if (byCalls.length > 0) {
    yield needsCalls(`uses ${someOf(byCalls)}, which needs home or the gateway`, roundTrips);
  }
  if (locks !== "" && isSharded(place)) {
    yield needsCalls(
      `locks rows of the reference table ${locks}`,
      "That needs all shards. FOR SHARE doesn't.",
    );
  }
  if (place?.kind === "keyed" && uses.assigned.has(key)) {
    yield costs(
      "trigger",
      table,
      `the trigger "${name}" of ${table} sets the key ${key}, so a row may have to move to another shard`,
      "Each such move takes a few round trips, and commits on two shards. If the application or a default gives the key, no row moves.",
    );
  }
  if (rekeyed(placement, uses).length > 0) {
    const text = `gives rows of ${someOf(rekeyed(placement, uses))} another tenant`;
    yield isDeferrable
      ? found(
          text,
          "A row can't leave its shard during the commit. Do that in a trigger that isn't deferred.",
        )
      : needsCalls(text, "A row that moves takes a few round trips, and commits on two shards.");
  }
  if (isOpaque) {
    const mend = `If it uses only reference tables and rows of its own tenant, add ${JSON.stringify(own.name)} to "despite" in the plan.`;
    const text = "runs statements that can't be checked";
    yield cannotCall || own.isDeclared ? found(text, mend) : needsCalls(text, "They may need other shards.");
  }
  const ifOfOneTenant = isForRows
    ? `If it needs only the rows of one tenant at a time, ${declaring(own)}.`
    : `A declared statement trigger fires on each shard, with only that shard's rows, so an audit trigger would write one row for each shard. If that is acceptable, ${declaring(own)}.`;
  if (isOnEachCopy && (varies || (isAfter && uses.readsClock))) {
    yield found("would give each copy another value", "Use now(), or compute the value first.");
  } else if (isSharded(place) && !own.isDeclared && mustFireOnce) {
    const limit = isAfter ? "if its transition tables are very large" : "for COPY and cascades";
    yield isOnlyForTruncate
      ? found("would fire once on each shard that a statement writes", ifOfOneTenant)
      : needsCalls(
          "must fire once for all shards",
          `That fails for TRUNCATE, and ${limit}. ${ifOfOneTenant}`,
        );
  } else if (isSharded(place) && !own.isDeclared && sharded !== "" && !onlyInserts) {
    yield needsCalls(`uses ${sharded}, which slows down inserts for several tenants`, ifOfOneTenant);
  }
}

export function ofCode({ catalog: { facts }, placement }: Setting): Code {
  const usesOf = codeReader(facts);
  const functions = new Map(facts.functions.map((each) => [each.name, each]));
  const obstacles: Obstacle[] = [];
  const [harmless, doubtful] = [new Set<string>(), new Set<string>()];
  for (const trigger of facts.triggers) {
    const own = functions.get(trigger.function);
    const found = own === undefined ? [] : [...ofTrigger(placement, trigger, own, usesOf(own))];
    obstacles.push(...found);
    if (
      found.length > 0 ||
      (trigger.isAfter && own !== undefined && (usesOf(own).varies || usesOf(own).readsClock))
    ) {
      doubtful.add(trigger.function);
    } else if (
      placement.places.get(trigger.table)?.kind === "reference" &&
      own?.isDeclared === false &&
      !trigger.isAfter
    ) {
      harmless.add(own.name);
    }
  }
  // A function that only helps others runs where they do.
  const all = facts.functions.map((own) => ({ own, uses: usesOf(own) }));
  const helpers = new Set(
    all.flatMap(({ own, uses }) => [...uses.callees].filter((name) => name !== own.name)),
  );
  for (const { own, uses } of all.filter(
    (each) => !each.own.isTrigger && !each.own.isDeclared && !helpers.has(each.own.name),
  )) {
    const used = [...uses.tables].map(([name, act]) => ({
      name,
      act,
      place: placement.places.get(name),
    }));
    const written = used.filter(({ act, place }) => act !== "read" && place?.kind !== "single");
    const read = used.filter(({ place }) => isSharded(place));
    const whereItStarts = hasArguments(own)
      ? `If it uses only the rows of the tenant in one of its arguments, it usually starts on that tenant's shard, and then costs nothing. If EXPLAIN (SHARDS) shows that such a call starts at home, ${declaring(own, '"ARGUMENT"')}.`
      : "It has no argument that could name a tenant.";
    const mendOfSharded = `Each of its statements that needs another shard takes a few round trips. ${whereItStarts}`;
    if (written.length > 0) {
      const text = `the function ${own.name} writes ${someOf(written.map(({ name }) => name))}`;
      const mend = written.some(({ place }) => isSharded(place))
        ? mendOfSharded
        : "Each such write takes a few round trips, and its transaction commits on all shards.";
      obstacles.push(costs("function", null, text, mend));
    } else if (read.length > 0) {
      const text = `the function ${own.name} may need other shards for ${someOf(read.map(({ name }) => name))}`;
      obstacles.push(costs("function", null, text, mendOfSharded));
    }
  }
  return { obstacles, sameEverywhere: [...harmless].filter((name) => !doubtful.has(name)) };
}
