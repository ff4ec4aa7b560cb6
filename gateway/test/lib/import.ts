/** Two servers with the same database, and the part of the runner that gateways see. No rows are copied. */

import type { TestPostgres } from "@quorate/lab/servers/plain.ts";
import {
  holdChannel,
  importLocks,
  importSettings,
  meetingDatabase,
  type OldServer,
} from "@quorate/proto/tables/import-route.ts";
import pg from "pg";

type Side = "old" | "new";

export type TestImport = {
  readonly database: string;
  sql(side: Side, text: string): Promise<string>;
  /** The id of a type there. */
  typeId(side: Side, name: string): Promise<number>;
  /** Changes gates and setting, and waits for nobody. */
  serve(side: Side): Promise<void>;
  /** `quiet`: no gateway has a transaction. */
  hold(): Promise<{ readonly quiet: Promise<unknown>; end(): Promise<void> }>;
  switchTo(side: Side): Promise<void>;
};

const schema = (side: Side): string => `
  create type mood as enum ('sad', 'glad');
  create table notes (id int, mood mood);
  create table side as select '${side}' as name, ${side === "old"} as is_open;
  create function gate() returns trigger language plpgsql as $$ begin
    if not (select is_open from side) then raise 'this side is closed' using errcode = 'QR020'; end if;
    return null;
  end $$;
  create trigger gate before insert on notes execute function gate();
  grant all on notes, side to public`;

let count = 0;

export async function makeImport(
  servers: Record<Side, TestPostgres>,
  address: Partial<OldServer> = {},
): Promise<TestImport> {
  const names = { old: `before${++count}`, new: `shop${count}` };
  const sql = (side: Side, text: string) => servers[side].sql(text, names[side]);
  const typeId = async (side: Side, name: string) =>
    Number(await sql(side, `select '${name}'::regtype::oid`));
  for (const side of ["old", "new"] as const) {
    await servers[side].sql(`create database ${names[side]}`);
    await sql(side, `${side === "new" ? "create table spacer (); " : ""}${schema(side)}`);
  }
  const oldServer: OldServer = {
    host: "127.0.0.1",
    port: servers.old.port,
    database: names.old,
    types: [[await typeId("old", "mood"), await typeId("new", "mood")]],
    ...address,
  };
  const set = (name: string, value: string) => `alter database ${names.new} set ${name} = '${value}';`;
  const identifier = await sql("new", "select system_identifier from pg_control_system()");
  await sql(
    "new",
    set(importSettings.cluster, identifier) +
      set(importSettings.oldServer, JSON.stringify(oldServer)) +
      set(importSettings.serves, "old"),
  );
  const serve = async (side: Side): Promise<void> => {
    await sql("old", `update side set is_open = ${side === "old"}`);
    await sql("new", `update side set is_open = ${side === "new"}; ${set(importSettings.serves, side)}`);
  };
  const hold: TestImport["hold"] = async () => {
    const locks = importLocks(`'${names.new}'`);
    const { port } = servers.new;
    const runner = new pg.Client({ host: "127.0.0.1", port, user: "postgres", database: meetingDatabase });
    await runner.connect();
    await runner.query(`select quorate.workflow_lock(${locks.hold}); notify ${holdChannel}`);
    await runner.query("set client_connection_check_interval = 20");
    const quiet = runner.query(`select quorate.workflow_lock(${locks.use})`);
    quiet.catch(() => undefined);
    return { quiet, end: () => runner.end() };
  };
  return {
    database: names.new,
    sql,
    typeId,
    serve,
    hold,
    async switchTo(side) {
      const held = await hold();
      await held.quiet;
      await serve(side);
      await held.end();
    },
  };
}
