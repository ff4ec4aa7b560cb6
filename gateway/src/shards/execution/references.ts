/**
 * Writes of reference tables. Each shard runs the statement on its own copy, home first, so rivals for a row queue there.
 * Other writers go on meanwhile, and one of them may be committed on only some shards. So the shards tell what they have
 * changed (extension/src/sharding/transaction/changes.c). If that differs, the statement is taken back and tried again,
 * at last as the only writer.
 */

import { sleep } from "@quorate/common";
import { errorOf, type Gathering, type Route, referenceLockSql, type ShardName } from "@quorate/sharding";
import { query } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { Failure, failure, tagOf } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { Hear, ShardSession } from "../connections/shard-session.ts";
import { as } from "../routing/statements.ts";
import { OtherShardsNow } from "../transactions/failure-causes.ts";
import { allOf } from "../transactions/snapshots.ts";
import { everywhere, guardsFor } from "../transactions/transactions.ts";
import { commentFor, markFor, marksParts } from "../transactions/waiting-triggers.ts";
import type { End } from "./context.ts";
import { stageFor } from "./gather.ts";
import { hearCopies } from "./reference-notices.ts";
import type { Reply } from "./reply.ts";
import type { Routed } from "./spread.ts";

const stateSql = "SELECT quorate.map_version()";
const releaseSql = "RELEASE quorate_copies";
const undoSql = `ROLLBACK TO quorate_copies; ${releaseSql}`;

/** It is taken on each shard: home's is free while the others are still prepared. */
const locks = {
  shared: query(
    `SAVEPOINT quorate_copies; ${referenceLockSql.replace("lock(", "lock_shared(")}; ${stateSql}`,
  ),
  alone: query(`${referenceLockSql}; ${stateSql}`),
};

/** Two transactions that have written before, and each wait to be the only writer, are in a deadlock. So they try longer. */
const maxTries = { first: 4, later: 8 };

/** The client gets home's answer only when it holds. */
const maxHeldBytes = 32 * 1024 * 1024;

type Locked = {
  /** Home's is the first. "shared": each has a savepoint. */
  readonly shardSessions: readonly ShardSession[];
  readonly mode: keyof typeof locks;
};

type Lead = {
  /** The shard that runs the statement, and words its changes for the others. */
  readonly from: ShardName;
  /** How it gets the rows that the statement reads on other shards. */
  readonly gathering: Gathering | undefined;
  /** What to say if it can't. */
  readonly refusal: Failure;
};

const tellAll = (shardSessions: readonly ShardSession[], sql: string) =>
  allOf(shardSessions.map((shardSession) => shardSession.ask(sql, true)));

async function lock(reply: Reply, routed: Routed, wanted: Locked["mode"]): Promise<Locked> {
  const { transactions } = reply.context;
  const { map } = routed.scope;
  const { marks, reports } = await transactions.ensure();
  reports.copiesBegin(); // a function may write several times in one statement of the client
  const mode = marks.has("only writer") ? "alone" : wanted;
  const shardSessions: ShardSession[] = [];
  await transactions.awaitLeaders(inOrder(map));
  for (const shard of inOrder(map)) {
    const shardSession = await transactions.enter(shard, { ...routed.guards, ...everywhere });
    let state: readonly (string | null)[] = [];
    marks.add("copies");
    await reply.run(shardSession, locks[mode], (message) => {
      state = message[0] === be.dataRow ? readRow(message, 0) : state;
    });
    shardSessions.push(shardSession);
    if (shard === map.home && Number.parseInt(state[0] ?? "", 10) !== Number.parseInt(map.version, 10)) {
      await (mode === "shared" && tellAll(shardSessions, releaseSql));
      throw new OtherShardsNow();
    }
  }
  if (mode === "alone") {
    marks.add("only writer");
  }
  return { shardSessions, mode };
}

async function undo({ context }: Reply, shardSessions: readonly ShardSession[]): Promise<void> {
  await tellAll(shardSessions, undoSql);
  context.transactions.current?.forgetGuards();
  context.transactions.current?.reports.statementBegins();
}

/** Until the transaction ends no shard comes or goes. `alone`: nor does anybody else write a reference table. */
export async function lockReferences(reply: Reply, routed: Routed, alone = false): Promise<void> {
  const { mode, shardSessions } = await lock(reply, routed, alone ? "alone" : "shared");
  await (mode === "shared" && tellAll(shardSessions, releaseSql));
}

const countsDiffer = (first: End, own: End, shard: ShardName): Failure =>
  failure({
    code: "XX001",
    message: `the copies of a reference table differ: "${tagOf(first)}" at home, "${tagOf(own)}" on shard ${shard}`,
    hint: "See which with quorate shard compare. Then truncate the table, and fill it again.",
  });

/** Of a shard after the first. It may have seen other rows, unless a sharded table's constraint has failed. */
function mayBeRace(error: unknown, { scope }: Routed): boolean {
  if (!(error instanceof Failure && /^(2[0-3]|P0)/.test(error.code))) {
    return false;
  }
  const table = scope.map.schemas.get(error.field("s") ?? "")?.relations.get(error.field("t") ?? "");
  return table?.kind !== "sharded";
}

type Attempt = {
  /** In the place of the client's own. */
  readonly request: Buffer | undefined;
  readonly lead: Lead | undefined;
  /** Its AFTER triggers and foreign keys may wait until all copies are written. */
  readonly waits: boolean;
  /** The shard that comes after all others, because the statement cascades to rows there whose triggers make calls. */
  readonly last: ShardName | undefined;
  readonly isShared: boolean;
  readonly hear: Hear;
};

/** "again": the shards have not done the same, or the shard `last` must come after the others. */
type Outcome =
  { readonly kind: "done"; readonly end: End } | { readonly kind: "again"; readonly last?: ShardName };

const again: Outcome = { kind: "again" };

/** Returns the text that runs the statement over those rows. */
async function stageForLead(reply: Reply, routed: Routed, lead: Lead, gathering: Gathering): Promise<string> {
  await reply.context.transactions.enter(lead.from, routed.guards);
  return stageFor(reply, gathering, lead.from, reply.work.text, routed);
}

/** See TurnKind in extension/src/sharding/calls/calls.h. */
const turns = { usual: 0, early: 1, last: 2 };

const turnSql = (turn: keyof typeof turns): string => `SET LOCAL quorate.stamp = 'turn ${turns[turn]}'`;

/** Stored code was refused something that a call could do. */
const mayNeedCalls = (error: unknown): boolean =>
  error instanceof Failure && /^(QR011|QR012|0A000)$/.test(error.code) && error.field("W") !== undefined;

async function runOnAll(
  reply: Reply,
  routed: Routed,
  { request: given, lead, waits, last, isShared, hear }: Attempt,
): Promise<Outcome> {
  const { transactions } = reply.context;
  const { map } = routed.scope;
  const { reports } = await transactions.ensure();
  const guards = { ...routed.guards, ...everywhere };
  const order = inOrder(map).toSorted((one, other) => Number(one === last) - Number(other === last));
  const from = lead?.from ?? (order[0] as ShardName);
  const mark = waits ? markFor(reply.work) : "";
  const request = given ?? reply.request(false, waits ? { text: reply.work.text + mark } : undefined);
  const rest = lead?.gathering && (await stageForLead(reply, routed, lead, lead.gathering));
  // A shard recognizes a rest by its last line, so the mark joins that.
  const staged =
    rest === undefined
      ? undefined
      : reply.request(false, { text: waits ? `${rest} ${commentFor(reply.work)}` : rest });
  let running = from;
  const runOn = async (shard: ShardName, bytes: Buffer, listener: Hear): Promise<End> => {
    running = shard;
    const member = await transactions.enter(shard, guards);
    await (last !== undefined && member.ask(turnSql(shard === last ? "last" : "early")));
    await (shard === lead?.from && member.ask("SET LOCAL quorate.stamp = 'lead 0'"));
    const end = await reply.run(member, bytes, listener);
    await (last !== undefined && member.ask(turnSql("usual")));
    return end;
  };
  // Triggers that fire only once do so on the last shard, and expect that all copies have been written by then.
  const arrival = from === order.at(-1) && order.length > 1 ? "at once" : "in order";
  const heard = hearCopies(hear);
  const { lastingEffects } = reply.context.client;
  try {
    const end = await transactions.withRows(arrival, () => runOn(from, staged ?? request, heard.first));
    const worded = reports.takeWorded();
    if (lead !== undefined && worded === undefined) {
      throw lead.refusal;
    }
    const others = worded === undefined ? request : query(worded + mark);
    for (const shard of order.filter((each) => each !== from)) {
      const own = await runOn(shard, others, heard.another());
      if (
        isShared &&
        (tagOf(own) !== tagOf(end) || reports.changes.get(shard) !== reports.changes.get(from))
      ) {
        return again;
      }
      if (tagOf(own) !== tagOf(end)) {
        throw countsDiffer(end, own, shard);
      }
    }
    return { kind: "done", end };
  } catch (error) {
    if (reply.context.client.lastingEffects !== lastingEffects) {
      throw error;
    }
    if (isShared && running !== from && mayBeRace(error, routed)) {
      return again;
    }
    const mayBeLast = isShared && last === undefined && running !== lead?.from;
    if (mayBeLast && mayNeedCalls(error)) {
      return { kind: "again", last: running };
    }
    throw error;
  }
}

async function runBesideOthers(
  reply: Reply,
  routed: Routed,
  { shardSessions }: Locked,
  attempt: Omit<Attempt, "isShared" | "hear">,
): Promise<Outcome> {
  const held: Buffer[] = [];
  let bytes = 0;
  const hear: Hear = (message) => {
    bytes += message.length;
    void (bytes <= maxHeldBytes && held.push(message));
  };
  const pass = () => held.forEach((message) => void reply.hear(message));
  const { lastingEffects } = reply.context.client;
  const outcome = await runOnAll(reply, routed, { ...attempt, isShared: true, hear }).catch(
    (error: unknown) => {
      pass();
      throw error;
    },
  );
  if (outcome.kind === "again" || bytes > maxHeldBytes) {
    if (reply.context.client.lastingEffects !== lastingEffects) {
      throw failure({
        code: "40001",
        message: "a write of a reference table has to start again, but it has changed an advisory lock",
        hint: "Use transaction-level advisory locks in its triggers.",
      });
    }
    await undo(reply, shardSessions);
    return outcome.kind === "again" ? outcome : again;
  }
  await tellAll(shardSessions, releaseSql);
  pass();
  return outcome;
}

/** A plain INSERT causes no actions, and its triggers fire on the last shard, so they come late enough by themselves. */
export async function marksCopies({ work }: Reply, members: readonly ShardSession[]): Promise<boolean> {
  const insert = as(work.statement.node, "InsertStmt");
  const isPlain = insert !== undefined && insert.onConflictClause?.action !== "ONCONFLICT_UPDATE";
  return (!isPlain || work.whole !== undefined) && marksParts(work, members);
}

/** `request`: in the place of the client's own. */
export async function writeReferences(
  reply: Reply,
  routed: Routed,
  { request, lead }: { readonly request?: Buffer | undefined; readonly lead?: Lead } = {},
): Promise<End> {
  const { marks } = await reply.context.transactions.ensure();
  // If another shard came first, two writers of a row could each hold one copy of it.
  const beginsAway = lead !== undefined && lead.from !== routed.scope.map.home;
  const max = beginsAway ? 0 : maxTries[marks.has("copies") ? "later" : "first"];
  let last: ShardName | undefined;
  for (let tries = 0; ; tries++) {
    const locked = await lock(reply, routed, tries < max ? "shared" : "alone");
    const waits = request === undefined && (await marksCopies(reply, locked.shardSessions));
    const attempt = { request, lead, waits, last };
    const outcome = await (locked.mode === "shared"
      ? runBesideOthers(reply, routed, locked, attempt)
      : runOnAll(reply, routed, { ...attempt, isShared: false, hear: (message) => reply.hear(message) }));
    if (outcome.kind === "done") {
      return outcome.end;
    }
    last ??= outcome.last;
    if (outcome.last === routed.scope.map.home) {
      // Rivals no longer queue at home, so they are locked out. Without the mark, later attempts still get a savepoint.
      await lock(reply, routed, "alone");
      marks.delete("only writer");
    }
    await sleep(2 ** (tries + 1));
  }
}

/** An UPDATE or DELETE that only one shard can compute. */
export function writeComputed(
  reply: Reply,
  { at, nested, gathering, refusal }: Extract<Route, { kind: "computed" }>,
  routed: Routed,
): Promise<End> {
  const { home, version } = routed.scope.map;
  const guards = guardsFor(version, nested ? "declared" : "refuse");
  const lead = { from: at ?? home, gathering, refusal: failure(errorOf(refusal)) };
  return writeReferences(reply, { ...routed, guards }, { lead });
}
