// needs: postgres
/** New statements and startup parameters in a sharded database, on the general and on the fast path. */
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { startShards } from "./lib/shards.ts";

const shards = await startShards(t);
const second = await startTestGateway(shards.addresses.server, shards.addresses);
t.teardown(() => second.close());
const [client, elsewhere] = [await shards.client(), await second.client({ user: "app", database: "app" })];
t.teardown(() => Promise.all([client.end(), elsewhere.end()]));
const keys = [1, 2, 3, 4, 5, 6];

for (const table of ["sharded", "at_home"]) {
  t.test(
    `${table}: new statements have a column's new type, which another gateway has changed`,
    async (t) => {
      await client.query(`create table ${table} (k int not null, code int)`);
      await (table === "sharded" && client.query("select quorate.shard_table('sharded', 'k')"));
      const insert = async (name?: string): Promise<string[]> => {
        const text = `insert into ${table} values ($1, $2) returning code::text`;
        const codes = [];
        for (const k of keys) {
          codes.push((await client.query({ text, values: [k, "007"], ...(name && { name }) })).rows[0].code);
        }
        return [...new Set(codes)];
      };
      t.same([await insert(), await insert(`${table} old`)], [["7"], ["7"]]);
      await elsewhere.query(`alter table ${table} alter code type text`);
      t.same([await insert(), await insert(`${table} new`)], [["007"], ["007"]]);
      await elsewhere.query(`alter table ${table} alter code type int using code::int; truncate ${table}`);
      await client.query(`insert into ${table} values ($1, $2), ($3, $2), ($4, $2)`, [1, "007", 2, 3]);
      await elsewhere.query(`alter table ${table} alter code type text; truncate ${table}`);
      await client.query(`insert into ${table} values ($1, $2), ($3, $2), ($4, $2)`, [1, "007", 2, 3]);
      t.same((await client.query(`select distinct code from ${table}`)).rows, [{ code: "007" }]);
    },
  );
}

t.test("RESET returns to the startup parameters on every shard", async (t) => {
  await client.query(`create role weak; grant weak to app; grant all on sharded to weak;
    create function after_reset(k int) returns text language plpgsql
      as $$ begin set work_mem = '9MB'; reset work_mem; reset role; return current_user || current_setting('work_mem'); end $$;
    truncate sharded; insert into sharded select generate_series(1, 6)`);
  const limited = await shards.client({ options: "-c role=weak -c work_mem=7MB" });
  t.teardown(() => limited.end());
  const shown = "current_user || current_setting('work_mem')";
  for (const k of keys) {
    const read = (value: string) => `select ${value} as shown from sharded where k = ${k}`;
    t.same((await limited.query(read("after_reset(k)"))).rows, [{ shown: "weak7MB" }]);
    await limited.query("begin; set role none; set work_mem = '9MB'");
    t.same((await limited.query(read(shown))).rows, [{ shown: "app9MB" }]);
    await limited.query("reset role; set local work_mem to default");
    t.same((await limited.query(read(shown))).rows, [{ shown: "weak7MB" }]);
    await limited.query("reset work_mem; reset all; commit");
    t.same((await limited.query(read(shown))).rows, [{ shown: "weak7MB" }]);
    t.same((await client.query(read(shown))).rows, [{ shown: "app4MB" }]);
  }
});
