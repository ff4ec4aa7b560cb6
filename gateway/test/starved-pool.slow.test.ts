// needs: postgres
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";
import { startTestGateway, type TestGateway } from "./lib/gateway.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());

async function start(t: Test, total: number): Promise<TestGateway> {
  const pool = { size: 10, total, waitMs: 15_000 };
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { pool });
  t.teardown(() => gateway.close());
  return gateway;
}

async function visitUnderLoad(t: Test, gateway: TestGateway): Promise<void> {
  const busy = await Promise.all(Array.from({ length: 20 }, () => gateway.client()));
  let [answers, isOver] = [0, false];
  const load = busy.map(async (client) => {
    for (; !isOver; answers++) {
      await client.query("select pg_sleep(0.02)");
    }
    await client.end();
  });
  await poll(() => answers > 30, { what: "the load", timeoutMs: 30_000 });
  const visit = async (): Promise<void> => {
    const other = await gateway.client({ database: "template1" });
    await other.query("select 1");
    await other.end();
  };
  await t.resolves(visit());
  isOver = true;
  await t.resolves(Promise.all(load), "the busy clients get no error");
}

t.test("a pool that always has waiters doesn't keep every connection from another one", async (t) => {
  await visitUnderLoad(t, await start(t, 3));
});

t.test("nor if it has only one connection", async (t) => {
  await visitUnderLoad(t, await start(t, 1));
});

t.test("nor if a larger pool never returns a connection", async (t) => {
  const gateway = await start(t, 5);
  const admin = await gateway.client();
  await admin.query("create database held template template0");
  await admin.end();
  const holders = await Promise.all([1, 2, 3].map(() => gateway.client({ database: "held" })));
  await Promise.all(holders.map((each) => each.query("begin; select 1")));
  await visitUnderLoad(t, gateway);
  await t.resolves(Promise.all(holders.map((each) => each.query("commit").then(() => each.end()))));
});
