// needs: postgres
/** Calls with other roles, full pools, timeouts, deadlocks and lost shards. */
import { sleep } from "@quorate/common";
import { gatewayKey, gatewayKeyHash } from "@quorate/config/gateway-key.ts";
import { query } from "@quorate/wire/build.ts";
import type pg from "pg";
import t from "tap";
import { Clients } from "../src/cluster/clients.ts";
import { Pools } from "../src/cluster/pools.ts";
import { envelopeOf } from "../src/shards/calls/envelope.ts";
import { call } from "../src/shards/execution/pieces.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

let password = "secret";
t.capture(Pools.prototype, "gatewayKey", () => gatewayKey(password));

const shards = await startShards(t, {
  shards: 2,
  settings: [`quorate.gateway_key_hash = '${gatewayKeyHash(password)}'`],
  config: { pool: { size: 3, waitMs: 10_000 } },
});

async function connect(user = "app"): Promise<pg.Client> {
  const client = await shards.client({ user });
  client.on("error", () => {});
  t.teardown(() => client.end());
  return client;
}

/** Its first value, or its SQLSTATE. */
const outcome = (client: pg.Client, sql: string): Promise<unknown> =>
  client.query({ text: sql, rowMode: "array" }).then(
    ({ rows }) => rows[0]?.[0],
    (error: pg.DatabaseError) => error.code ?? error.message,
  );

const app = await connect();
for (const sql of [
  "create table accounts (tenant int primary key, balance int not null)",
  "select quorate.shard_table('accounts', 'tenant')",
  "insert into accounts select n, 100 from generate_series(1, 20) n",
  `create function pay(a int, b int, pause float default 0) returns text language plpgsql as $$ begin
     update accounts set balance = balance - 1 where tenant = a;
     perform pg_sleep(pause);
     update accounts set balance = balance + 1 where tenant = b;
     return 'paid';
   end $$`,
  `create function try_to_pay(a int, b int) returns text language plpgsql as $$ begin
     return pay(a, b);
   exception when others then return 'caught';
   end $$`,
  `create function touch() returns int language plpgsql as $$ declare n int; begin
     update accounts set balance = balance;
     get diagnostics n = row_count;
     return n;
   end $$`,
  "create function touch_as_owner() returns int language sql security definer as 'select touch()'",
  "create function count_as_owner() returns int language sql security definer as 'select count(*)::int from accounts'",
  "create role guest login",
  "grant select, update on accounts to guest",
  "alter table accounts enable row level security",
  "create policy few on accounts using (balance >= 0 and tenant % 5 = current_setting('app.rest')::int)",
]) {
  await app.query(sql);
}
const [atHome, away] = await shards.onEach("select min(tenant) from accounts");
const total = () => outcome(app, "select sum(balance)::int from accounts");

await t.test("a call has its function's role, settings and policies", async (t) => {
  const guest = await connect("guest");
  await guest.query("begin; set local app.rest = 1");
  t.equal(await outcome(guest, "select touch()"), 4);
  t.equal(await outcome(guest, "select touch_as_owner()"), 20);
  t.equal(await outcome(guest, "select count_as_owner()"), 20);
  t.equal(await outcome(guest, "select count(*)::int from accounts"), 4, "the role ends with the call");
  await guest.query("commit");
  t.equal(await outcome(guest, "select count_as_owner()"), 20);
  password = "wrong";
  t.equal(await outcome(guest, "select touch_as_owner()"), "42501", "without the gateway's signature");
  password = "secret";
  t.match(await outcome(guest, "select quorate.deliver()"), /^(0A000|42501)$/);
});

/** A connection to home with the gateways' key, like that of a gateway which takes the database for unsharded. */
async function directly(): Promise<RawClient> {
  const map = await outcome(app, "select quorate.map_version()");
  const client = await RawClient.login(`${shards.servers[0]?.socketDirectory}/.s.PGSQL.5432`, {
    user: "guest",
    database: "app",
    options: `-c quorate.gateway_key=${gatewayKey(password)} -c quorate.map=${map}`,
  });
  t.teardown(() => client.close());
  return client;
}

await t.test("a signed request holds only for one backend, and only once", async (t) => {
  const [one, other] = [await directly(), await directly()];
  const sender = { number: 1, caller: Buffer.from("app\0s1\0\0\0\0\0"), unfinished: [] };
  const { cancelKey } = one;
  const signed = (shard: string) =>
    envelopeOf(sender, { shard, cancelKey }, query("select"), gatewayKey(password));
  const deliver = async (client: RawClient, bytes: Buffer) => {
    client.send(call("SELECT quorate.deliver()", [{ typeOid: 17, binary: true, bytes }]), wire.sync());
    return (
      /\|C(\w+)/.exec(readable(await client.until(1)).find((each) => each.startsWith("E")) ?? "")?.[1] ?? "ok"
    );
  };
  const envelope = signed("s1");
  t.equal(await deliver(other, envelope), "42501", "another backend");
  t.equal(await deliver(one, signed("s2")), "42501", "another shard");
  t.equal(await deliver(one, envelope), "ok", "control");
  t.equal(await deliver(one, envelope), "42501", "a second time");
});

await t.test("an ordinary role can't change the setting", async (t) => {
  await t.rejects((await connect("guest")).query("set quorate.calls = off"), { code: "42501" });
});

await t.test("more callers than connections", async (t) => {
  const clients = await Promise.all(Array.from({ length: 8 }, () => connect()));
  const sql = `select pay(${away}, ${atHome}) from accounts where tenant = `;
  const all = await Promise.all(clients.map((client, at) => outcome(client, sql + (at % 2 ? atHome : away))));
  t.same(new Set(all), new Set(["paid"]));
  t.equal(await total(), 2000);
});

await t.test("a timeout ends a call that waits for a lock", async (t) => {
  const [holder, payer] = [await connect(), await connect()];
  await holder.query(`begin; update accounts set balance = balance where tenant = ${away}`);
  await payer.query("set statement_timeout = 300");
  t.equal(await outcome(payer, `select try_to_pay(${atHome}, ${away})`), "57014");
  await holder.query("rollback");
  await payer.query("reset statement_timeout");
  t.equal(await outcome(payer, `select try_to_pay(${atHome}, ${away})`), "paid");
  t.equal(await total(), 2000);
});

await t.test("a deadlock over shards has one victim", async (t) => {
  const [one, other] = [await connect(), await connect()];
  await one.query(`begin; update accounts set balance = balance where tenant = ${atHome}`);
  await other.query(`begin; update accounts set balance = balance where tenant = ${away}`);
  const end = async (client: pg.Client, from: unknown, to: unknown) =>
    outcome(client, `select pay(${from}, ${to})`).finally(() => client.query("commit"));
  const all = await Promise.all([end(one, atHome, away), end(other, away, atHome)]);
  t.same(all.sort(), ["40P01", "paid"]);
  t.equal(await total(), 2000);
});

const waitsSql = "select count(*)::text from pg_stat_activity where wait_event_type = 'Lock'";

await t.test("the cancel request for a call that was given up doesn't hit a later statement", async (t) => {
  const [holder, payer] = [await connect(), await connect()];
  const [home, other] = shards.servers;
  const { sendCancel } = Clients.prototype;
  const held = Promise.withResolvers<() => void>();
  t.capture(
    Clients.prototype,
    "sendCancel",
    function (this: Clients, ...given: Parameters<typeof sendCancel>) {
      held.resolve(() => sendCancel.apply(this, given));
    },
  );
  await holder.query(`begin; update accounts set balance = balance where tenant = ${away}`);
  const first = outcome(payer, `select try_to_pay(${atHome}, ${away})`);
  await other?.untilValue(waitsSql, "1");
  await home?.sql(
    "select pg_cancel_backend(pid) from pg_stat_activity where query like 'select try_to_pay%'",
  );
  const send = await held.promise;
  // The call now ends by itself, while its cancel request is still on the way.
  await holder.query("rollback");
  const later = outcome(payer, `select 'done' from accounts, pg_sleep(1) where tenant = ${away}`);
  await sleep(400);
  send();
  t.same([await first, await later], ["57014", "done"]);
});

await t.test("a cancel request ends a call, and no block can catch a lost shard", async (t) => {
  const [holder, payer] = [await connect(), await connect()];
  const [home, other] = shards.servers;
  const balanceSql = `select balance from accounts where tenant = ${atHome}`;
  const before = await outcome(app, balanceSql);
  await holder.query(`begin; update accounts set balance = balance where tenant = ${away}`);
  const cancelled = outcome(payer, `select try_to_pay(${atHome}, ${away})`);
  await other?.untilValue(waitsSql, "1");
  await home?.sql(
    "select pg_cancel_backend(pid) from pg_stat_activity where query like 'select try_to_pay%'",
  );
  t.equal(await cancelled, "57014");
  await other?.untilValue(waitsSql, "0");
  const lost = outcome(payer, `select try_to_pay(${atHome}, ${away})`);
  await other?.untilValue(waitsSql, "1");
  await other?.kill9();
  t.equal(await lost, "40001");
  t.equal(await outcome(await connect(), balanceSql), before);
});
