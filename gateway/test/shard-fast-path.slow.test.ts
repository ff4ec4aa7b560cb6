// needs: postgres
/**
 * Requests that come again take the fast path, and get the answers of one PostgreSQL.
 */

import { poll } from "@quorate/common";
import { message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import { test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { Catalog } from "../src/shards/routing/catalog.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const { parse, bind, describe, execute, sync, query } = wire;

/** A query, or messages with the number of ReadyForQuery that they bring. */
type Step = string | readonly [number, ...Buffer[]];

const schema = `
  create table t (id int primary key, n int check (n >= 0), code int, unique (id, code) deferrable initially deferred);
  create table words (word text primary key);
  create function say(key int) returns int language plpgsql as $$begin raise notice 'key %', key; return key; end$$;
  create function zone(key int, name text) returns text language sql as $$select set_config('timezone', name, false)$$;
  create function hide(really int) returns void language plpgsql
    as $$begin if really = 1 then create temp table t as select 2 as id, 77 as n; end if; end$$`;
const placing = `select quorate.shard_table('t', 'id'), quorate.shard_table('words', 'word'),
  quorate.shard_function('say(int)', 'key'), quorate.shard_function('zone(int, text)', 'key')`;

/** Key 1 is on s1, and key 2 on s2. */
const get = (id: number | string) => `select n from t where id = ${id}`;
const add = (id: number | string, amount: number | string = 1) =>
  `update t set n = n + ${amount} where id = ${id}`;
const named = (name: string, ...values: string[]) => [bind("", name, values), describe("P", ""), execute("")];
const run = (sql: string, ...values: string[]) => [parse("", sql), ...named("", ...values)];
const batch = (...statements: Buffer[][]): Step => [1, ...statements.flat(), sync()];

/** From their fourth time on, the slow path asks no shard. */
const quick: Record<string, readonly Step[]> = {
  "simple queries": [
    get(1),
    get(2),
    get(-5),
    get("'2'"),
    add(2, 3),
    "select 1",
    "select from words where word = 'it''s'",
  ],
  "unnamed statements": [
    batch(run(get("$1"), "1")),
    batch(run(get("$1"), "2")),
    batch(run(add("$2", "$1"), "1", "2")),
  ],
  "named statements": [
    batch(named("get", "2")),
    batch(named("get", "1")),
    batch([bind("", "get", ["2"]), execute("", 1)]),
  ],
  batches: [
    batch(named("get", "2"), run(add("$1"), "2"), named("", "2"), run("select 1"), named("get", "2")),
  ],
  "constants in unnamed statements": [
    batch(run(get(1))),
    batch(run(add(2, 4)), run(get(2))),
    batch(run(get(-7))),
  ],
  "a long batch": [batch(...Array.from({ length: 500 }, () => named("get", "2")))],
  pipelines: [[3, ...named("get", "1"), sync(), query(add(2)), ...named("get", "2"), sync()]],
  transactions: [
    ...["begin", add(2), get(2), "commit", "start transaction isolation level serializable", get(1), "end"],
    ...[batch(run("begin"), named("get", "2")), batch(run(add("$1"), "2")), batch(run("commit"))],
  ],
  "large results": ["select repeat('x', 50000), g from t, generate_series(1, 20) g where id = 2"],
  notices: ["select say(2)"],
};

/** The fast path begins them, and the slow path takes over. */
const mixed: Record<string, readonly Step[]> = {
  errors: [
    add(2, -1000),
    get(2),
    "begin",
    add(2),
    add(2, -1000),
    get(2),
    "commit",
    get(2),
    "select 1 / (n - n) from t where id = 2",
  ],
  "an error in the statement that BEGIN goes with": [
    ...["begin", add(2, -1000), get(2), "commit"],
    ...["begin", batch(run(add("$2", "$1"), "x", "2")), "commit", get(2)],
  ],
  "an error in a batch": [
    batch(run(add("$1"), "2"), run(add("$2", "$1"), "-1000", "2"), run(get("$1"), "2")),
    batch(named("", "1", "2")),
    batch(run(add("$2", "$1"), "x", "2")),
    batch(named("get")),
  ],
  "the unnamed statement": [batch(run(get("$1"), "2")), batch(named("", "1")), get(1), batch(named("", "1"))],
  "an unnamed statement with constants is used again": [
    ...[batch(run(get(2))), batch(named("")), batch(run(get(1)), named("")), batch([describe("S", "")])],
    ...["begin", batch(run(add(2, -1000))), batch([describe("S", "")]), "rollback"],
  ],
  "a portal in parts": [
    "begin",
    batch([parse("", "select generate_series(1, 3) from t where id = 2"), bind("", ""), execute("", 2)]),
    batch([execute("", 2)]),
    "commit",
    batch([execute("")]),
  ],
  "a second shard": [
    ...[
      "begin",
      add(2),
      add(1),
      get(2),
      "commit",
      "begin",
      get(1),
      add(2),
      "commit",
      "begin",
      add(1),
      add(2),
      "rollback",
    ],
    ...[batch(named("get", "1"), named("get", "2")), get(1), get(2)],
  ],
  savepoints: ["begin", add(2), "savepoint a", add(2, -1000), "rollback to a", add(2), "commit", get(2)],
  "settings that a function makes": ["Asia/Tokyo", "UTC"].flatMap((name) => [
    `select zone(2, '${name}')`,
    "select current_setting('timezone') from t where id = 1",
  ]),
  "settings of a transaction": [
    "begin",
    get(2),
    "set local timezone = 'Asia/Tokyo'",
    get(2),
    "commit",
    get(1),
  ],
  "a temporary table that a function makes": [
    ...[
      "select hide(0)",
      get(2),
      get(2),
      "select hide(1)",
      "begin",
      get(2),
      "commit",
      get(2),
      "drop table t",
      get(2),
    ],
  ],
};

test("the fast path", async (t) => {
  const { gateway, servers, addresses, raw, client, onEach } = await startShards(t);
  await servers[0]?.sql("create database plain owner app");
  const login = { user: "app", database: "plain" };
  const plain = await RawClient.login(`${servers[0]?.socketDirectory}/.s.PGSQL.5432`, login);
  const sharded = await raw();
  t.teardown(() => [plain, sharded].forEach((each) => void each.close()));
  await sharded.query(`${schema}; ${placing}`);
  await plain.query(schema);
  const requests = t.capture(ShardSession.prototype, "request", ShardSession.prototype.request);
  const answer = async (to: RawClient, step: Step) => {
    const [count, ...messages] = typeof step === "string" ? [1, query(step)] : step;
    to.send(...messages);
    return readable(await to.until(count));
  };
  const differences = async (steps: readonly Step[]) => {
    const found: unknown[] = [];
    for (const step of steps) {
      const [own, wanted] = [await answer(sharded, step), await answer(plain, step)];
      if (own.join() !== wanted.join()) {
        found.push({ step: String(step).slice(0, 200), own: own.slice(-8), wanted: wanted.slice(-8) });
      }
    }
    return found;
  };
  await differences(["insert into t values (1, 0), (2, 0)", batch([parse("get", get("$1"))])]);

  for (const [name, steps] of Object.entries({ ...quick, ...mixed })) {
    await t.test(name, async (t) => {
      t.same(await differences([...steps, ...steps, ...steps]), []);
      requests();
      t.same(await differences(steps), []);
      t.equal(requests().length === 0, name in quick, "whether the fast path has done all");
    });
  }

  await t.test("a request that comes in pieces", async (t) => {
    const bytes = Buffer.concat([...run(get("$1"), "2"), sync()]);
    const wanted = await answer(plain, [1, bytes]);
    for (let at = 1; at < bytes.length; at++) {
      sharded.send(bytes.subarray(0, at));
      await plain.query("");
      t.same(await answer(sharded, [1, bytes.subarray(at)]), wanted);
    }
  });

  await t.test("malformed messages get PostgreSQL's codes", async (t) => {
    const codes = async (to: RawClient, step: Step) =>
      (await answer(to, step)).map((line) => /\bC([0-9A-Z]{5})\b/.exec(line)?.[1] ?? line);
    const steps: Step[] = [
      [1, message(fe.query, `${get(2)}\0more\0`)],
      [1, message(fe.query, get(2))],
      batch([message(fe.parse, "\0select 1")]),
      batch([message(fe.parse, "\0select 1\0\0\x01")]),
      batch([message(fe.bind, "\0get")]),
      batch([message(fe.describe, "X\0")]),
      batch([message(fe.execute, "\0")]),
      batch([message(fe.close, "S")]),
    ];
    for (const step of steps) {
      t.same(await codes(sharded, step), await codes(plain, step), JSON.stringify(String(step)));
    }
    t.same(await differences([get(2)]), [], "the session goes on");
    const other = await raw();
    t.teardown(() => other.close());
    const header = Buffer.of(fe.execute, 0, 0, 0, 0);
    header.writeInt32BE(10_001, 1);
    t.match((await answer(other, [1, header])).join(), /FATAL.*08P01/, "the rest of it isn't awaited");
  });

  const warm = async (to: RawClient, ...steps: Step[]) => {
    for (const step of [...steps, ...steps, ...steps]) {
      await answer(to, step);
    }
    requests();
  };

  await t.test("a shard with a newer map", async (t) => {
    const other = await startTestGateway(addresses.server, addresses);
    t.teardown(() => other.close());
    const definer = await other.client({ user: "app", database: "app" });
    t.capture(Catalog.prototype, "poll");
    const scenes = [[add(2)], [batch(run(add("$1"), "2"), named("get", "2"))], ["begin", add(2), "commit"]];
    for (const [at, steps] of scenes.entries()) {
      await warm(sharded, ...steps);
      await warm(plain, ...steps);
      await definer.query(`create table new${at} ()`);
      t.same(await differences([...steps, get(2)]), [], "the request is made again, and counts once");
    }
    await warm(sharded, "begin", get(2), "select from words where word = 'a'", "commit");
    await definer.query("insert into words values ('a'), ('b'), ('c'), ('d'), ('e')");
    const [, word] = await onEach("select word from words");
    await answer(sharded, "begin");
    await answer(sharded, get(2));
    await definer.query("alter table words add n int");
    t.match(
      await answer(sharded, `select from words where word = '${word}'`),
      [/C40001/, "Z E"],
      "not after earlier work",
    );
    await answer(sharded, "rollback");
    await definer.end();
  });

  await t.test("a transaction on two shards, and a deadlock in it", async (t) => {
    const other = await raw();
    t.teardown(() => other.close());
    for (const to of [other, sharded, plain, plain]) {
      await warm(to, add(1), add(2));
    }
    for (const [to, id] of [
      [sharded, 1],
      [other, 2],
    ] as const) {
      for (const step of ["begin", get(3 - id), add(id)]) {
        await answer(to, step);
      }
    }
    requests();
    const answers = await Promise.all([answer(sharded, add(2)), answer(other, add(1))]);
    t.match(answers, [
      [/^C UPDATE 1/, "Z T"],
      [/C40P01/, "Z E"],
    ]);
    t.notOk(
      requests().some(({ args }) => args[0].includes("update")),
      "both were the fast path's",
    );
    await Promise.all([answer(sharded, "rollback"), answer(other, "rollback")]);
  });

  await t.test("BEGIN goes with the first statement", async (t) => {
    const passes = t.capture(ShardSession.prototype, "pass", ShardSession.prototype.pass);
    const steps = ["begin", add(2), "commit"];
    await warm(sharded, ...steps);
    await warm(plain, ...steps);
    passes();
    t.same(await differences(steps), []);
    t.equal(passes().length, 2, "requests to the shard");

    const holder = await client();
    t.teardown(() => holder.end());
    await holder.query(`begin; ${add(2)}`);
    await answer(sharded, "begin");
    const waiting = answer(sharded, add(2));
    const ends = "select count(pg_terminate_backend(pid))::int from pg_locks where not granted";
    await poll(async () => (await onEach(ends))[1] === 1, { what: "a wait for the row", timeoutMs: 20_000 });
    t.match(await waiting, [/C40001/, "Z E"], "what an administrator has ended isn't repeated");
    await Promise.all([answer(sharded, "rollback"), holder.query("rollback")]);
    t.same(await differences([get(2)]), []);
  });

  await t.test("a default that makes transactions share a snapshot holds at once", async (t) => {
    const steps = ["begin read only", get(2), get(1), "commit"];
    const isolate = async (level: string) => {
      for (const server of servers) {
        await server.sql(`alter system set default_transaction_isolation = '${level}'`);
        await server.sql("select pg_reload_conf()");
        await server.untilValue("show default_transaction_isolation", level);
      }
    };
    await warm(sharded, ...steps);
    await isolate("repeatable read");
    t.teardown(() => isolate("read committed"));
    t.same(await differences([...steps, ...steps]), []);
  });

  await t.test("a commit that fails", async (t) => {
    await warm(sharded, "begin", add(2), "commit");
    const before = await onEach("select n from t");
    await answer(sharded, "begin");
    await answer(sharded, add(2));
    await onEach(
      "select pg_terminate_backend(pid, 20000) from pg_stat_activity where state = 'idle in transaction'",
    );
    t.match(await answer(sharded, "commit"), [/^E /, "Z I"]);
    t.same(await onEach("select n from t"), before);
  });

  await t.test("a cancel request, and a client that leaves", async (t) => {
    const [holder, waiter] = [await client(), await client()];
    const untilWaits = (wanted: number) =>
      poll(async () => (await onEach("select count(*)::int from pg_locks where not granted"))[1] === wanted, {
        what: `${wanted} waits for a lock`,
        timeoutMs: 20_000,
      });
    for (const each of [holder, waiter, holder, waiter]) {
      await each.query(add(2));
    }
    await holder.query("begin");
    await holder.query(add(2));
    requests();
    const cancelled = waiter.query(add(2)).catch((error) => error.code);
    await untilWaits(1);
    const { processID, secretKey } = waiter as unknown as Record<string, number>;
    const request = Buffer.alloc(16);
    [16, 80_877_102, processID, secretKey].forEach(
      (each, at) => void request.writeInt32BE(each ?? 0, at * 4),
    );
    (await RawClient.open(gateway.port)).send(request);
    t.equal(await cancelled, "57014");
    t.equal(requests().length, 0, "it was the fast path's");
    const next = waiter.query(add(2));
    await untilWaits(1);
    await holder.end();
    t.equal((await next).rowCount, 1);
    await waiter.end();
  });

  await t.test("members that have changed rows aren't asked whether they have", async (t) => {
    const asked = async (...steps: string[]) => {
      requests();
      for (const step of ["begin", ...steps, "commit"]) {
        await answer(sharded, step);
      }
      return requests().filter(({ args }) => args[0].includes("pg_current_xact_id")).length;
    };
    t.equal(await asked(add(1), add(2)), 0);
    t.equal(await asked(add(1), `${add(2)} and false`), 1);
    t.equal(await asked(get(1), `${get(2)} for update`), 2);
  });

  await t.test("logins to a database that has long been unsharded don't ask home", async (t) => {
    const readings = t.capture(Catalog.prototype, "refresh", Catalog.prototype.refresh);
    const asks = async () => {
      (await RawClient.login(gateway.port, login)).close();
      return readings().length > 0;
    };
    t.ok(await asks(), "control: the first one does");
    await poll(async () => !(await asks()), { what: "a login without a question", timeoutMs: 60_000 });
    await poll(asks, { what: "the next question", timeoutMs: 60_000 });
  });
});
