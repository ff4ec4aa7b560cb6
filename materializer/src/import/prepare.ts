/** Everything before the copy. The old server is touched last, so most failures leave nothing there. */
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { connect, scoped, withSession } from "../server.ts";
import { hasAccounts, makeAccounts } from "./accounts.ts";
import { copiedTables, hasSchema } from "./catalog.ts";
import { checkImport } from "./check.ts";
import { readDefinitions } from "./definitions.ts";
import { schemaSteps } from "./dump.ts";
import { readLineage } from "./facts.ts";
import { publish } from "./publication.ts";
import { createRecordSql, readRecord, runSteps } from "./record.ts";
import { beginRoute } from "./route.ts";
import { createSideSql, type Import } from "./sides.ts";

async function checkAndMakeAccounts(it: Import, session: pg.Client, turn: Turn): Promise<void> {
  turn.doing("checking the old server");
  const { report, facts } = await checkImport(it.wish, it.own, turn.signal);
  const blocking = report.findings.filter(({ level }) => level === "blocks");
  if (facts === undefined || blocking.length > 0) {
    throw materializerErrors.error("import_blocked", blocking.map(({ text }) => text).join(" "));
  }
  turn.doing("making the roles and the database");
  await makeAccounts(it, session, facts.old, facts.ours);
}

/** The tables, their definitions and the steps that make them are of one snapshot. */
async function readSchemaSql(it: Import, signal: AbortSignal): Promise<string> {
  const lineage = await readLineage(it.old.server, signal);
  return withSession(it.old.server, signal, async (session) => {
    await session.query("begin isolation level repeatable read, read only");
    const record = {
      serving: { side: "old", since: 0 },
      tables: await copiedTables(session),
      lineage,
      old_definitions: await readDefinitions(session),
      new_definitions: null,
    } as const;
    return createRecordSql(it, record, await schemaSteps(session, it.wish, it.binDir, signal));
  });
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
      await here.query(`${createSideSql(it, "new")}; ${await readSchemaSql(it, signal)}`);
    }
    await withSession(it.new.server, signal, (session) =>
      runSteps(it, session, { isBeforeCopy: true }, turn),
    );
    await it.new.gate.guardTables(here, turn);

    turn.doing("publishing the tables");
    const there = await connect(it.old.server, signal);
    if (!(await hasSchema(there, it.schema))) {
      await there.query(createSideSql(it, "old"));
    }
    await publish(there, it.schema, (await readRecord(it, here, "tables")).tables, turn);
    await beginRoute(it, here, there, turn);
  });
}
