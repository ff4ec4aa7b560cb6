/** Each random statement runs on one plain PostgreSQL, on shards as planned, and on shards without pushing down. */
import { Random } from "@quorate/lab/random.ts";
import { type Answer, BareSession } from "../lib/bare-session.ts";
import { type Databases, describeRequest } from "../lib/compare.ts";
import { hasNames, type Request, simple } from "../lib/random-requests.ts";
import { count, note, statementsIn, type Tally } from "../lib/tally.ts";
import { type Choice, Choices, shrinkChoices } from "./choices.ts";
import { common, randomRows, randomTables } from "./schemas.ts";
import { randomTrial, randomView, type Schema, type Trial } from "./statements.ts";

const ways = ["pushed", "pulled"] as const;
type Sessions = Readonly<Record<"plain" | (typeof ways)[number], BareSession>>;

export const statementsPerSeed = 1_000;
const statementsPerRows = 250;

export type Difference = {
  readonly way: string;
  readonly request: Request;
  readonly sharded: Answer;
  readonly plain: Answer;
};

/** Writes that may be refused, and the messages. No other statement may, unless it was made to be doubtful. */
const limits: readonly (readonly [statement: RegExp, message: RegExp])[] = [
  [
    /(UPDATE|DELETE FROM|MERGE INTO|\(INSERT INTO) ref\d/,
    /^this statement could write other rows into each copy|^can't write the reference table /,
  ],
  [
    /(UPDATE|DELETE FROM|MERGE INTO) sh\d/,
    /^a write (with a subquery that|whose source) could give each shard other rows/,
  ],
  [/MERGE INTO sh\d/, /^this MERGE is not supported/],
];

function isAllowedRefusal({ commands: [command] }: Request, { error }: Answer): boolean {
  return (
    error?.code === "0A000" &&
    (command?.kind === "doubtful" ||
      limits.some(
        ([statement, message]) => statement.test(command?.sql ?? "") && message.test(error.message),
      ))
  );
}

/** The plain server's answer says nothing: it depends on its plan, or the generator has made too many rows. */
const isUseless = ({ error, results }: Answer): boolean =>
  error?.code === "57014" ||
  error?.message.startsWith("FULL JOIN is only supported") === true ||
  results.some((messages) => messages.length > 5_000);

/** Messages of errors may differ. A statement that writes may meet another faulty row first. */
function textOf({ results, rest, error, notices, status }: Answer, { commands }: Request): string {
  const code = commands[0]?.kind === "write" ? error?.code.replace(/^2[23].*/, "a faulty row") : error?.code;
  return JSON.stringify([results, rest, code, notices, status]);
}

async function answersOf(session: BareSession, requests: readonly Request[]): Promise<Answer[]> {
  const answers: Answer[] = [];
  for (const request of requests) {
    const [command] = request.commands;
    const needsName = command !== undefined && hasNames(request.style) && !session.isPrepared(command);
    const prepared = needsName ? await session.prepare(command) : undefined;
    answers.push(prepared?.error === undefined ? await session.run(request) : prepared);
  }
  return answers;
}

export async function compare(
  sessions: Sessions,
  trial: Trial,
  tally?: Tally,
  needsRows = false,
): Promise<Difference | undefined> {
  const { requests } = trial;
  const expected = await answersOf(sessions.plain, requests);
  if (expected.some(isUseless)) {
    tally && count(tally, "left out: too large, or PostgreSQL has no plan");
    return undefined;
  }
  if (needsRows && expected[0]?.results[0]?.includes("C SELECT 0\0")) {
    tally && count(tally, "left out: no rows");
    return undefined;
  }
  // Two writers would wait for each other.
  const writes = requests.some(({ commands }) => /write|doubtful/.test(commands[0]?.kind ?? ""));
  const first = answersOf(sessions.pushed, requests);
  const second = (writes ? first : Promise.resolve()).then(() => answersOf(sessions.pulled, requests));
  const got = { pushed: await first, pulled: await second };
  const main = Math.max(
    0,
    requests.findIndex(({ commands }) => commands[0]?.kind !== "control"),
  );
  let [difference, refused]: [Difference?, Answer["error"]?] = [];
  for (const way of ways) {
    const at = requests.findIndex(
      (request, index) =>
        textOf(got[way][index] as Answer, request) !== textOf(expected[index] as Answer, request),
    );
    const [request, sharded, plain] = [requests[at], got[way][at], expected[at]];
    if (request && sharded && plain) {
      if (isAllowedRefusal(request, sharded)) {
        refused = sharded.error;
      } else {
        difference ??= { way, request, sharded, plain };
      }
    }
  }
  if (tally !== undefined) {
    const { error, results } = expected[main] as Answer;
    const sql = requests[main]?.commands[0]?.sql ?? "";
    count(tally, refused ? "refused" : error ? "failed on both" : "succeeded");
    count(tally, "succeeded with rows", Number(!refused && /^[^ ]*[Dd]/.test(results[0]?.[0] ?? "")));
    for (const name of [
      `kind ${trial.what}`,
      `style ${requests[main]?.style}`,
      ...trial.features.map((each) => `with ${each}`),
    ]) {
      count(tally, name);
    }
    error && count(tally, `failed on both with ${error.code}`);
    refused && note(tally.refusals, refused.message, sql);
  }
  return difference;
}

async function must(session: BareSession, ...texts: string[]): Promise<void> {
  for (const text of texts) {
    const { error, status } = await session.run(simple(text));
    if (error !== undefined || status !== "I") {
      throw new Error(`${error?.message ?? status}, in: ${text}`);
    }
  }
}

export async function openSessions({ plain, sharded }: Databases): Promise<Sessions> {
  const options = "-c search_path=reads,public -c TimeZone=UTC -c client_min_messages=warning";
  const sessions = {
    plain: await BareSession.open({ ...plain, options: `${options} -c statement_timeout=1s` }),
    pushed: await BareSession.open({ ...sharded, options }),
    pulled: await BareSession.open({ ...sharded, options }),
  };
  await must(sessions.pulled, "SET quorate.push_down = off");
  return sessions;
}

export function closeSessions(sessions: Sessions): void {
  for (const session of Object.values(sessions)) {
    session.close();
  }
}

/** Once, before the first seed. */
export async function defineCommon(databases: Databases): Promise<void> {
  const sessions = await openSessions(databases);
  await Promise.all([must(sessions.plain, common), must(sessions.pushed, common)]).finally(() =>
    closeSessions(sessions),
  );
}

/** By the names of tables and views: what makes them. */
type Script = Map<string, string>;

async function define({ plain, pushed }: Sessions, choose: Choices, script: Script): Promise<Schema> {
  const tables = randomTables(choose);
  const anew = "DROP SCHEMA IF EXISTS reads, away CASCADE; CREATE SCHEMA reads; CREATE SCHEMA away";
  const definitions = tables.map(({ definition }) => definition).join("; ");
  const placements = `SELECT ${tables.flatMap(({ placement }) => placement ?? []).join(", ")}`;
  await must(plain, "SET statement_timeout = 0", anew, definitions);
  await must(pushed, anew, "SELECT quorate.place_schema('away', 's2')", definitions, placements);
  for (const { name, definition, placement } of tables) {
    script.set(name, placement === undefined ? definition : `${definition}; SELECT ${placement}`);
  }
  const views = [];
  for (const name of ["view1", "view2", "view3"]) {
    const [view, definition] = randomView(choose, tables, name);
    if ((await plain.run(simple(definition))).error === undefined) {
      await must(pushed, definition);
      script.set(name, definition);
      views.push(view);
    }
  }
  await must(plain, "RESET statement_timeout");
  return { tables, views };
}

async function fill(
  { plain, pushed }: Sessions,
  choose: Choices,
  { tables }: Schema,
  rows: Script,
): Promise<void> {
  for (const table of tables) {
    rows.set(table.name, randomRows(choose, table));
  }
  const texts = [...rows].map(([name, insert]) => `SET LOCAL app."all" = on; DELETE FROM ${name}; ${insert}`);
  await Promise.all([must(plain, ...texts), must(pushed, ...texts)]);
}

const sizeOf = ({ requests }: Trial): number =>
  requests.reduce((sum, { style, commands }) => sum + (commands[0]?.sql.length ?? 0) + style.length, 0);

const symptomOf = (difference: Difference | undefined): string =>
  `${difference?.way} ${difference?.sharded.error?.code} ${difference?.plain.error?.code}`;

async function shrink(
  sessions: Sessions,
  schema: Schema,
  made: readonly Choice[],
  found: Difference,
  mostTries: number,
): Promise<[Trial, Difference]> {
  let best: [Trial, Difference] = [randomTrial(Choices.again(made), schema), found];
  const tried = new Set<string>();
  await shrinkChoices(made, async (choices) => {
    if (tried.size >= mostTries) {
      return false;
    }
    const trial = randomTrial(choices, schema);
    const text = trial.requests.map(describeRequest).join();
    if (sizeOf(trial) >= sizeOf(best[0]) || tried.has(text)) {
      return false;
    }
    tried.add(text);
    const difference = await compare(sessions, trial);
    best = difference && symptomOf(difference) === symptomOf(found) ? [trial, difference] : best;
    return best[0] === trial;
  });
  return best;
}

/** The messages that the other answer lacks. All, if only their order differs. */
function shown(answer: Answer, other: Answer): string {
  if (answer.error !== undefined || answer.results.length === 0) {
    return `${answer.error?.code ?? answer.status} ${answer.error?.message ?? answer.rest}`;
  }
  const [all, others] = [answer.results.flat(), other.results.flat()];
  const own = all.filter((each) => others.splice(others.indexOf(each) >>> 0, 1).length === 0);
  const readable = (message: string): string =>
    message
      .replace(/^D \0./s, "")
      .replaceAll("\xff\xff\xff\xff", "|NULL")
      .replaceAll(/\0\0\0./gs, "|")
      .slice(0, 200);
  return JSON.stringify((own.length + others.length > 0 ? own : all).slice(0, 12).map(readable));
}

function describe(
  [{ requests }, { way, request, sharded, plain }]: [Trial, Difference],
  scripts: Script[],
): string {
  const text = requests.map(describeRequest).join("\n  ");
  const uses = (within: string, name: string) => new RegExp(`\\b${name}\\b`).test(within);
  const views = [...(scripts[0] ?? [])].filter(([name]) => name.startsWith("view") && uses(text, name));
  const context = scripts.flatMap((script) =>
    [...script]
      .filter(([name, sql]) => sql !== "" && uses(`${text} ${views}`, name))
      .map(([, sql]) => `    ${sql};`),
  );
  return [
    `  ${text}`,
    ...(requests.length > 1 ? [`  differs at ${describeRequest(request).slice(0, 60)}`] : []),
    `  ${way}: ${shown(sharded, plain)}`,
    `  plain:  ${shown(plain, sharded)}`,
    ...context,
  ].join("\n");
}

export type Round = {
  readonly seed: number;
  readonly statements: number;
  readonly shrinkTries: number;
  readonly mostDifferences: number;
  readonly tally: Tally;
};

/** A seed makes one schema, and its rows and statements. Each difference comes with all that is needed to show it. */
export async function* differencesOf(databases: Databases, round: Round): AsyncGenerator<string> {
  const { seed, tally } = round;
  const sessions = await openSessions(databases);
  try {
    const [definitions, rows] = [new Map(), new Map()];
    const schema = await define(sessions, Choices.from(Random.stream(seed, "schema")), definitions);
    const random = Random.stream(seed, "statements");
    let [last, found]: [readonly Choice[], number] = [[], 0];
    const end = statementsIn(tally) + round.statements;
    for (let at = 0; statementsIn(tally) < end && found < round.mostDifferences; at++) {
      if (at % statementsPerRows === 0) {
        await fill(sessions, Choices.from(Random.stream(seed, `rows ${at}`)), schema, rows);
      }
      // The same shape with other constants may meet a plan in a cache.
      const choices = at > 0 && random.chance(0.15) ? Choices.again(last, random) : Choices.from(random);
      // An answer without rows shows little, so most of those are left out.
      const difference = await compare(sessions, randomTrial(choices, schema), tally, random.chance(0.7));
      last = choices.made;
      if (difference !== undefined) {
        found++;
        const isOpen = difference.sharded.status.length === 1;
        const smallest = await shrink(sessions, schema, last, difference, isOpen ? round.shrinkTries : 0);
        yield `seed ${seed}, statement ${at + 1}\n${describe(smallest, [definitions, rows])}`;
        if (!isOpen) {
          return;
        }
      }
    }
  } finally {
    closeSessions(sessions);
  }
}
