// needs: postgres
/** A request that is ended from outside: did it leave anything behind? (extension/src/clients/outcome.c) */
import { poll } from "@quorate/common";
import { expectOk, makeCluster } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";
import { test } from "tap";

const nothing = /Nothing of the request was committed\.$/;
const part = /Part of the request was committed\.$/;

const requests: readonly (readonly [text: string, detail: RegExp, values?: readonly unknown[]])[] = [
  ["select pg_sleep(60)", nothing],
  ["select pg_sleep($1)", nothing, [60]],
  ["insert into t select 1 from pg_sleep(60)", nothing],
  ["insert into t values (1); select pg_sleep(60)", nothing],
  ["do $$ begin insert into t values (1); perform pg_sleep(60); commit; end $$", nothing],
  ["begin; insert into t values (1); commit; select pg_sleep(60)", part],
  ["do $$ begin insert into t values (1); commit; perform pg_sleep(60); end $$", part],
  ["call half()", part],
  ["call half_of($1)", part, [1]],
];

test("a terminated session says whether part of its request was committed", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const n1 = cluster.node("n1");
  await n1.start();
  await cluster.lead("n1", 2, "1(n1)");
  const body = "begin insert into t values (1); commit; perform pg_sleep(60); end";
  await n1.sql(`create table t (a int); create procedure half() language plpgsql as '${body}'`);
  await n1.sql(`create procedure half_of(int) language plpgsql as '${body}'`);

  const terminate = async (client: pg.Client, idle: boolean) => {
    const { processID } = client as unknown as { processID: number };
    const sleeps = `select (wait_event = '${idle ? "ClientRead" : "PgSleep"}')::text from pg_stat_activity`;
    await n1.untilValue(`${sleeps} where pid = ${processID}`, "true");
    await n1.sql(`select pg_terminate_backend(${processID})`);
  };
  for (const [text, detail, values] of requests) {
    const client = await n1.connect();
    const ended = t.rejects(client.query(text, values as unknown[]), { code: "57P01", detail }, text);
    await terminate(client, false);
    await ended;
  }

  const idle = await n1.connect();
  await idle.query("insert into t values (1)");
  const told = new Promise<pg.DatabaseError>((resolve) => idle.once("error", resolve as (e: Error) => void));
  await terminate(idle, true);
  t.match(await told, { code: "57P01", detail: undefined }, "without a request there is nothing to tell");

  await t.test("so does one that is held when the server is fenced", async (t) => {
    await n1.sql("truncate t");
    const steps = await n1.connect();
    const step = "insert into t values (1); commit; perform pg_sleep(0.01);";
    const looping = steps.query(`do $$ begin loop ${step} end loop; end $$`);
    looping.catch(() => undefined);
    await n1.untilValue("select (count(*) > 2)::text from t", "true");
    const control = await n1.control();
    expectOk(await control.request({ cmd: "quiesce", on: true, timeoutMs: 60_000 }));
    const cancelled = await n1.connect("-cstatement_timeout=100");
    await t.rejects(cancelled.query("insert into t values (2)"), { code: "57014", detail: nothing });
    const held = await n1.connect();
    const insert = held.query("insert into t values (2)");
    insert.catch(() => undefined);
    const admin = await n1.connect("-cquorate.control=on");
    const waiting = "select 1 from pg_stat_activity where wait_event = 'QuorateQuiesce'";
    await poll(async () => (await admin.query(waiting)).rows.length === 2, {
      what: "both to be held",
      timeoutMs: 10_000,
    });
    expectOk(await control.request({ cmd: "fence", term: 3 }));
    await t.rejects(insert, { code: "57P01", detail: nothing });
    await t.rejects(looping, { code: "57P01", detail: part });
  });
});
