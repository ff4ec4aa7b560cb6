// needs: postgres
/** Locks on followers that a leader's transactions have left, which died with it. */

import { expectOk, type Server } from "@quorate/lab/servers/cluster.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

const lockOf = (table: string) =>
  `select count(*) from pg_locks where relation = to_regclass('${table}') and mode = 'AccessExclusiveLock' and granted`;

/** Nobody answers while replay holds the table's lock. */
const isHeld = (server: Server, table: string): Promise<boolean> =>
  server.sql(`select * from ${table}`, 300).then(
    () => false,
    (error: { code?: string }) => error.code === "57014",
  );

test("an open prepared transaction doesn't keep the locks of a dead leader's transactions", async (t) => {
  const cluster = await threeNodes(t, majority, ["max_prepared_transactions = 5", "autovacuum = off"]);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n1.sql("create table abandoned (a int); create table prepared (a int); create table nested (a int)");

  const older = await n1.connect();
  await older.query("begin; lock table prepared; savepoint s; lock table nested; release s");
  await older.query("prepare transaction 'older'");
  const dies = await n1.connect();
  await dies.query("begin; lock table abandoned");
  await n1.sql("insert into t values (1)"); // takes the records of the locks along
  for (const table of ["abandoned", "prepared", "nested"]) {
    await n3.untilValue(lockOf(table), "1");
  }
  t.ok(await isHeld(n3, "abandoned"), "control: a lock holds up readers of followers");

  await n1.kill9();
  for (const each of [n2, n3]) {
    expectOk(await each.ask({ cmd: "fence", term: 3 }));
  }
  await cluster.lead("n2", 3, majority, ["n3"]);
  await n3.untilValue(lockOf("abandoned"), "0");
  t.same(await n3.sql("select * from abandoned"), []);
  t.ok(await isHeld(n3, "prepared"), "the prepared transaction keeps its lock");
  t.ok(await isHeld(n3, "nested"), "and that of its subtransaction");
  await n2.sql("commit prepared 'older'");
  for (const table of ["prepared", "nested"]) {
    await n3.untilValue(lockOf(table), "0");
  }
  t.same(await n3.sql("select * from prepared, nested"), []);
});
