/**
 * DDL runs on every shard, home first. As a rule that is one distributed transaction. Statements that refuse a
 * transaction block, such as CREATE INDEX CONCURRENTLY, run in steps, and each shard commits its own.
 */

import { passwordOf, type ShardName, withVerifier } from "@quorate/sharding";
import { ownLockKeys } from "@quorate/sharding/advisory-locks.ts";
import { scramVerifierAsync } from "@quorate/wire/scram.ts";
import { Failure } from "../connections/messages.ts";
import { inOrder } from "../connections/shard-order.ts";
import type { ShardSession } from "../connections/shard-session.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { Context, End } from "../execution/context.ts";
import type { Instead, Reply } from "../execution/reply.ts";
import type { Routed } from "../execution/spread.ts";
import { kindOf } from "../routing/statements.ts";
import { OtherShardsNow } from "../transactions/failure-causes.ts";
import { everywhere } from "../transactions/transactions.ts";
import { existingIndex, takeFinishSql } from "./indexes.ts";
import { hearInTurn } from "./notices.ts";

/**
 * Definitions take turns, and a lease counts only if it is read in its turn. In a read-only transaction the definition
 * itself is to fail.
 */
const leaseSql =
  "SELECT CASE WHEN pg_catalog.current_setting('transaction_read_only')::pg_catalog.bool THEN 0 ELSE " +
  `(SELECT quorate.lease_oids() FROM pg_catalog.pg_advisory_xact_lock(${ownLockKeys.definitions})) END, quorate.map_version()`;

const unheard = (): void => {};

/** Each server connection remembers the ids of types that it has rolled back. A lease is above all of them. */
export async function leaseIds(
  {
    transactions,
    shardSessions,
    catalog,
    pool,
  }: Pick<Context, "shardSessions" | "transactions" | "catalog" | "pool">,
  guards: Guards,
): Promise<Guards> {
  const { touched, marks } = await transactions.ensure();
  const canRepeat = touched.size === 0 && !marks.has("defines") && !transactions.isInCall;
  const home = await transactions.enter(shardSessions.home, guards, true);
  const [[oid, version] = []] = await home.ask(leaseSql);
  // The map may have changed while this waited. If home refused the statement for that, the transaction would lose its earlier work.
  if (canRepeat && version !== guards["quorate.map"]) {
    await catalog.refreshInTransaction(pool);
    // Home's version may also count a change by this transaction's own code, which no other session sees.
    if (catalog.map?.version !== guards["quorate.map"]) {
      throw new OtherShardsNow();
    }
  }
  return { ...guards, "quorate.next_oid": oid ?? "" };
}

/** With a salt for each shard, the keys of a login at home wouldn't fit the others. */
async function withHashedPassword({ context, work }: Reply, guards: Guards): Promise<Instead | undefined> {
  const password = passwordOf(work.statement);
  if (password === undefined) {
    return undefined;
  }
  const home = await context.transactions.enter(context.shardSessions.home, guards, true);
  const [[method, iterations] = []] = await home.ask(
    "SELECT pg_catalog.current_setting('password_encryption'), pg_catalog.current_setting('scram_iterations')",
  );
  if (method === "md5") {
    return undefined; // its salt is the role's name
  }
  return { text: withVerifier(work.statement, await scramVerifierAsync(password, Number(iterations))) };
}

/**
 * A definition. Home comes first: its locks put such statements in order. Only home answers the client. `atHome`: what
 * home gets. It is called when the definition has its turn.
 */
export async function runEverywhere(
  reply: Reply,
  routed: Routed,
  atHome?: () => Promise<Instead | undefined>,
): Promise<End> {
  const { transactions, names, shardSessions } = reply.context;
  const { statement } = reply.work;
  const transaction = await transactions.ensure();
  const shards = inOrder(routed.scope.map);
  await transactions.awaitLeaders(shards);
  const used = /^(AlterTable|Index|Truncate|Drop)Stmt$/.test(kindOf(statement.node))
    ? transaction.workers.map(({ shard }) => shard)
    : [];
  const defines = !/^(Lock|Truncate|Vacuum|Reindex|Cluster|CheckPoint)/.test(kindOf(statement.node));
  const usual = { ...routed.guards, ...everywhere };
  const guards = defines ? await leaseIds(reply.context, usual) : usual;
  await existingIndex(reply); // in a transaction it can only refuse
  const instead = await withHashedPassword(reply, guards);
  const first = (await atHome?.()) ?? instead;
  const hearOf = hearInTurn(reply);
  let end: End;
  for (const shard of shards) {
    const shardSession = await transactions.enter(shard, guards, true);
    const own = await reply
      .run(
        shardSession,
        reply.request(false, shard === shardSessions.home ? first : instead),
        hearOf(end === undefined),
      )
      .catch(async (error: unknown) => {
        const later = used.filter((each) => shards.indexOf(each) > shards.indexOf(shard));
        throw (await inUseOn(reply, later, guards, error)) ?? error;
      });
    end ??= own;
  }
  if (defines) {
    names.changed(transaction, "defines");
  } else if (kindOf(statement.node) === "TruncateStmt") {
    transaction.marks.add("truncates");
  }
  return end;
}

/**
 * PostgreSQL first checks that the transaction has no open cursor on a table, and no pending trigger. Only the shard that
 * has one knows of it. So if a definition has another fault, the shards that have worked and come later are asked, too.
 */
async function inUseOn(
  reply: Reply,
  shards: readonly ShardName[],
  guards: Guards,
  found: unknown,
): Promise<Failure | undefined> {
  const { transactions } = reply.context;
  const transaction = transactions.current;
  if (transaction === undefined || !(found instanceof Failure && /^(2[23B]|42)/.test(found.code))) {
    return undefined;
  }
  for (const shard of shards) {
    // A wait would only delay the error. The rollback that follows takes all of this back.
    const error = await transactions
      .join(transaction, shard, { ...guards, lock_timeout: "1ms" })
      .then((shardSession) => reply.run(shardSession, reply.request(false), unheard))
      .catch((each: unknown) => each);
    if (error instanceof Failure && error.code === "55006") {
      return error;
    }
  }
  return undefined;
}

/** What refuses transactions. Inside one, PostgreSQL says whether it does. */
export async function runSteps(reply: Reply, routed: Routed): Promise<End> {
  const { transactions } = reply.context;
  if (transactions.current !== undefined) {
    return runEverywhere(reply, routed);
  }
  const instead = await existingIndex(reply);
  const hearOf = hearInTurn(reply);
  const done: ShardName[] = [];
  let end: End;
  let finishSql: string | undefined;
  const step = async (shard: ShardName, run: (shardSession: ShardSession) => Promise<unknown>) => {
    try {
      await run(await transactions.outside(shard, { ...routed.guards, ...everywhere }));
    } catch (error) {
      const kind = finishSql === undefined ? kindOf(reply.work.statement.node) : "unfinished";
      throw error instanceof Failure ? halfDone(error, kind, done, shard) : error;
    } finally {
      finishSql ??= takeFinishSql(reply.context);
    }
    done.push(shard);
  };
  for (const shard of inOrder(routed.scope.map)) {
    await step(shard, async (shardSession) => {
      end = await reply.run(shardSession, reply.request(false, instead), hearOf(end === undefined));
    });
  }
  await (finishSql && step(routed.scope.map.home, (home) => home.ask(finishSql as string)));
  return end;
}

/** By the kind of statement: how it goes on where it has stopped. The shards' catalogs know what is done. */
const waysOn: Readonly<Record<string, string>> = {
  IndexStmt:
    "Repeat it with IF NOT EXISTS and the index's name: that builds what is missing or invalid on any shard.",
  unfinished: "Drop the invalid index with DROP INDEX CONCURRENTLY IF EXISTS. Then create it again.",
  DropStmt: "Repeat it with IF EXISTS: that drops it on the other shards.",
};

function halfDone(error: Failure, kind: string, done: readonly ShardName[], shard: ShardName): Failure {
  const wayOn = waysOn[kind];
  if (done.length === 0) {
    const wasDoneAtHome = wayOn !== undefined && error.code === (kind === "DropStmt" ? "42704" : "42P07");
    return wasDoneAtHome ? error.with({ H: `Did an earlier attempt stop half way? ${wayOn}` }) : error;
  }
  return error.with({
    C: error.code === "QR010" ? "55000" : error.code,
    W: `on shard ${shard}, after it was done on ${done.join(", ")}`,
    H: wayOn ?? (error.code === "23505" ? "Remove the duplicate, and run it again." : "Run it again."),
  });
}
