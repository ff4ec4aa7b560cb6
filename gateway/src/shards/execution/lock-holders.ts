/**
 * Sessions that hold something which a first attempt of their statement could spoil.
 *
 * A statement that finds out that it needs another shard is usually repeated inside a transaction block. That is impossible
 * once its code has released a session-level advisory lock (extension/src/sharding/session/session_locks.c), closed a cursor
 * WITH HOLD, removed a prepared statement, or drawn from a seeded random(). So a holder's statement that may run such code
 * gets its transaction block in advance. Most databases have no function that unlocks, and then a lock changes nothing.
 */
import type { LoadedMap } from "@quorate/sharding";
import { ownLockClass } from "@quorate/sharding/advisory-locks.ts";
import { literal } from "../../backend/settings.ts";
import { pins } from "../../facts/statement-facts.ts";
import { asFailure, failure } from "../connections/messages.ts";
import type { Parsed } from "../routing/statements.ts";
import { as, kindOf, writesInWith } from "../routing/statements.ts";
import { mayEndTransaction } from "../transactions/decisions.ts";
import type { Context } from "./context.ts";

type Holder = Pick<Context, "shardSessions" | "transactions" | "names">;

/** It must not be 40001, because a client that retries would run the statement without its lock. */
export const cannotRepeat = failure({
  code: "QR011",
  message: "the statement has changed an advisory lock, and then needs a snapshot on further shards",
  hint: "Lock and unlock in statements of their own.",
});

/** Whether any function of the database unlocks. A change of definitions gives a new map. */
const unlockingCode = new WeakMap<LoadedMap, boolean>();

/** Users' objects have oids from 16384 on. A BEGIN ATOMIC body has the oids of the five functions that unlock. */
const unlockingCodeSql = `SELECT oid FROM pg_catalog.pg_proc WHERE oid OPERATOR(pg_catalog.>=) 16384
  AND pronamespace OPERATOR(pg_catalog.<>) 'quorate'::pg_catalog.regnamespace
  AND pg_catalog.concat(prosrc, prosqlbody) OPERATOR(pg_catalog.~*) 'advisory_unlock|:funcid 28(8[45]|9[012]) ' LIMIT 1`;

/** A holder has a connection there anyway, and its pool may have no other. Undefined: its role may not read the catalog. */
const askHome = async ({ shardSessions, transactions }: Holder, sql: string) =>
  (await transactions.outside(shardSessions.home))
    .ask(sql)
    .catch((error: unknown) => (asFailure(error).code === "42501" ? undefined : Promise.reject(error)));

/** As of the end of the session's last transaction. */
const holdsSessionLock = ({ shardSessions }: Holder): boolean =>
  ((shardSessions.homeBranch?.pinning.pins ?? 0) & pins.advisoryLock) !== 0;

/** It counts only for a statement that calls a function, so that plain writes beside an open cursor stay fast. */
export const holdsStateForCode = ({ shardSessions }: Holder): boolean =>
  ((shardSessions.homeBranch?.pinning.pins ?? 0) & (pins.holdCursor | pins.prepared | pins.seed)) !== 0;

export const isHolder = (holder: Holder): boolean => holdsSessionLock(holder) || holdsStateForCode(holder);

/** For the fast path, which can't ask. */
export const codeMayUnlock = (holder: Holder): boolean =>
  holdsSessionLock(holder) && unlockingCode.get(holder.names.map) !== false;

async function hasUnlockingCode(holder: Holder): Promise<boolean> {
  const { map } = holder.names;
  const found = unlockingCode.get(map) ?? (await askHome(holder, unlockingCodeSql))?.length !== 0;
  unlockingCode.set(map, found);
  return found;
}

/** It looks at all procedures of that name, because only the server knows which of them is meant. */
async function procedureMayCommit(holder: Holder, name: string): Promise<boolean> {
  const sql = `SELECT l.lanname, p.prosrc FROM pg_catalog.pg_proc p
    JOIN pg_catalog.pg_language l ON l.oid OPERATOR(pg_catalog.=) p.prolang
    WHERE p.prokind OPERATOR(pg_catalog.=) 'p' AND p.proname OPERATOR(pg_catalog.=) ${literal(name)}`;
  const procedures = await askHome(holder, sql);
  return (
    procedures === undefined ||
    procedures.some(([language, text]) =>
      language === "plpgsql" ? mayEndTransaction({ text: text ?? "", mayCommit: true }) : language !== "sql",
    )
  );
}

/** Whether the statement may run code that spoils what the session holds, and would do the same inside a transaction block. */
export async function needsBlockInAdvance(
  holder: Holder,
  { node, text }: Parsed,
  runsCode: boolean,
): Promise<boolean> {
  const mayUnlock = async (): Promise<boolean> =>
    holdsSessionLock(holder) && ((await hasUnlockingCode(holder)) || /advisory_unlock/i.test(text));
  if (!((runsCode && holdsStateForCode(holder)) || (await mayUnlock()))) {
    return false;
  }
  switch (kindOf(node)) {
    case "InsertStmt":
    case "UpdateStmt":
    case "DeleteStmt":
    case "MergeStmt":
      return true;
    case "SelectStmt":
    case "ExplainStmt":
    case "CopyStmt":
      return runsCode || writesInWith(node);
    case "DoStmt":
      return !mayEndTransaction({ text, mayCommit: true });
    case "CallStmt": {
      const name = as(as(node, "CallStmt")?.funccall?.funcname?.at(-1), "String")?.sval;
      return !(await procedureMayCommit(holder, name ?? ""));
    }
    default:
      return false;
  }
}

/** Answers code on another shard that wants to unlock, but can't make a call. Home may be in the middle of a statement. */
export async function locksAtHome({
  shardSessions,
  askShard,
}: Pick<Context, "shardSessions" | "askShard">): Promise<"none" | "some"> {
  const server = shardSessions.homeBranch?.server;
  if (server === undefined) {
    return "none";
  }
  const sql = `SELECT pid FROM pg_catalog.pg_locks WHERE locktype OPERATOR(pg_catalog.=) 'advisory'
    AND classid OPERATOR(pg_catalog.<>) ${ownLockClass} AND pid OPERATOR(pg_catalog.=) ${server.processId} LIMIT 1\n/* gateway */`;
  return (await askShard(shardSessions.home, sql)).length === 0 ? "none" : "some";
}
