// needs: postgres
/** A follower that is restarted replays again what it has replayed since its last restartpoint. */

import type { Server } from "@quorate/lab/servers/cluster.ts";
import { quiet, untilApplied } from "@quorate/lab/servers/dropped-tail.ts";
import { untilSql } from "@quorate/lab/servers/stock.ts";
import { majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

/** The first column of the first row. */
async function valueIn(server: Server, database: string, text: string): Promise<string> {
  const client = await server.connect("", database);
  try {
    return String(Object.values((await client.query(text)).rows[0] ?? {})[0]);
  } finally {
    await client.end();
  }
}

const rows = (server: Server, database: string) => valueIn(server, database, "select count(*) from original");

test("databases that were copied as files, and whose original has changed or is gone", async (t) => {
  const cluster = await threeNodes(t, majority, [...quiet, "allow_in_place_tablespaces = on"]);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  for (const database of ["dropped", "moved", "changed"]) {
    await n1.sql(`create database ${database}`);
    await valueIn(n1, database, "create table original as select generate_series(1, 1000) as i");
  }
  await n1.sql("create tablespace far location ''");
  for (const each of [n1, n2, n3]) {
    await untilApplied(n1, each);
    await each.sql("checkpoint");
  }

  await n1.sql("create database copy1 template dropped strategy file_copy");
  await n1.sql("drop database dropped");
  await n1.sql("create database copy2 template changed strategy file_copy");
  await valueIn(n1, "changed", "insert into original select generate_series(1, 500)");
  await n1.sql("alter database moved set tablespace far");
  // The record that removes the old directory comes after the commit and isn't flushed. If it reached n3 late, it would
  // end the sessions in that database.
  await n1.sql("insert into t values (0)");
  await untilApplied(n1, n3);
  await valueIn(n3, "changed", "select count(*) from original");
  await n3.kill9();
  await n3.start();
  await cluster.follow("n3", "n1", 2);
  await untilApplied(n1, n3);
  await untilSql(n3);
  for (const database of ["copy1", "copy2", "moved"]) {
    t.equal(await rows(n3, database), "1000", database);
  }
  t.equal(await rows(n3, "changed"), "1500");
});

test("transactions from before the leader tracked commit timestamps", async (t) => {
  const cluster = await threeNodes(t, majority, quiet);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  await n1.sql("checkpoint");
  await untilApplied(n1, n3);
  await n3.sql("checkpoint");
  await n2.configure("track_commit_timestamp = on");
  await n2.stop();
  await n2.start();
  await cluster.follow("n2", "n1", 2);
  // a file of pg_commit_ts has 26,208 transactions
  for (let i = 0; i < 9; i++) {
    await n1.sql(`do $$ begin for i in 1 .. 3000 loop
      begin insert into t values (i); exception when others then null; end;
    end loop; end $$`);
  }
  for (const each of [n2, n3]) {
    await untilApplied(n1, each);
  }
  await n1.kill9();
  await cluster.lead("n2", 3, majority, ["n3"]);
  await n2.sql("insert into t values (0)");
  await untilApplied(n2, n3);
  await n3.kill9();
  await n3.start();
  await cluster.follow("n3", "n2", 3);
  await untilApplied(n2, n3);
  await untilSql(n3);
  t.equal(await n3.value("select count(*) from t"), "27001");
});
