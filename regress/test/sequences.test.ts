// needs: postgres
/** No number of a sequence that a client has got is given out again by the next leader. */
import { poll } from "@quorate/common";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { untilApplied } from "@quorate/lab/servers/dropped-tail.ts";
import { fenceFrozen, freezeReceiver, majority, threeNodes } from "@quorate/lab/servers/three-nodes.ts";
import type pg from "pg";
import { test } from "tap";

const number = async (client: pg.Client, text: string): Promise<number> => {
  const results = [(await client.query(text)) as unknown].flat() as pg.QueryResult<{ n: string }>[];
  return Number(results.find(({ rows }) => rows.length > 0)?.rows[0]?.n);
};

test("numbers that one record reserves wait for it, whoever takes them and however", async (t) => {
  const cluster = await threeNodes(t);
  const [n1, n2, n3] = ["n1", "n2", "n3"].map((id) => cluster.node(id)) as [Server, Server, Server];
  // Otherwise the checkpoint that follows a promotion could wait for the quorum, too.
  await n1.sql("checkpoint");
  await n1.sql("create sequence s");
  await n1.sql("create sequence cached cache 5");
  // one record reserves 32 numbers beyond the one that is taken
  await n1.sql("select nextval('s') from generate_series(1, 33)");

  const waits = await waitsOf(n1);
  t.equal(await n1.value("select nextval('cached')"), "1");
  const client = await n1.connect();
  t.equal(await number(client, "select nextval('cached') as n"), 6);
  t.equal((await waitsOf(n1)) - waits, 1, "a number whose record is committed costs no wait");

  const rolledBack = await n1.connect();
  await untilApplied(n1, n2);
  const thaw = [n2, n3].map(freezeReceiver);
  const asked: Promise<number>[] = [];
  const ask = (who: pg.Client, text: string) => {
    const answer = number(who, text);
    answer.catch(() => undefined);
    asked.push(answer);
  };
  ask(await n1.connect(), "select nextval('s') as n"); // writes the record
  await n1.untilStatus("the first waits", ({ waiting }) => waiting === 1);
  ask(await n1.connect(), "select nextval('s') as n");
  ask(await n1.connect(), "begin; select nextval('s') as n; commit");
  ask(await n1.connect(), "select nextval('s') as n, pg_current_xact_id()");
  await rolledBack.query("begin");
  await rolledBack.query("select nextval('s')");
  await rolledBack.query("rollback");
  ask(rolledBack, "select currval('s') as n");
  const answered: number[] = [];
  for (const each of asked) {
    each.then((n) => answered.push(n)).catch(() => undefined);
  }
  await poll(async () => (await n1.status()).waiting + answered.length === asked.length, {
    what: "each to be answered or to wait",
    timeoutMs: 20_000,
  });

  await n1.kill9();
  await fenceFrozen([n2, n3], thaw, 3);
  await cluster.lead("n2", 3, majority, ["n3"]);
  const again = (await n2.sql("select nextval('s') from generate_series(1, 20)")).map(([n]) => Number(n));
  t.ok(again.includes(35), "the record was lost, and its numbers are given out again");
  t.same(
    answered.filter((n) => again.includes(n)),
    [],
    "nobody else has got one of them",
  );
});

async function waitsOf(server: Server): Promise<number> {
  return Number(await server.value("select waits - page_waits from quorate.status()"));
}
