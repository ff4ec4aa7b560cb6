/** Sends the same requests to a sharded database and to one plain server, and finds the first difference. */
import type pg from "pg";
import { type Answer, BareSession } from "./bare-session.ts";
import {
  commandOf,
  constraints,
  contents,
  definitions,
  emptying,
  placements,
  type Request,
  simple,
} from "./random-requests.ts";

export type Databases = { readonly sharded: pg.ClientConfig; readonly plain: pg.ClientConfig };

export type Difference = { readonly request: Request; readonly sharded: Answer; readonly plain: Answer };

/** `refusals`: by message, how many there were, and the shortest statement. */
export type Tally = {
  succeeded: number;
  failed: number;
  readonly refusals: Map<string, { count: number; example: string }>;
};

export const newTally = (): Tally => ({ succeeded: 0, failed: 0, refusals: new Map() });

/** No request makes a plain server say these. A transaction that became read-only after its writes can't store its decision. */
function isRefusal({ error, results }: Answer, { commands }: Request): boolean {
  const cannotDecide =
    error?.message.startsWith("cannot execute INSERT") === true &&
    !commands[results.length]?.sql.startsWith("INSERT");
  return cannotDecide || /^(0A000|QR011|QR012)$/.test(error?.code ?? "");
}

/** If several rows are faulty, the order of the rows decides which error comes. */
const comparable = ({ results, error, status }: Answer): string =>
  JSON.stringify([results, error?.code.replace(/^(21|22|23)\w{3}$/, "a faulty row"), status]);

class Pair {
  readonly sharded: BareSession;
  readonly plain: BareSession;
  readonly #tally: Tally;
  #status = "I";

  constructor(sharded: BareSession, plain: BareSession, tally: Tally) {
    this.sharded = sharded;
    this.plain = plain;
    this.#tally = tally;
  }

  /** In the place of a refused statement, the plain server gets one that fails. */
  async #follow(request: Request, sharded: Answer): Promise<Answer> {
    const { length } = sharded.results;
    const { message = "" } = sharded.error ?? {};
    const example = request.commands[length]?.sql ?? "the end of a request";
    const before = this.#tally.refusals.get(message) ?? { count: 0, example };
    this.#tally.refusals.set(message, {
      count: before.count + 1,
      example: example.length < before.example.length ? example : before.example,
    });
    const commands = [...request.commands.slice(0, length), commandOf("SELECT 1 / 0")];
    const answer = await this.plain.run({ ...request, commands });
    // A COMMIT that fails ends its transaction.
    if (/^(COMMIT|END)/.test(example) && answer.status === "E") {
      answer.status = (await this.plain.run(simple("ROLLBACK"))).status;
    }
    return answer.results.length === length && sharded.error ? { ...answer, error: sharded.error } : answer;
  }

  async #both(
    request: Request,
    act: (session: BareSession) => Promise<Answer>,
  ): Promise<Difference | undefined> {
    const sharded = await act(this.sharded);
    const plain = isRefusal(sharded, request) ? await this.#follow(request, sharded) : await act(this.plain);
    this.#status = plain.status;
    // If the commit at Sync fails, PostgreSQL has sent the last tag before. The gateway sends only the error.
    const failedAtSync = plain.error !== undefined && plain.results.length === request.commands.length;
    if (failedAtSync && sharded.results.length < plain.results.length) {
      plain.results.pop();
    }
    this.#tally.succeeded += sharded.results.length;
    this.#tally.failed += Number(sharded.error !== undefined && !isRefusal(sharded, request));
    return comparable(sharded) === comparable(plain) ? undefined : { request, sharded, plain };
  }

  /** A failed transaction gets one more request. Then it is mended, so that most statements have an effect. */
  async run(request: Request): Promise<Difference | undefined> {
    const hadFailed = this.#status === "E";
    // PostgreSQL forgets the modes of a failed transaction before it chains. The gateway keeps them.
    const chains = hadFailed && request.commands.some(({ sql }) => sql.endsWith("AND CHAIN"));
    let difference = chains ? undefined : await this.#compare(request);
    for (const text of hadFailed ? ["ROLLBACK TO a", "ROLLBACK; BEGIN"] : []) {
      difference ??= this.#status === "E" ? await this.#compare(simple(text)) : undefined;
    }
    return difference;
  }

  async #compare(request: Request): Promise<Difference | undefined> {
    for (const command of request.style === "named" ? request.commands : []) {
      const difference = this.sharded.isPrepared(command)
        ? undefined
        : await this.#both({ ...request, commands: [command] }, (session) => session.prepare(command));
      if (difference !== undefined) {
        return difference;
      }
    }
    return this.#both(request, (session) => session.run(request));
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

/** Their tables can be used again. Definitions take much longer than rows. */
const unaltered = new WeakSet<Databases>();

/** With empty tables and new sessions. Afterwards it compares the tables. */
export async function firstDifference(
  databases: Databases,
  requests: readonly Request[],
  tally: Tally,
): Promise<Difference | undefined> {
  const options = "-c search_path=shop -c app.n=1 -c TimeZone=UTC";
  const sharded = await BareSession.open({ ...databases.sharded, options });
  const plain = await BareSession.open({ ...databases.plain, options });
  try {
    const isMade = unaltered.delete(databases);
    await must(sharded, ...(isMade ? [emptying] : [definitions, placements, constraints]));
    await must(plain, ...(isMade ? [emptying] : [definitions, constraints]));
    if (!requests.some(({ commands }) => commands.some(({ sql }) => /^(ALTER|CREATE (?!TEMP))/.test(sql)))) {
      unaltered.add(databases);
    }
    const pair = new Pair(sharded, plain, tally);
    const last = ["COMMIT", "ALTER TABLE IF EXISTS shop.stalls RENAME TO seats"];
    for (const request of [...requests, ...last.map(simple)]) {
      const difference = await pair.run(request);
      if (difference !== undefined) {
        return difference;
      }
    }
    for (const request of contents.map(simple)) {
      const found = { request, sharded: await sharded.run(request), plain: await plain.run(request) };
      if (comparable(found.sharded) !== comparable(found.plain)) {
        return found;
      }
    }
    return undefined;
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
    for (let at = 0; at < requests.length; ) {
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
    return `${sql}${shown.length > 0 ? ` [${shown.join(", ")}]` : ""}${copied}`;
  });
  return `${style}${binary && style !== "simple" ? ", binary" : ""}: ${texts.join("; ")}`;
}
