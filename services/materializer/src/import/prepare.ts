/** Everything before the copy. The old server is touched last, so most failures leave nothing there. */
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import { changing, ownersOnlySql, revocationsSql } from "../grants.ts";
import type { Turn } from "../mover.ts";
import { connect, scoped, withSession } from "../server.ts";
import { hashesOf, readAccounts } from "./account-changes.ts";
import { hasAccounts, makeAccounts } from "./accounts.ts";
import { buildSql, readBuilderRights } from "./builder.ts";
import { column, copiedTables, hasSchema } from "./catalog.ts";
import { checkImport } from "./check.ts";
import { Dump } from "./dump.ts";
import { readLineage } from "./facts.ts";
import { publish } from "./publication.ts";
import { createRecordSql, readRecord, runSteps } from "./record.ts";
import { beginRoute } from "./route.ts";
import { createSideSql, type Import } from "./sides.ts";
import { chooseTypeIdsSql, keepTypeIdsSql } from "./type-ids.ts";
import { readRefreshes } from "./unstreamed.ts";

async function checkAndMakeAccounts(it: Import, session: pg.Client, turn: Turn): Promise<void> {
  turn.doing("checking the old server");
  const { report, facts } = await checkImport(it.spec, it.own, turn.signal);
  const blocking = report.findings.filter(({ level }) => level === "blocks");
  if (facts === undefined || blocking.length > 0) {
    throw materializerErrors.error("import_blocked", blocking.map(({ text }) => text).join(" "));
  }
  turn.doing("making the roles and the database");
  await makeAccounts(it, session, facts.old, facts.ours);
}

/** The tables, their definitions and the steps that make them are of one snapshot. */
async function readSchemaSql(it: Import, here: pg.Client, signal: AbortSignal): Promise<string> {
  const lineage = await readLineage(it.old.server, signal);
  return withSession(it.old.server, signal, async (session) => {
    const accounts = hashesOf(await readAccounts(it, "old", session));
    await session.query("begin isolation level repeatable read, read only");
    const [snapshot] = await column(session, "select pg_export_snapshot()");
    await using dump = await Dump.of(it, it.old.server, session, signal, { snapshot });
    const record = {
      serving: { side: "old", since: 0 },
      tables: await copiedTables(session),
      lineage,
      old_definitions: { accounts, refreshes: await readRefreshes(session) },
      new_definitions: null,
    } as const;
    const rights = await readBuilderRights(it, session, here);
    const steps = await dump.steps(session);
    const [first, beforeEach] = it.part
      ? [await keepTypeIdsSql(it, session), chooseTypeIdsSql(it)]
      : ["", ""];
    const built = steps.map((step) => ({ ...step, sql: beforeEach + buildSql(it, rights, step.sql) }));
    return first + createRecordSql(it, record, built);
  });
}

async function makeSchema({ schema }: Import, session: pg.Client, sql: string): Promise<void> {
  await session.query(`begin; ${sql}`);
  const made = "select oid::regclass::text from pg_class where relnamespace = $1::regnamespace";
  await session.query(await revocationsSql(session, changing, await column(session, made, [schema])));
  const tables = await column(session, `${made} and relkind = 'r'`, [schema]);
  await session.query(`${ownersOnlySql(schema, tables)} commit`);
}

export function prepare(it: Import, turn: Turn): Promise<void> {
  return scoped(turn.signal, async (signal) => {
    const postgres = await connect(it.own("postgres"), signal);
    if (!(await hasAccounts(it, postgres))) {
      await checkAndMakeAccounts(it, postgres, turn);
    }
    const here = await connect(it.new.server, signal);
    if (!(await hasSchema(here, it.schema))) {
      turn.doing("reading the schema");
      await makeSchema(it, here, `${createSideSql(it, "new")}; ${await readSchemaSql(it, here, signal)}`);
    }
    await withSession(it.new.server, signal, (session) =>
      runSteps(it, session, { isBeforeCopy: true }, turn),
    );
    await it.new.gate.guardTables(here, turn);

    turn.doing("publishing the tables");
    const there = await connect(it.old.server, signal);
    if (!(await hasSchema(there, it.schema))) {
      await makeSchema(it, there, createSideSql(it, "old"));
    }
    await publish(there, it.schema, (await readRecord(it, here, "tables")).tables, turn);
    if (it.part?.isHome !== false) {
      await beginRoute(it, here, there, turn);
    }
  });
}
