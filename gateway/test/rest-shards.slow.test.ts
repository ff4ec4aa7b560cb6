// needs: postgres
/** The same requests over HTTP to a sharded database and to one without shards. */
import { ask, startRest } from "@quorate/lab/servers/rest.ts";
import { test } from "tap";
import { bearer, shopApi, shopRoles, shopTables } from "./lib/rest.ts";
import { startShards } from "./lib/shards.ts";

const ids = [1, 2, 3, 4, 5, 6, 7, 8];
const shown = { prefer: "return=representation" };
const merge = { prefer: "return=representation,resolution=merge-duplicates" };
const member = await bearer({ role: "member", sub: "3" });
const one = { accept: "application/vnd.pgrst.object+json" };
const none = undefined;

const requests: [status: number, line: string, body?: unknown, headers?: Record<string, string>][] = [
  [201, "POST /countries", [{ code: "de" }, { code: "jp" }]],
  [200, "PATCH /countries?code=eq.de", { name: "Germany" }, shown],
  [200, "POST /countries", { code: "jp", name: "Japan" }, merge],
  [201, "POST /customers", ids.map((id) => ({ id, country: id % 2 ? "de" : "jp" }))],
  [
    201,
    "POST /orders?order=customer&select=*,customers(name)",
    ids.map((customer) => ({ customer, id: 1, total: customer * 10 })),
    shown,
  ],
  [201, "POST /orders", { customer: 3, id: 2, total: 5 }, { prefer: "return=headers-only" }],
  [400, "POST /orders", ids.map((customer) => ({ customer, id: 3, total: 8 - customer }))],
  [201, "POST /tags", [{ name: "a" }, { name: "b" }], { prefer: "count=exact" }],
  [201, "POST /tags", { id: 9, name: "c" }, shown],
  [200, "GET /tags?order=id"],
  [201, "POST /visits?select=n&order=n", ids.map((n) => ({ n })), shown],
  [201, "POST /visits", { n: 9 }],
  [201, "POST /notes", { body: "single" }, shown],
  [
    201,
    "POST /customers?columns=id,name&order=id",
    [{ id: 20 }, { id: 21, name: "x" }, { id: 22 }],
    { prefer: "missing=default,return=representation" },
  ],
  [200, "GET /customers?id=eq.3&select=*,orders(*),countries(name)&orders.order=id"],
  [
    206,
    "GET /customers?select=id,orders(total)&orders.order=id&order=id.desc&limit=4&offset=3",
    none,
    { prefer: "count=exact" },
  ],
  [200, "GET /countries?select=code,customers(id,orders(count))&order=code&customers.order=id"],
  [200, "GET /customers?select=id,orders!inner(id)&orders.total=gt.40&order=id"],
  [200, "GET /orders?select=id,total.sum()&order=id"],
  [200, "GET /large?customer=in.(1,5,6,7)&order=total"],
  [201, "POST /customers?order=id", ids.map((id) => ({ id: id + 4, name: "merged" })), merge],
  [200, "POST /customers", { id: 2, name: "one" }, merge],
  [200, "POST /customers", { id: 2 }, merge],
  [201, "POST /customers", ids.map((id) => ({ id: id + 6 })), { prefer: "resolution=ignore-duplicates" }],
  [200, "PUT /customers?id=eq.4", { id: 4, name: "put" }, shown],
  [200, "PATCH /customers?country=eq.de&order=id", { name: "patched" }, shown],
  [200, "PATCH /customers?id=eq.5", { id: 5, name: "whole row" }, shown],
  [406, "PATCH /customers", { name: "undone" }, { ...one, ...shown }],
  [200, "DELETE /customers?id=gt.10&order=id", none, shown],
  [200, "GET /orders?order=id", none, member],
  [204, "PATCH /orders", { total: 7 }, member],
  [403, "POST /orders", ids.map((customer) => ({ customer, id: 4, total: 1 })), member],
  ...[1, 2, 3, 4].flatMap((who): typeof requests => [
    [200, `GET /rpc/spent?who=${who}`],
    [405, `GET /rpc/buy?who=${who}`],
    [200, `GET /rpc/litter_at?who=${who}`],
    [200, "GET /rpc/setting?name=app.left"],
    [200, "POST /rpc/buy", { who }],
    [200, `GET /rpc/orders_of?who=${who}&order=id`],
  ]),
  [200, "GET /rpc/turnover"],
  [200, "GET /rpc/turnover", none, member],
  [204, "POST /rpc/litter"],
  [200, "GET /rpc/setting?name=app.left"],
  [204, "POST /rpc/litter_table"],
  [204, "POST /rpc/litter_table"],
  [500, "POST /rpc/nap", none, await bearer({ role: "hasty" })],
  [200, "GET /customers?select=*,orders(*)&order=id&orders.order=id"],
];

test("shards answer as one server does", async (t) => {
  const shards = await startShards(t);
  await Promise.all(shards.servers.map((each) => each.sql(shopRoles)));
  await shards.servers[0]?.sql("create database whole owner app");
  const [sharded = "", whole = ""] = await Promise.all(
    ["app", "whole"].map(async (database) => {
      const client = await shards.client({ database });
      await client.query(shopTables);
      if (database === "app") {
        await client.query(`select quorate.reference_table('countries'), quorate.reference_table('tags'), quorate.shard_table('visits', 'id');
          select quorate.shard_table('customers', 'id'), quorate.shard_table('orders', 'customer');
          select quorate.shard_function('spent(int)', 'who'), quorate.shard_function('buy(int)', 'who'),
            quorate.shard_function('litter_at(int)', 'who'), quorate.shard_function('orders_of(int)', 'who')`);
      }
      await client.end();
      return (await startRest(t, shards.addresses, { ...shopApi, database, sessions: 1 })).url;
    }),
  );
  for (const [status, ...request] of requests) {
    const seen = async (url: string) => {
      const { headers, ...answer } = await ask(url, ...request);
      return { ...answer, range: headers.get("content-range"), location: headers.get("location") };
    };
    t.strictSame(await seen(sharded), { ...(await seen(whole)), status }, request[0]);
  }
  const { body } = await ask(sharded, "POST /tags", { name: "d" }, shown);
  const ids = await shards.onEach("select id from tags where name = 'd'");
  t.same(
    ids.map((id) => [{ id, name: "d" }]),
    [body, body],
    "an insert into a reference table returns the serial value that all copies have",
  );
  t.same(await shards.onEach("select count(*) > 0 from orders"), [true, true]);

  for (const database of ["app", "whole"]) {
    await t.test(`the log of ${database} tells who has sent each request`, async (t) => {
      const client = await shards.client({ database });
      await client.query(`create function audited(customers) returns int stable language plpgsql as $$ begin
        raise log 'audit of ${database}: %', current_setting('request.jwt.claims')::json->>'sub'; return 1; end $$`);
      await client.end();
      const api = { ...shopApi, database, sessions: 1 };
      const { url } = await startRest(t, { ...shards.addresses, logClients: true }, api);
      const subjects = ["ann", "bob", "ann", "zoë\nLOG:"];
      // An alias that looks like a change of settings pins the session.
      const pinning = `GET /customers?select=${encodeURIComponent('"set_config(":id')}&id=eq.${ids[0]}`;
      t.has(await ask(url, pinning, none, await bearer({ role: "member", sub: "eve" })), { status: 200 });
      for (const sub of subjects) {
        for (const filter of ids.map((id) => `eq.${id}`)) {
          const headers = await bearer({ role: "member", sub });
          t.has(await ask(url, `GET /customers?select=audited&id=${filter}`, none, headers), { status: 200 });
        }
      }
      const mark = /now works for the client [\d.:]+, which serves the REST client 127\.0\.0\.1:\d+ (.*)/;
      const traced = (await Promise.all(shards.servers.map((server) => server.log()))).flatMap((log) => {
        const callers = new Map<string, string | undefined>();
        return log.split("\n").flatMap((line) => {
          const [, pid = ""] = /\[(\d+)\]/.exec(line) ?? [];
          if (line.includes("this process now works for")) {
            callers.set(pid, mark.exec(line)?.[1]);
          }
          const [, own] = new RegExp(`LOG: .*audit of ${database}: (.*)`).exec(line) ?? [];
          const { role, sub = "" } = JSON.parse(callers.get(pid) ?? "{}");
          return own === undefined ? [] : [role === "member" && sub.split("\n")[0] === own];
        });
      });
      t.same(traced, Array(subjects.length * ids.length).fill(true));
    });
  }
});
