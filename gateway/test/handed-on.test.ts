// needs: postgres
/** What one client leaves on a connection, or in the pool, must not reach the next one. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t from "tap";
import { answerOf, extended, type Scene, scene, told, unsynced, wire } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql(`create schema tenant; create table public.t (v text); create table tenant.t (v text);
  create table orders (id serial, who text); create database other`);

t.test("lastval and currval show one's own values, or that there are none", async (t) => {
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const ways = {
    simple: (sql: string) => wire.query(sql),
    extended,
  };
  for (const [way, request] of Object.entries(ways)) {
    const [one, other] = [await login(), await login()];
    const ask = async (client: typeof one, sql: string) => {
      client.send(request(sql));
      return answerOf(await client.until(1));
    };
    const draw = "insert into orders (who) values ('x') returning id";
    await ask(one, draw);
    await ask(other, draw);
    t.equal(await ask(one, "select lastval()"), "E55000", `${way}: another one's`);
    t.equal(await ask(one, draw), await ask(one, "select currval('orders_id_seq')"), "its own");
    one.close();
    const third = await login();
    await third.query("begin");
    t.equal(await ask(third, draw), await ask(third, "select lastval()"), `${way}: in a transaction`);
    await third.query("commit");
    third.close();
    const fourth = await login();
    await fourth.query("begin; select 1");
    t.equal(
      await ask(fourth, "select lastval()"),
      "E55000",
      `${way}: in a transaction that has drawn nothing`,
    );
    fourth.close();
    other.close();
  }
});

/** Two clients have both connections; one of these, with settings, is handed to a third client, and stalls. */
async function stalledHandover({ login, loginWithKey, proxy }: Scene) {
  const [one, other] = [await login(), await login()];
  const third = await loginWithKey();
  await one.query("begin; set work_mem = '1MB'");
  await other.query("begin");
  await one.query("commit");
  const passage = proxy.passages.find(({ sent }) => sent.includes("work_mem"));
  passage?.stall();
  third.client.send(wire.query("select 'third'"));
  await poll(() => passage?.holds, { what: "the handover", timeoutMs: 10_000 });
  await other.query("commit");
  return { ...third, other, passage };
}

t.test("a client that no longer wants a connection doesn't lend it its next settings", async (t) => {
  const here = await scene(t, postgres, { pool: { size: 2 } });
  const { client, key, other, passage } = await stalledHandover(here);
  await here.cancel(key);
  t.match(told(await client.until(1)), /E57014 Z/);
  await client.query("set search_path = tenant");
  passage?.flow();
  const pool = here.gateway.worker.pools.get("postgres\0postgres");
  await poll(() => pool?.idle.length === 2, { what: "both connections to be idle", timeoutMs: 10_000 });
  await client.query("begin");
  const late = await here.login({ search_path: "tenant" });
  t.equal(answerOf(await late.query("show search_path")), "tenant");
  await other.query("select 1");
});

t.test("who loses a connection in the handover gets an idle one, if no new one can be had", async (t) => {
  const here = await scene(t, postgres, { pool: { size: 2 } });
  const { client, passage } = await stalledHandover(here);
  await postgres.sql("alter database postgres allow_connections false", "other");
  t.teardown(() => postgres.sql("alter database postgres allow_connections true", "other"));
  passage?.lose();
  t.equal(answerOf(await client.until(1)), "third");
});

t.test("settings with letters of any alphabet go from one client_encoding to the other", async (t) => {
  const { login } = await scene(t, postgres, { pool: { size: 2 } });
  const latin = await login({ client_encoding: "LATIN1" });
  const utf8 = await login({ client_encoding: "UTF8" });
  const isSame = "select current_setting('app.who') = 'Jos' || chr(233)";
  const setJose = Buffer.from(wire.query("set app.who = 'Jos_'"));
  setJose[setJose.lastIndexOf("_")] = 0xe9;
  await utf8.query("set app.who = 'José'");
  for (let round = 0; round < 2; round++) {
    t.equal(answerOf(await latin.query("select 1")), "1");
    t.equal(answerOf(await utf8.query(isSame)), "t");
  }
  latin.send(setJose);
  await latin.until(1);
  for (let round = 0; round < 2; round++) {
    t.equal(answerOf(await utf8.query(isSame)), "t");
    t.equal(answerOf(await latin.query(isSame)), "t");
  }
  for (const [client, length] of [
    [utf8, "1"],
    [latin, "2"],
  ] as const) {
    client.send(wire.parse("x", "select length('é')"), wire.bind("", "x"), wire.execute(""), wire.sync());
    t.equal(answerOf(await client.until(1)), length, "the same bytes are other letters");
  }
});

t.test("temp_buffers can be set after others have had temporary tables", async (t) => {
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const useTemp = async () => {
    const client = await login();
    await client.query("create temp table tt (n int); insert into tt values (1); drop table tt");
    client.close();
  };
  await useTemp();
  const one = await login();
  one.send(extended("set temp_buffers = 2000"));
  t.match(told(await one.until(1)), /^1 2 C Z$/);
  one.close();
  await useTemp();
  const other = await login({ temp_buffers: "2000" });
  t.equal(answerOf(await other.query("show temp_buffers")), "16000kB");
});

t.test("set_config() counts also if the client fetches only its one row", async (t) => {
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const [one, other] = [await login(), await login()];
  const tenant = "select current_setting('app.tenant', true)";
  const parse = wire.parse("", "select set_config('app.tenant', 'one', false)");
  const firstRow = [parse, wire.bind("p", ""), wire.execute("p", 1)];
  one.send(...firstRow, wire.sync());
  t.equal(told(await one.until(1)), "1 2 D s Z");
  t.equal(answerOf(await other.query(tenant)), "");
  t.equal(answerOf(await one.query(tenant)), "one");
  one.send(...firstRow, unsynced("set app.tenant = 'later'"), wire.execute("p"), wire.sync());
  await one.until(1);
  await other.query(tenant);
  t.equal(answerOf(await one.query(tenant)), "later", "the portal's end sets nothing");
});

t.test("settings that the gateway can't spell stay with their client", async (t) => {
  await postgres.sql("create database latin encoding 'LATIN1' template template0");
  const { login } = await scene(t, postgres);
  const inLatin = Buffer.from(wire.query("set app.who = '_'"));
  inLatin[inLatin.lastIndexOf("_")] = 0xe9;
  for (const [parameters, set, name] of [
    [{}, wire.query(`set app."Über" = 'x'`), "app.Über"],
    [{ standard_conforming_strings: "off" }, wire.query("set app.who = '\\\\'"), "app.who"],
    [{ database: "latin" }, inLatin, "app.who"],
  ] as const) {
    const [one, other] = [await login(parameters), await login(parameters)];
    const length = `select length(coalesce(current_setting('${name}', true), ''))`;
    one.send(set);
    await one.until(1);
    t.equal(answerOf(await other.query(length)), "0");
    t.equal(answerOf(await one.query(length)), "1");
  }
});
