// needs: postgres
/** The short form of `npx node tests/rest/judge.ts`: Supabase's client through a real gateway. */
import { readFileSync } from "node:fs";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { PostgrestClient } from "@supabase/postgrest-js";
import t from "tap";
import { serve } from "./rest/serve.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql(readFileSync(new URL("../lib/rest/testdata/shop.sql", import.meta.url), "utf8"));
await postgres.sql(
  "create role anon; create role trusted login noinherit in role anon; grant all on all tables in schema public to anon",
);
const gateway = await serve(postgres, "postgres", { anonRole: "anon" });
t.teardown(() => gateway.stop());
const client = new PostgrestClient(`http://127.0.0.1:${gateway.port}`);

t.test("it reads, embeds and counts", async (test) => {
  const ada = await client
    .from("customers")
    .select("name, products(title)")
    .contains("tags", ["a"])
    .order("price", { referencedTable: "products" })
    .single();
  test.same(ada.data, { name: "Ada", products: [{ title: "tea" }, { title: "pot" }] });
  test.has(await client.from("products").select("id", { count: "exact" }).order("id").range(1, 1), {
    status: 206,
    count: 2,
    data: [{ id: 2 }],
  });
  test.equal(
    (await client.from("products").select("id,title").in("title", ["tea", "a,b"]).csv()).data,
    "id,title\n1,tea",
  );
});

t.test("it writes", async (test) => {
  const added = await client
    .from("products")
    .upsert([{ id: 2, title: "jug" }, { id: 3 }], { defaultToNull: false })
    .select("title");
  test.same(added.data, [{ title: "jug" }, { title: "untitled" }]);
  test.equal((await client.from("products").update({ price: 1 }, { count: "exact" }).gt("id", 1)).count, 2);
  test.equal((await client.from("products").delete().eq("id", 3)).status, 204);
  test.equal(await postgres.sql("select sum(price) from products"), "3.50");
});

t.test("a refused write changes nothing", async (test) => {
  test.has(await client.from("products").insert({ id: 1 }), { status: 409, error: { code: "23505" } });
  test.equal((await client.from("orders").delete().select().single()).error?.code, "PGRST116");
  test.equal(await postgres.sql("select count(*) from orders"), "2");
});

t.test("it calls functions", async (test) => {
  test.equal((await client.rpc("total", { n: [1, 2, 3] })).data, 6);
  test.equal((await client.rpc("add", { a: 1 }, { get: true })).data, 2);
});
