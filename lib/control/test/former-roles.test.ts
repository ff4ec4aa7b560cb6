// needs: postgres
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import pg from "pg";
import t from "tap";
import { dropFormerSql, keepFormerSql } from "../src/access/former-roles.ts";

const server = await startPostgres();
t.teardown(() => server.stop());
await server.sql(`create role a; create role "b'%s"; create role c; create role staff`);

const retire = (role: string): string => dropFormerSql(role, "app");
const rotate = (role: string): string =>
  `${retire(role)}; ${keepFormerSql(role, "app", scramVerifier("old"))}`;
const members = (): Promise<string> =>
  server.sql(`select string_agg(pg_get_userbyid(member), ' ' order by member) from pg_auth_members
    where roleid = to_regrole('quorate_rotating_app')`);

t.test("the group has only the roles that a superuser rotates", async (t) => {
  await server.sql("create role quorate_former_c admin staff; create role quorate_rotating_app admin staff");
  await server.sql(`${rotate("a")}; ${rotate("b'%s")}`);
  t.equal(await members(), "a b'%s");
  await server.sql(retire("a"));
  t.equal(await members(), "b'%s");
  await server.sql(retire("b'%s"));
  t.equal(await server.sql("select to_regrole('quorate_rotating_app') is null"), "t");
  await server.sql("drop role quorate_former_c");
});

t.test("the end of one rotation leaves the group to another that is just beginning", async (t) => {
  await server.sql(rotate("c"));
  const client = new pg.Client({ host: server.socket, port: server.port, user: "postgres" });
  await client.connect();
  t.teardown(() => client.end());
  await client.query(`begin; ${rotate("a")}`);
  const retired = server.sql(retire("c"), "template1");
  const waits = async (): Promise<boolean> =>
    (await server.sql("select 1 from pg_locks where not granted")) !== "";
  await poll(waits, { what: "the second command to wait", timeoutMs: 30_000 });
  await client.query("commit");
  await retired;
  t.equal(await members(), "a");
});
