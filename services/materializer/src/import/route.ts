/** What tells gateways to send the database's clients to the side that serves (gateway/README.md#imports). */

import { tlsChecks } from "@quorate/common/postgres/source-login.ts";
import {
  clockSecondsSql,
  importSettingSql,
  importSettings,
  type OldServer,
} from "@quorate/proto/tables/import-route.ts";
import type { Side } from "@quorate/sharding/workflow.ts";
import pg from "pg";
import type { Turn } from "../mover.ts";
import { column } from "./catalog.ts";
import type { Import } from "./sides.ts";

const { escapeIdentifier: quoted, escapeLiteral: literal } = pg;

const setSql = ({ spec }: Import, name: string, value: string): string =>
  `alter database ${quoted(spec.database)} set ${name} = ${literal(value)}`;

/** Before the serving side is closed. It runs in our database. */
export const closingSql = `do $$ begin
  execute format('alter database %I set ${importSettings.closedAt} = %L', current_database(), ${clockSecondsSql}); end $$`;

/** After a side has opened. The database's owner may have locked its settings: then this one expires by itself. */
export const openedSql = `set local lock_timeout = 100; do $$ begin
  execute format('alter database %I reset ${importSettings.closedAt}', current_database());
  exception when lock_not_available then null; end $$`;

/** For the transaction that makes this side serve. */
export const routeSql = (it: Import, side: Side): string => setSql(it, importSettings.serves, side);

/** From then on gateways treat the database like any other. */
export const endRouteSql = ({ spec }: Import): string =>
  Object.values(importSettings)
    .map((name) => `alter database ${quoted(spec.database)} reset ${name}`)
    .join("; ");

/** `session` is on our side, in any database. */
export async function hasRoute({ spec }: Import, session: pg.Client): Promise<boolean> {
  const sql = `select where ${importSettingSql("serves", literal(spec.database))} is not null`;
  return (await column(session, sql)).length > 0;
}

async function typeIds(session: pg.Client): Promise<Map<string, number>> {
  const { rows } = await session.query<{ name: string; oid: number }>(
    "select format_type(oid, null) as name, oid from pg_type where oid >= 16384",
  );
  return new Map(rows.map(({ name, oid }) => [name, oid]));
}

/** Both sides have their types. A gateway looks only when it connects, so earlier connections must end. */
export async function beginRoute(it: Import, here: pg.Client, there: pg.Client, turn: Turn): Promise<void> {
  const { host, port, database, rootCert: ca } = it.spec.source;
  const ours = await typeIds(here);
  const types = [...(await typeIds(there))].flatMap(([name, id]): OldServer["types"] => {
    const our = ours.get(name);
    return our === undefined ? [] : [[id, our]];
  });
  const tls = (await it.old.server.address()).ssl ? { checks: tlsChecks(it.spec), ca } : undefined;
  const oldServer = JSON.stringify({
    host,
    port,
    database,
    tls,
    types,
    sidecars: it.spec.upgradeOf,
    shards:
      it.spec.shards && Object.fromEntries(it.spec.shards.slice(1).map(({ name, nodes }) => [name, nodes])),
  } satisfies OldServer);
  const [identifier] = await column(here, "select system_identifier::text from pg_control_system()");
  const sets = [
    setSql(it, importSettings.oldServer, oldServer),
    setSql(it, importSettings.cluster, String(identifier)),
  ];
  await it.new.gate.inTurn(here, turn, [...sets, routeSql(it, "old")].join("; "));
  await here.query(
    `select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database()
       and backend_type = 'client backend' and application_name <> current_setting('application_name')`,
  );
}
