/** What must hold for a switch, besides equal rows. It is checked before the pause, and again behind the closed gate. */
import type { Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { materializerErrors } from "../error-codes.ts";
import type { Turn } from "../mover.ts";
import { sqlName } from "../stream/plan.ts";
import { column, copiedTables, listed, namesWhere } from "./catalog.ts";
import { type Comparing, checkAccounts, checkDefinitions } from "./compare-definitions.ts";
import { readLineage, readList } from "./facts.ts";
import { unpublishedTables } from "./publication.ts";
import { changeRecordSql, readRecord } from "./record.ts";
import type { Import, Sessions } from "./sides.ts";
import { readStamp } from "./stamps.ts";

const sides = ["old", "new"] as const;
const refusal = (text: string): Error => materializerErrors.error("sides_disagree", text);

function refuseIfAny(names: readonly string[], text: (names: string) => string): void {
  if (names.length > 0) {
    throw refusal(text(listed(names)));
  }
}

async function checkTables(it: Import, sessions: Sessions, from: Side): Promise<void> {
  const { tables } = await readRecord(it, sessions.new, "tables");
  const imported = new Set(tables.map(sqlName));
  const present = (await copiedTables(sessions[from])).map(sqlName);
  const again = from === "old" ? "cancel the import and start it again" : "do without the way back";
  refuseIfAny(
    present.filter((table) => !imported.has(table)),
    (names) => `the ${from} side has tables that no stream follows: ${names}. Drop them, or ${again}`,
  );
  refuseIfAny(
    await unpublishedTables(sessions[from], it.schema, tables),
    (names) => `the ${from} side has dropped or unpublished ${names}, so changes may be missing: ${again}`,
  );
  refuseIfAny(
    await readList(sessions[from], "largeObjects"),
    () => `the ${from} side has large objects now, which no stream follows: move them into bytea columns`,
  );
}

/** A failover may lose commits that the copy has. Only a comparison can tell, so the first switch after one is refused. */
async function checkLineage(it: Import, here: pg.Client, turn: Turn): Promise<void> {
  const now = await readLineage(it.old.server, turn.signal);
  const { lineage } = await readRecord(it, here, "lineage");
  if (now.systemid !== lineage.systemid) {
    throw refusal(`${it.old.server.name} is another server than the one that was imported`);
  }
  if (now.timeline !== lineage.timeline) {
    await it.new.gate.inTurn(here, turn, changeRecordSql(it, { lineage: now }));
    throw refusal(
      `${it.old.server.name} has had a failover (timeline ${lineage.timeline} to ${now.timeline}), and may have lost commits. ` +
        'Run "quorate workflow compare", and then try again',
    );
  }
}

async function checkServers(it: Import, sessions: Sessions, from: Side, turn: Turn): Promise<void> {
  // A leader change of our own loses no commit.
  await (it.old.server.isOurs || checkLineage(it, sessions.new, turn));
  refuseIfAny(
    await readList(sessions[from], "subscriptions"),
    (names) => `subscriptions write on the ${from} side, and would go on with it: disable ${names}`,
  );
}

/** A role that is in use and has no password here could write on neither side. */
async function checkLogins(sessions: Sessions): Promise<void> {
  const users = await column(
    sessions.old,
    `select distinct usename from pg_stat_activity
     where datname = current_database() and application_name <> current_setting('application_name')`,
  );
  const lacking =
    "select rolname from pg_authid where rolname = any ($1) and rolcanlogin and not rolsuper and rolpassword is null order by 1";
  refuseIfAny(
    await column(sessions.new, lacking, [users]),
    (names) =>
      `these roles are connected to the old server, and have no password here: ${names}. Run "quorate role password ROLE --password-file FILE", or end their sessions`,
  );
}

/** It changes nothing of the application's. */
export async function checkReadiness(
  it: Import,
  sessions: Sessions,
  comparing: Comparing,
  turn: Turn,
): Promise<void> {
  const { from } = comparing;
  await checkTables(it, sessions, from);
  await checkDefinitions(it, sessions, comparing, turn);
  await checkAccounts(it, sessions, from);
  await (from === "old" && checkLogins(sessions));
}

/** Before anything is made for a switch. */
export async function checkAgreement(
  it: Import,
  sessions: Sessions,
  comparing: Comparing,
  turn: Turn,
): Promise<void> {
  await checkServers(it, sessions, comparing.from, turn);
  await checkReadiness(it, sessions, comparing, turn);
}

/** Returns a stamp of both catalogs. While it stays `agreed`, they needn't be read again, which keeps the pause short. */
export async function checkCatalogs(
  it: Import,
  sessions: Sessions,
  from: Side,
  turn: Turn,
  agreed?: string,
): Promise<string> {
  const stamps = await Promise.all(sides.map((side) => readStamp(sessions[side], it[side].gate.view)));
  const stamp = [from, ...stamps].join(" ");
  if (stamp !== agreed) {
    await checkTables(it, sessions, from);
    await checkDefinitions(it, sessions, { from }, turn);
    for (const side of sides) {
      refuseIfAny(
        await it[side].gate.unguardedTables(sessions[side]),
        (names) =>
          `the trigger ${it.schema} of ${names} was disabled or dropped on the ${side} side: try again`,
      );
    }
  }
  return stamp;
}

/** A transaction that has disabled the gate's trigger passes the gate, and shows only by its lock until it commits. */
export async function checkBehindGate(
  it: Import,
  sessions: Sessions,
  { from, agreed }: { from: Side; agreed: string | undefined },
  turn: Turn,
): Promise<void> {
  const isBeingChanged = `relkind in ('r', 'p') and c.oid in (select relation from pg_locks
    where locktype = 'relation' and granted and mode in ('ShareRowExclusiveLock', 'AccessExclusiveLock')
      and database = (select oid from pg_database where datname = current_database()))`;
  refuseIfAny(
    await namesWhere(sessions[from], isBeingChanged),
    (names) => `a transaction is changing the definition of ${names}: try again when it has ended`,
  );
  await checkServers(it, sessions, from, turn);
  await checkCatalogs(it, sessions, from, turn, agreed);
}
