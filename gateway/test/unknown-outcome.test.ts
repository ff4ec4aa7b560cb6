// needs: postgres
/** A read with a hidden write is committed, and its server is lost: no error says that nothing was done. */
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { extended, scene, told, unsynced } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql(`create table logbook (what text);
create function log(text) returns int language sql as 'insert into logbook values ($1) returning 1'`);
const cut = (chunk: Buffer) => chunk.includes("logged");
const hidden = "select log('x'), 'logged'";

t.test("too long to be repeated", async (t) => {
  const client = await (await scene(t, postgres, {}, { cut })).login();
  t.equal(told(await client.query(hidden + " ".repeat(17_000))), "E08007 Z");
  t.equal(await postgres.sql("select count(*) from logbook"), "1");
});

t.test("behind a ROLLBACK", async (t) => {
  const client = await (await scene(t, postgres, {}, { cut })).login();
  await client.query("begin");
  client.send(unsynced("rollback"), extended(hidden));
  t.match(told(await client.until(1)), "E08007 Z");
});

t.test("a second server is lost", async (t) => {
  const client = await (await scene(t, postgres, {}, { cut })).login();
  const error = (await client.query("select 'logged'")).find(({ type }) => type === "E");
  t.match(error?.body.toString(), /57P02.*may have been committed/);
});

t.test("no server comes for the repeat", async (t) => {
  const cutForGood = (chunk: Buffer): boolean => {
    if (cut(chunk)) {
      proxy.close();
      for (const pool of gateway.worker.pools.values()) {
        pool.limit({ ...pool.limits, waitMs: 1 });
      }
    }
    return cut(chunk);
  };
  const { login, proxy, gateway } = await scene(t, postgres, {}, { cut: cutForGood });
  t.equal(told(await (await login()).query(hidden)), "E08007 Z");
});
