/** The end of an import. Each function returns what a person should know. */
import { codeOf, messageOf } from "@quorate/common";
import type { Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { connect, scoped, withSession } from "../server.ts";
import { sqlName } from "../stream/plan.ts";
import { dropRoles, forgetAccounts, hasAccounts, madeDatabase } from "./accounts.ts";
import { column, copiedTables, hasDatabase, hasSchema, isCopied, listed, namesWhere } from "./catalog.ts";
import { atSwitchView, type Drawn, describeDrawn, readDrawn } from "./drawn.ts";
import { whyOldIsAway } from "./force.ts";
import { readRecord } from "./record.ts";
import { endRouteSql, hasRoute } from "./route.ts";
import { catchUpSequences, readSequences, sequencesOf, setSequencesSql } from "./sequences.ts";
import type { Import, Sessions } from "./sides.ts";

/** The database is then as if it had never been part of an import. */
async function release(it: Import, side: Side, session: pg.Client, turn: Turn): Promise<void> {
  if (await hasSchema(session, it.schema)) {
    await it[side].gate.open(session, turn);
    await it[side].gate.releaseTables(session, turn);
  }
  await session.query(`drop publication if exists ${it.schema}; drop schema if exists ${it.schema} cascade`);
}

/** The old server has got our rows, so whoever opens it needs our sequences. A refusal doesn't stop the completion. */
async function returnSequences(
  it: Import,
  sessions: Sessions,
  drawn: readonly Drawn[],
  turn: Turn,
): Promise<string[]> {
  const values = await readSequences(it.new.server, sessions.new, new Set(await sequencesOf(sessions.old)));
  try {
    await it.old.gate.inTurn(sessions.old, turn, setSequencesSql(values, drawn));
    return [];
  } catch (error) {
    if (!/^(22|42)/.test(codeOf(error) ?? "")) {
      throw error;
    }
    return [
      `The sequences of ${it.old.server.name} may be behind its rows: ${messageOf(error)}. Raise them with setval() before you open it.`,
    ];
  }
}

async function leaveClosed(it: Import, sessions: Sessions, turn: Turn): Promise<string[]> {
  const { gate, server } = it.old;
  const there = sessions.old;
  const notes: string[] = [];
  if (
    (await column(there, "select from pg_class where oid = to_regclass($1)", [`${it.schema}.gate`])).length >
    0
  ) {
    await gate.close(there, turn);
    const drawn = await readDrawn(it, there);
    notes.push(...(drawn.length > 0 ? [`${describeDrawn(it, drawn)}.`] : []));
    // The exact values would look as if they had been drawn.
    await there.query(`drop view if exists ${atSwitchView(it)}`);
    notes.push(...(it.spec.oneWay ? [] : await returnSequences(it, sessions, drawn, turn)));
  }
  await there.query(
    `drop publication if exists ${it.schema}; drop table if exists ${it.schema}.ledger; ${gate.freezeSql()}`,
  );
  const unguarded = await gate.unguardedTables(there);
  return [
    ...notes,
    ...(unguarded.length > 0
      ? [`${server.name} still takes writes to ${listed(unguarded)}. They don't arrive here.`]
      : []),
    `${server.name} stays closed for writes. To open it, run there: DROP SCHEMA ${it.schema} CASCADE`,
  ];
}

/** Undefined: it is away, and `force` allows that. */
async function reachOld(
  it: Import,
  force: boolean,
  turn: Turn,
  signal: AbortSignal,
): Promise<pg.Client | undefined> {
  if (force && (await whyOldIsAway(it, turn)) !== undefined) {
    return undefined;
  }
  return connect(it.old.server, signal).catch((error: unknown) => {
    signal.throwIfAborted();
    if (!force) {
      throw materializerErrors.error(
        "old_server_away",
        `${messageOf(error)}. If it is gone for good, add --force`,
      );
    }
    return undefined;
  });
}

/** `wasClosed`: a switch has certainly closed it. */
const leftOnOld = ({ old, schema }: Import, wasClosed: boolean): string =>
  `${old.server.name} wasn't reached${wasClosed ? ". To open it" : ", and may still take writes, which don't arrive here. To remove what the import has made"}, run there: DROP PUBLICATION ${schema}; DROP SCHEMA ${schema} CASCADE`;

export function complete(it: Import, force: boolean, turn: Turn): Promise<string[]> {
  return scoped(turn.signal, async (signal) => {
    const here = await connect(it.new.server, signal);
    const wasClosed =
      (await hasSchema(here, it.schema)) &&
      (await readRecord(it, here, "serving")).serving.forced === undefined;
    await release(it, "new", here, turn);
    await here.query(endRouteSql(it));
    const there = await reachOld(it, force, turn, signal);
    const notes =
      there === undefined
        ? [leftOnOld(it, wasClosed)]
        : await leaveClosed(it, { old: there, new: here }, turn);
    await forgetAccounts(it, await connect(it.own("postgres"), signal));
    return notes;
  });
}

/** The old server may have been made anew or restored, or somebody has dropped tables there. */
const missingSql = `select name from unnest($1::text[]) name
  where name not in (select format('"%s"."%s"', replace(nspname, '"', '""'), replace(relname, '"', '""'))
    from pg_class c join pg_namespace n on n.oid = relnamespace where relkind in ('r', 'p'))`;

/** Undefined: all in it is a copy of what the old server has. */
async function whyCopyStays(
  it: Import,
  postgres: pg.Client,
  { old, new: here }: Sessions,
): Promise<string | undefined> {
  if (!(await madeDatabase(it, postgres))) {
    return "it was there before the import";
  }
  const tables = (await hasSchema(here, it.schema)) ? (await readRecord(it, here, "tables")).tables : [];
  const imported = new Set(tables.map(sqlName));
  const others = (await copiedTables(here)).map(sqlName).filter((table) => !imported.has(table));
  if (others.length > 0) {
    return `the import hasn't made ${listed(others)}`;
  }
  const missing = await column(old, missingSql, [[...imported]]);
  if (missing.length > 0) {
    return `${it.old.server.name} no longer has ${listed(missing)}`;
  }
  // Each table gets its trigger before its first row.
  const filled = await namesWhere(
    here,
    `${it.new.gate.isUnguardedSql} and ${isCopied} and pg_relation_size(c.oid) > 0`,
  );
  return filled.length > 0 ? `others may have written into ${listed(filled)}` : undefined;
}

async function removeCopy(
  it: Import,
  postgres: pg.Client,
  old: pg.Client | undefined,
  turn: Turn,
): Promise<string[]> {
  const { database } = it.spec;
  if (!(await hasDatabase(postgres, database))) {
    return [];
  }
  const ofSequences: string[] = [];
  const reason = await withSession(it.new.server, turn.signal, async (here) => {
    const why =
      old === undefined ? "it may be all that is left" : await whyCopyStays(it, postgres, { old, new: here });
    if (why !== undefined) {
      // Before anybody can draw from them.
      if (old === undefined && (await hasSchema(here, it.schema)) && !(await it.new.gate.isOpen(here))) {
        ofSequences.push(...(await catchUpSequences(here, turn)));
      }
      await release(it, "new", here, turn);
    }
    return why;
  });
  if (reason !== undefined) {
    return [
      `The database ${database} stays here with what was copied, because ${reason}. Drop it before another import.`,
      // Clients that have moved to a gateway must not begin to write into the copy.
      ...((await hasRoute(it, postgres))
        ? [`Gateways still send its clients to ${it.old.server.name}. To end that: ${endRouteSql(it)}`]
        : []),
      ...ofSequences,
    ];
  }
  await postgres.query(`drop database ${pg.escapeIdentifier(database)} with (force)`);
  return [];
}

export function cancel(it: Import, force: boolean, turn: Turn): Promise<string[]> {
  return scoped(turn.signal, async (signal) => {
    const postgres = await connect(it.own("postgres"), signal);
    const notes: string[] = [];
    // Nothing else is made before the accounts.
    if (await hasAccounts(it, postgres)) {
      const there = await reachOld(it, force, turn, signal);
      if (there === undefined) {
        notes.push(leftOnOld(it, false));
      } else {
        await release(it, "old", there, turn);
      }
      notes.push(...(await removeCopy(it, postgres, there, turn)), ...(await dropRoles(it, postgres)));
    }
    await forgetAccounts(it, postgres);
    return notes;
  });
}
