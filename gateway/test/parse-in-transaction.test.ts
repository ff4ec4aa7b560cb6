// needs: postgres
/** A text that is parsed twice in one transaction means what the settings say at each time. */
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";

t.setTimeout(120_000);
const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql(`
  create schema a; create table a.thing as select 1 as x;
  create schema b; create table b.thing as select 'b'::text as x`);

const thing = { text: "select x from thing", wanted: [1, "b"] };
const cases = [
  { ...thing, steps: ["set search_path = a", "set search_path = b"] },
  { ...thing, steps: ["set search_path = a", "select set_config('search_path', 'b', true)"] },
  { ...thing, steps: ["set search_path = b; savepoint s; set search_path = a", "rollback to s"] },
  {
    text: "select extract(epoch from timestamptz '1970-01-01')::int as x",
    wanted: [0, 3600],
    steps: ["set local timezone = 'UTC'", "set local timezone = 'Etc/GMT+1'"],
  },
];

for (const how of ["directly", "through the gateway"]) {
  for (const { text, wanted, steps } of cases) {
    t.test(`${how}: after ${steps[1]}`, async (t) => {
      // A new one: a gateway that has met a stale plan prepares anew anyway.
      const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port });
      const client = await gateway.client(how === "directly" ? { port: postgres.port } : {});
      t.teardown(async () => {
        await client.end();
        await gateway.close();
      });
      await client.query("begin");
      for (const [index, step] of steps.entries()) {
        await client.query(step);
        t.same((await client.query({ name: `s${index}`, text })).rows, [{ x: wanted[index] }]);
      }
    });
  }
}
