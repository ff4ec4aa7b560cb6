// needs: postgres
/** Requests that are sent before the one in front of them is answered: by drivers that reset, and around lost servers. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { parameterStatus } from "@quorate/wire/build.ts";
import t from "tap";
import { SettableLeaderSource } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { startProxy } from "./lib/proxy.ts";
import { RawClient } from "./lib/raw-client.ts";
import { answerOf, extended, scene, told, unsynced, wire } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create schema tenant; create table public.t (v text); create table tenant.t (v text)");

const sleeps = () =>
  poll(
    async () =>
      (await postgres.sql("select count(*) from pg_stat_activity where wait_event = 'PgSleep'")) === "1",
    { what: "the server to sleep", timeoutMs: 20_000 },
  );
const endSleep = () =>
  postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where wait_event = 'PgSleep'");

t.test("startup parameters hold for what comes right behind a reset", async (t) => {
  const { gateway } = await scene(t, postgres);
  for (const port of [postgres.port, gateway.port]) {
    const client = await RawClient.login(port, {
      user: "postgres",
      database: "postgres",
      search_path: "tenant",
    });
    for (const reset of ["DISCARD ALL", "RESET ALL", "RESET search_path", "SET search_path TO DEFAULT"]) {
      client.send(wire.query(reset), extended("insert into t values ('x')"));
      t.equal(told(await client.until(2)).replaceAll("S ", ""), "C Z 1 2 C Z", reset);
    }
    client.send(wire.query("BEGIN"), wire.query("RESET ALL"), wire.query("show search_path"));
    t.equal(answerOf(await client.until(3)), "tenant");
    client.send(wire.query("SET TRANSACTION ISOLATION LEVEL SERIALIZABLE"));
    t.equal(told(await client.until(1)), "C Z", "and bringing them back is no query");
    client.close();
  }
  t.equal(
    await postgres.sql("select (select count(*) from tenant.t), (select count(*) from public.t)"),
    "8|0",
  );
});

t.test("statements that are prepared right behind DISCARD ALL or DEALLOCATE ALL stay", async (t) => {
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const client = await login();
  for (const [at, reset] of ["DISCARD ALL", "DEALLOCATE ALL"].entries()) {
    client.send(wire.query(reset), wire.parse("n", `select ${at}`), wire.sync());
    t.equal(told(await client.until(2)), "C Z 1 Z");
    client.send(wire.bind("", "n"), wire.execute(""), wire.sync());
    t.equal(answerOf(await client.until(1)), String(at));
  }
  const other = await login();
  other.send(wire.parse("n", "select 7"), wire.bind("", "n"), wire.execute(""), wire.sync());
  t.equal(answerOf(await other.until(1)), "7");
});

t.test("a COPY whose server is lost fails, though its Sync came before the data", async (t) => {
  const { login, proxy } = await scene(t, postgres);
  await postgres.sql("create table copied (n int)");
  for (const how of ["ended", "lost", "lost in a transaction"]) {
    const client = await login();
    if (how === "lost in a transaction") {
      await client.query("begin");
    }
    client.send(extended("copy copied from stdin"));
    await client.find("G");
    client.send(wire.copyData("1\n"));
    if (how === "ended") {
      await postgres.sql(
        "select pg_terminate_backend(pid) from pg_stat_activity where query ~ '^copy copied'",
      );
    } else {
      for (const each of proxy.passages) {
        each.lose();
      }
    }
    client.send(wire.copyData("2\n"), wire.copyDone(), wire.sync());
    t.match(told(await client.until(1)), /^E\w{5} Z$/, how);
    await client.query("rollback");
    t.equal(answerOf(await client.query("select 1")), "1", "the session continues");
  }
  t.equal(await postgres.sql("select count(*) from copied"), "0");
});

t.test("of two requests that lose their server, the one without a Sync gets an error, too", async (t) => {
  const { login } = await scene(t, postgres);
  const client = await login();
  client.send(extended("select pg_sleep(60)"), unsynced("insert into t values ('never')"));
  await sleeps();
  await endSleep();
  t.match(told(await client.until(1)), /E\w{5} Z$/);
  client.send(wire.sync());
  t.match(told(await client.until(1)), /^E\w{5} Z$/);
  t.equal(answerOf(await client.query("select 1")), "1");
});

t.test("a cancelled request is answered when its Sync comes later", async (t) => {
  const { loginWithKey, cancel } = await scene(t, postgres);
  for (let round = 0; round < 5; round++) {
    const { client, key } = await loginWithKey();
    client.send(unsynced("select pg_sleep(60)"), wire.flush());
    await sleeps();
    await cancel(key);
    await client.find("E");
    client.send(wire.sync());
    t.equal(told(await client.until(1)), "Z");
    t.equal(answerOf(await client.query("select 1")), "1", "the next request isn't hit");
    client.close();
  }
});

t.test("a repeated request answers each Close", async (t) => {
  let armed = false;
  const cut = (): boolean => {
    const now = armed;
    armed = false;
    return now;
  };
  const { login } = await scene(t, postgres, {}, { cut });
  const client = await login();
  client.send(wire.parse("a", "select 'a'"), wire.sync());
  await client.until(1);
  armed = true;
  client.send(
    wire.parse("b", "select 'b'"),
    wire.closeStatement("a"),
    wire.bind("", "b"),
    wire.execute(""),
    wire.sync(),
  );
  t.equal(told(await client.until(1)), "1 3 2 D C Z");
  t.notOk(armed, "the server was lost");
  armed = true;
  client.send(wire.bind("", "b"), wire.execute(""), wire.closePortal(""), wire.sync());
  t.equal(told(await client.until(1)), "2 D C 3 Z");
  t.notOk(armed);
});

t.test("a shared statement that was to be closed behind an error can be prepared again", async (t) => {
  const { login } = await scene(t, postgres, { pool: { size: 1 } });
  const client = await login();
  const all = Array.from({ length: 500 }, (_, at) => wire.parse(`s${at}`, `select ${at}`));
  client.send(...all, wire.sync());
  await client.until(1);
  client.send(
    unsynced("select 1/0"),
    wire.parse("more", "select 'more'"),
    wire.bind("", "more"),
    wire.sync(),
  );
  t.match(told(await client.until(1)), /E22012 Z$/);
  client.send(wire.parse("more", "select 'more'"), wire.sync());
  await client.until(1);
  for (const at of [0, 1]) {
    client.send(wire.bind("", `s${at}`), wire.execute(""), wire.sync());
    t.equal(answerOf(await client.until(1)), String(at));
  }
});

t.test("a write behind ROLLBACK isn't called rolled back when its server is lost", async (t) => {
  const { login } = await scene(t, postgres, {}, { cut: (chunk) => chunk.includes("INSERT 0 1") });
  await postgres.sql("create table behind (n int)");
  const insert = "insert into behind values (1)";
  for (const request of [[wire.query(`rollback; ${insert}`)], [unsynced("rollback"), extended(insert)]]) {
    const client = await login();
    await client.query("begin");
    client.send(...request);
    t.match(told(await client.until(1)), /E08007 Z$/);
  }
  t.equal(await postgres.sql("select count(*) from behind"), "2", "control: both were committed");
});

t.test("a BEGIN that is only prepared doesn't let a hidden write be repeated", async (t) => {
  await postgres.sql(`create table logbook (what text);
    create function log(text) returns text language sql as 'insert into logbook values ($1) returning what'`);
  let cuts = 0;
  const { login } = await scene(
    t,
    postgres,
    {},
    { cut: (chunk) => chunk.includes("logged") && cuts++ === 0 },
  );
  const client = await login();
  client.send(wire.parse("later", "begin"), extended("select log('logged')"));
  t.match(told(await client.until(1)), /E08007 Z$/);
  t.equal(await postgres.sql("select count(*) from logbook"), "1");
});

t.test("a write right behind a read on a follower goes to the leader", async (t) => {
  // This server has no extension that would report the level.
  const level = parameterStatus("quorate.read", "eventual");
  const lasting = parameterStatus("quorate.settings_changes", "replication");
  const change = (chunk: Buffer): Buffer => {
    const added = chunk.includes("server_version\0") ? level : chunk.includes("stateful") && lasting;
    return added ? Buffer.concat([chunk.subarray(0, -6), added, chunk.subarray(-6)]) : chunk;
  };
  const [leader, follower] = [
    await startProxy(postgres.port, { change }),
    await startProxy(postgres.port, { change }),
  ];
  const at = (node: string, port: number) => ({ node, term: 1, host: "127.0.0.1", port });
  const leaders = new SettableLeaderSource({
    leader: at("n1", leader.port),
    holding: false,
    followers: [{ ...at("n2", follower.port), zone: "a", appliedLsn: 0n, lagBytes: 0, seenAtMs: 0 }],
  });
  const gateway = await startTestGateway({ host: "127.0.0.1", port: leader.port }, {}, leaders);
  t.teardown(async () => {
    await gateway.close();
    leader.close();
    follower.close();
  });
  const client = await RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
  for (const request of [wire.query, extended]) {
    client.send(request("select 'first'"), request("select 'second'"), request("delete from t where false"));
    t.notMatch(told(await client.until(3)), /E/);
  }
  const got = ({ passages }: typeof leader) =>
    passages.flatMap(({ sent }) => sent.match(/first|second|delete/g) ?? []);
  t.same(got(follower), ["first", "second", "first", "second"]);
  t.same(got(leader), ["delete", "delete"]);

  await client.query("select 'stateful'");
  await client.query("delete from t where false");
  t.equal(got(leader).length, 3, "state that a read leaves on a follower doesn't keep the session there");
});
