// needs: postgres
/** What the leader's own bookkeeping of commits (pg_xact, pg_commit_ts) shows while one of them waits for the quorum. */

import { cutOff, quiet } from "@quorate/lab/servers/dropped-tail.ts";
import { majority, threeNodes, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import { test } from "tap";

const xidsPerPage = 32_768;
/** One more than fit into memory, besides the first and the last. */
const pages = 16;

test("a commit that waits on an old page of pg_xact", async (t) => {
  const settings = [...quiet, "track_commit_timestamp = on", "transaction_buffers = 16"];
  const cluster = await threeNodes(t, majority, settings);
  const n1 = cluster.node("n1");
  const old = await n1.connect();
  await old.query("begin; insert into t values (1)");
  const { rows } = await old.query("select pg_current_xact_id()::text as xid");
  const xid = rows[0].xid;
  await n1.sql("create table used (a int)");
  for (let page = 0; page <= pages; page++) {
    await n1.sql(`do $$ begin
      for i in 1 .. ${xidsPerPage} loop
        begin insert into used values (i); exception when others then null; end;
      end loop;
    end $$; truncate used`);
  }
  const cut = cutOff(cluster);
  const commit = old.query("commit");
  await untilWaiting(n1, 1);

  for (let page = 1; page <= pages; page++) {
    t.same(await n1.sql(`select pg_xact_status('${page * xidsPerPage}')`), [["committed"]], `page ${page}`);
  }
  t.same(await n1.sql(`select pg_xact_status('${xid}')`), [["in progress"]]);
  t.same(await n1.sql(`select pg_xact_commit_timestamp('${xid}')`), [[null]], "no timestamp yet");
  const last = n1.sql("select xid from pg_last_committed_xact()");
  cut.heal();
  await commit;
  t.same(await last, [[xid]]);
  t.same(await n1.sql(`select pg_xact_commit_timestamp('${xid}') is not null`), [["t"]]);
});
