import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";

t.test("a pool that always has waiters doesn't keep every connection from another one", async (t) => {
  const postgres = await startPostgres();
  t.teardown(() => postgres.stop());
  const pool = { size: 10, total: 3, waitMs: 15_000 };
  const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { pool });
  t.teardown(() => gateway.close());
  const busy = await Promise.all(Array.from({ length: 20 }, () => gateway.client()));
  let [answers, isOver] = [0, false];
  const load = busy.map(async (client) => {
    for (; !isOver; answers++) {
      await client.query("select pg_sleep(0.05)");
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
});
