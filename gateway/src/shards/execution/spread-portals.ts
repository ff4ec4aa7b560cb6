/**
 * A portal or a cursor whose rows need no rest. It is open on each shard, in one snapshot, and is read on one shard after
 * the other. So nothing is staged, and it may have any number of rows.
 */
import type { Gathering, ShardName } from "@quorate/sharding";
import { commandComplete } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import type { FetchStmt } from "libpg-query";
import { quoteName } from "../../backend/settings.ts";
import { execute, failure } from "../connections/messages.ts";
import type { Hear, ShardSession } from "../connections/shard-session.ts";
import { as, kindOf } from "../routing/statements.ts";
import { allOf } from "../transactions/snapshots.ts";
import type { Context, End } from "./context.ts";
import { cursorName } from "./descriptions.ts";
import { countOf, passOn, Reply } from "./reply.ts";
import { refuseIfOpen, withHold } from "./run-one.ts";

/** CURSOR_OPT_SCROLL in PostgreSQL's source. */
const scroll = 0x2;

/** Locks are taken at once, or two statements could take them in different orders. */
function maySpread({ work }: Reply, { effect, temporary }: Gathering): boolean {
  const { node } = work.statement;
  const cursor = as(node, "DeclareCursorStmt");
  if (effect === "locks" || temporary) {
    return false;
  }
  if (cursor === undefined) {
    const select = as(as(node, "CopyStmt")?.query ?? node, "SelectStmt");
    return (
      select !== undefined &&
      (kindOf(node) === "CopyStmt" || effect === "reads" || !/\binto\b/i.test(work.text))
    );
  }
  const executes = work.binding === undefined || work.binding.limit !== undefined;
  return executes && ((cursor.options ?? 0) & (scroll | withHold)) === 0;
}

/**
 * A function can read a cursor or a named portal only if it is staged. So those are staged while they fit, except in a
 * change feed's first copy. Only a query that changes nothing can be begun twice.
 */
export function whenToSpread(reply: Reply, way: Gathering): "at once" | "if too large" | "never" {
  const { statement, binding } = reply.work;
  const kind = kindOf(statement.node);
  const hasName = kind === "DeclareCursorStmt" || (kind !== "CopyStmt" && (binding?.portal ?? "") !== "");
  if (!maySpread(reply, way)) {
    return "never";
  }
  if (!hasName || reply.context.transactions.current?.marks.has("imports") === true) {
    return "at once";
  }
  return way.effect === "reads" ? "if too large" : "never";
}

const onlyForward = failure({
  code: "55000",
  message: "cursor can only scan forward",
  hint: "Declare it with SCROLL option to enable backward scan.",
});

/** The parser gives ALL as the largest number that it has. */
const all = 2 ** 31 - 1;

export class SpreadPortal {
  readonly shardSessions: readonly ShardSession[];
  readonly #name: string;
  /** Those before it have no more rows. */
  #at = 0;
  #passed = 0;
  #isAtEnd = false;

  constructor(name: string, shardSessions: readonly ShardSession[]) {
    this.#name = name;
    this.shardSessions = shardSessions;
  }

  /** `read` gives how many rows that shard had, up to `max`. Returns their sum. */
  async #advance(
    wanted: number,
    read: (shardSession: ShardSession, max: number) => Promise<number>,
  ): Promise<number> {
    let count = 0;
    for (; ; this.#at++) {
      const found = await read(this.shardSessions[this.#at] as ShardSession, wanted - count);
      count += found;
      this.#passed += found;
      if (count === wanted || this.#at === this.shardSessions.length - 1) {
        this.#isAtEnd ||= count < wanted;
        return count;
      }
    }
  }

  /** The message Execute. Gives its last answer. */
  async execute(context: Context, limit: number): Promise<Buffer> {
    let end: End;
    const count = await this.#advance(limit > 0 ? limit : Infinity, async (shardSession, max) => {
      end = await passOn(context, shardSession, execute(this.#name, max === Infinity ? 0 : max));
      return end?.[0] === be.portalSuspended ? max : countOf(end);
    });
    return end?.[0] === be.portalSuspended ? end : commandComplete(`SELECT ${count}`);
  }

  /** How many rows it skips, and how many it then takes. As DoPortalRunFetch does it for NO SCROLL. */
  #stepsOf({ direction = "FETCH_FORWARD", howMany = 0n }: FetchStmt): [skips: number, takes: number] {
    const position = this.#passed + Number(this.#isAtEnd);
    const count = Number(direction === "FETCH_BACKWARD" ? -howMany : howMany);
    const ahead = direction === "FETCH_ABSOLUTE" ? count - position : count;
    const staysOnRow = ahead === 0 && (direction === "FETCH_ABSOLUTE" ? position > 0 : this.#isOnRow);
    if (ahead < 0 || staysOnRow) {
      throw onlyForward;
    }
    return ahead > 0 && /ABSOLUTE|RELATIVE/.test(direction) ? [ahead - 1, 1] : [0, ahead];
  }

  get #isOnRow(): boolean {
    return this.#passed > 0 && !this.#isAtEnd;
  }

  /** FETCH or MOVE. `enter`: makes that shard ready for it. */
  async fetch(
    reply: Reply,
    statement: FetchStmt,
    enter: (shard: ShardName) => Promise<ShardSession>,
  ): Promise<End> {
    const { ismove = false, howMany = 0n, direction, portalname = "" } = statement;
    if (ismove && Number(howMany) === 0 && direction !== "FETCH_ABSOLUTE") {
      reply.opens();
      return commandComplete(`MOVE ${Number(this.#isOnRow)}`);
    }
    const [skips, takes] = this.#stepsOf(statement);
    const forward = (verb: string, count: number, hear?: Hear): Promise<number> =>
      this.#advance(count, async ({ shard }, max) => {
        const text = `${verb} FORWARD ${max === Infinity ? "ALL" : max} IN ${quoteName(portalname)}`;
        return countOf(await reply.run(await enter(shard), reply.request(false, { text }), hear));
      });
    await (skips > 0 && forward("MOVE", skips, () => {}));
    const verb = ismove ? "MOVE" : "FETCH";
    return commandComplete(`${verb} ${await forward(verb, takes >= all ? Infinity : takes)}`);
  }
}

/** DECLARE or Bind, with its Execute. The shards await `text`; the first one describes the rows. */
export async function openSpread(
  reply: Reply,
  shardSessions: readonly ShardSession[],
  text: string,
): Promise<End> {
  const { context, work } = reply;
  const { binding } = work;
  const first = shardSessions[0] as ShardSession;
  const transaction = context.transactions.current;
  const cursor = as(work.statement.node, "DeclareCursorStmt");
  const name = cursor === undefined ? (binding?.portal as string) : cursorName(cursor.portalname);
  await (name !== "" && refuseIfOpen(context, name, first.shard));
  const bound = binding && { ...binding, limit: undefined };
  const request =
    cursor === undefined
      ? new Reply(context, { ...work, binding: bound }).request(true, { text })
      : reply.request(false, { text });
  const [end] = await allOf(
    shardSessions.map((each) => reply.run(each, request, each === first ? undefined : () => {})),
  );
  const spread = new SpreadPortal(name, shardSessions);
  context.portals.set(name, { kind: "bound", shardSession: first, transaction, spread });
  if (cursor !== undefined) {
    void (binding && context.portals.set(binding.portal, { kind: "done", binding, transaction }));
    return end;
  }
  return binding?.limit === undefined ? undefined : spread.execute(context, binding.limit);
}
