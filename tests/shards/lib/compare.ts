/** Sends the same requests to a sharded database and to one plain server, and finds the first difference. */
import type pg from "pg";
import { type Answer, BareSession } from "./bare-session.ts";
import { areEqual, isAboveReadCommitted, isRefusal, levelSql, tolerate } from "./judge.ts";
import { commandOf, hasNames, type Request, simple } from "./random-requests.ts";
import { beforeContents, constraints, contents, definitions, emptying, placements, undoing } from "./shop.ts";
import { count, newTally, note, type Tally } from "./tally.ts";

export type Databases = { readonly sharded: pg.ClientConfig; readonly plain: pg.ClientConfig };

/** `at`: the position of the request that it is a part of. */
export type Difference = {
  readonly request: Request;
  readonly sharded: Answer;
  readonly plain: Answer;
  readonly at?: number;
};

class Pair {
  readonly sharded: BareSession;
  readonly plain: BareSession;
  readonly #tally: Tally;
  #status = "I";
  #otherPath = false;

  constructor(sharded: BareSession, plain: BareSession, tally: Tally) {
    this.sharded = sharded;
    this.plain = plain;
    this.#tally = tally;
  }

  /** In the place of a refused statement, the plain server gets one that fails. */
  async #follow(request: Request, sharded: Answer): Promise<Answer> {
    const { length } = sharded.results;
    const example = request.commands[length]?.sql ?? "the end of a request";
    note(this.#tally.refusals, sharded.error?.message ?? "", example);
    const needsLevel = sharded.error?.code === "40001";
    const commands = [
      ...request.commands.slice(0, length),
      commandOf(needsLevel ? levelSql : "SELECT 1 / 0"),
    ];
    const answer = await this.plain.run({ ...request, commands });
    const isAllowed = answer.results.length === length && (!needsLevel || isAboveReadCommitted(answer));
    return isAllowed && sharded.error ? { ...answer, error: sharded.error } : answer;
  }

  #count({ style, binary, commands }: Request, { results, error }: Answer, refused: boolean): void {
    for (const [at, { kind, values }] of commands
      .slice(0, results.length + Number(error !== undefined))
      .entries()) {
      count(this.#tally, at < results.length ? "succeeded" : refused ? "refused" : "failed on both");
      count(this.#tally, `kind ${kind}`);
      count(this.#tally, `style ${style}`);
      count(this.#tally, "with binary results", Number(binary && style !== "simple"));
      count(this.#tally, "with binary parameters", Number(values.some((value) => value.binary)));
      count(this.#tally, "in a failed transaction", Number(at === results.length && error?.code === "25P02"));
    }
  }

  /** `act`: gets the plain server's answer. */
  async #judge(
    request: Request,
    sharded: Answer,
    act: () => Promise<Answer>,
    counts = true,
  ): Promise<Difference | undefined> {
    const command = request.commands[sharded.results.length];
    this.#otherPath ||= request.commands.some(({ sql }) => sql.includes("search_path = other"));
    const refused = isRefusal(sharded, {
      command,
      otherPath: this.#otherPath,
    });
    const plain = refused ? await this.#follow(request, sharded) : await act();
    this.#status = plain.status;
    this.#otherPath &&= plain.status !== "I" || sharded.reported.includes("other");
    if (counts) {
      this.#count(request, sharded, refused);
    }
    if (areEqual(sharded, plain, request)) {
      return undefined;
    }
    const [allowed, reason] = tolerate(sharded, plain, request) ?? [];
    if (allowed === undefined || !areEqual(sharded, allowed, request)) {
      return { request, sharded, plain };
    }
    note(this.#tally.tolerated, reason ?? "", command?.sql ?? "");
    return undefined;
  }

  /** A failed transaction gets one more request. Then it is mended, so that most statements have an effect. */
  async run(request: Request): Promise<Difference | undefined> {
    const hadFailed = this.#status === "E";
    let difference = await this.compare(request);
    for (const text of hadFailed ? ["ROLLBACK TO a", "ROLLBACK; BEGIN"] : []) {
      difference ??= this.#status === "E" ? await this.compare(simple(text), false) : undefined;
    }
    return difference;
  }

  /** `counts`: it is one of the random ones. */
  async compare(request: Request, counts = true): Promise<Difference | undefined> {
    const { sharded, plain } = this;
    const singles = request.commands.map((command) => ({ ...request, commands: [command] }));
    let difference: Difference | undefined;
    if (request.style === "pipelined") {
      const answers = await sharded.runAll(singles);
      for (const [at, single] of singles.entries()) {
        difference ??= await this.#judge(single, answers[at] as Answer, () => plain.run(single));
      }
      return difference;
    }
    for (const command of hasNames(request.style) ? request.commands : []) {
      if (difference === undefined && !sharded.isPrepared(command)) {
        const single = { ...request, commands: [command] };
        difference = await this.#judge(
          single,
          await sharded.prepare(command),
          () => plain.prepare(command),
          false,
        );
      }
    }
    return difference ?? this.#judge(request, await sharded.run(request), () => plain.run(request), counts);
  }
}

async function must(session: BareSession, ...texts: string[]): Promise<void> {
  for (const text of texts) {
    const { error, status } = await session.run(simple(text));
    if (error !== undefined || status !== "I") {
      throw new Error(`${error?.message ?? status}, in: ${text}`);
    }
  }
}

/** What makes their tables as they were at first. Definitions take much longer than rows. */
const repairs = new WeakMap<Databases, readonly string[]>();

/** The next comparison makes all definitions again. */
export const forgetDefinitions = (databases: Databases): void => void repairs.delete(databases);

/** With empty tables and new sessions. Afterwards it compares the tables. `passed` hears of each request without a difference. */
export async function firstDifference(
  databases: Databases,
  requests: readonly Request[],
  tally: Tally,
  passed?: (at: number) => void,
): Promise<Difference | undefined> {
  const options = "-c search_path=shop -c app.n=1 -c TimeZone=UTC";
  const sharded = await BareSession.open({ ...databases.sharded, options });
  const plain = await BareSession.open({ ...databases.plain, options });
  try {
    const repair = repairs.get(databases);
    await must(sharded, ...(repair ?? [definitions, placements, constraints]));
    await must(plain, ...(repair ?? [definitions, constraints]));
    const sent = new Set(requests.flatMap(({ commands }) => commands.map(({ sql }) => sql)));
    repairs.set(databases, [...beforeContents(sent), ...undoing(sent), emptying]);
    const pair = new Pair(sharded, plain, tally);
    for (const [at, request] of requests.entries()) {
      const difference = await pair.run(request);
      if (difference !== undefined) {
        return { ...difference, at };
      }
      passed?.(at);
    }
    let difference: Difference | undefined;
    for (const text of ["COMMIT", ...beforeContents(sent), ...contents]) {
      difference ??= await pair.compare(simple(text), false);
    }
    return difference;
  } finally {
    sharded.close();
    plain.close();
  }
}

/** Leaves out requests, and then statements, as long as there is a difference. */
export async function shrink(
  databases: Databases,
  failing: readonly Request[],
  mostTries: number,
): Promise<Request[]> {
  let [requests, tries] = [[...failing], 0];
  const keepIfFailing = async (fewer: Request[]): Promise<boolean> => {
    const difference = tries++ < mostTries ? await firstDifference(databases, fewer, newTally()) : undefined;
    requests = difference === undefined ? requests : fewer;
    return difference !== undefined;
  };
  for (let size = requests.length >> 1; size >= 1; size = Math.min(size, requests.length) >> 1) {
    for (let at = 0; at < requests.length;) {
      at += (await keepIfFailing(requests.toSpliced(at, size))) ? 0 : size;
    }
  }
  for (let at = 0; at < requests.length; at++) {
    for (let command = (requests[at] as Request).commands.length - 1; command >= 0; command--) {
      const request = requests[at] as Request;
      if (request.commands.length > 1) {
        await keepIfFailing(
          requests.with(at, { ...request, commands: request.commands.toSpliced(command, 1) }),
        );
      }
    }
  }
  return requests;
}

export function describeRequest({ style, binary, commands }: Request): string {
  const texts = commands.map(({ sql, values, data }) => {
    const shown = values.map(
      (value) => `${value.typeOid}:${value.bytes?.toString(value.binary ? "hex" : "utf8")}`,
    );
    const copied =
      data === undefined ? "" : ` ${JSON.stringify(data.map((bytes) => bytes.toString("latin1")))}`;
    return `${sql.replaceAll("\n", "\\n")}${shown.length > 0 ? ` [${shown.join(", ")}]` : ""}${copied}`;
  });
  return `${style}${binary && style !== "simple" ? ", binary" : ""}: ${texts.join("; ")}`;
}
