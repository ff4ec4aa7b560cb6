// needs: postgres
/**
 * Who has seen a part of a commit sees all of it (S8), and unique values hold in every snapshot (S6). Each case stops a
 * commit or a reader at the worst moment; tests/shards/histories.slow.test.ts does that at random.
 */
import { once } from "node:events";
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { readable } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

/** The first value of the last statement, its number of rows if it has no value, or the SQLSTATE. */
const outcome = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query({ text, rowMode: "array" }).then((results) => {
    const last = [results].flat().at(-1);
    return String(last?.rows[0]?.[0] ?? last?.rowCount);
  }, codeOf);

const repeatable = "begin isolation level repeatable read";
const serializable = "begin isolation level serializable";

test("what readers see of commits on other shards", async (t) => {
  const { servers, client, raw, onEach } = await startShards(t, { shards: 3 });
  const [writer, reader, other] = [await client(), await client(), await client()];
  await writer.query(`create table t (k int, id int, n int, tags int[], pad text, primary key (k, id));
    create index on t using gin (tags); create table big (k int, id int, pad text);
    create table notes (k int, id int, foreign key (k, id) references t); create table jobs (id int);
    create table names (k int not null, name text unique); create table extras (k int not null)`);
  const sharded = ["t", "big", "notes", "names", "extras"].map(
    (name) => `quorate.shard_table('${name}', 'k')`,
  );
  await writer.query(`select ${sharded}`);
  await writer.query("insert into t select k, 0, 0 from generate_series(1, 30) k");
  const keys = (await onEach("select array_agg(k order by k) from t")) as number[][];
  const [, [away = 0, alsoAway = 0] = [], [far = 0] = []] = keys;
  await writer.query(`insert into big select ${alsoAway}, id, repeat('x', 1000) from generate_series(1, 1200) id;
    create function count_of(key int, wanted int) returns int stable language plpgsql
      as 'begin return (select count(*) from t where k = key and id = wanted); end';
    select quorate.shard_function('count_of(int, int)', 'key')`);
  const admins = await Promise.all(servers.map((each) => each.connect("", "app")));
  const [atHome, atAway, atFar] = admins as [pg.Client, pg.Client, pg.Client];
  t.afterEach(() => Promise.all([writer, reader, other].map((each) => each.query("rollback; reset all"))));

  /** Until this has ended, or a session waits for a transaction on that shard. */
  const untilWaiting = async (admin: pg.Client, pending: Promise<unknown>): Promise<void> => {
    let hasEnded = false;
    void pending.finally(() => {
      hasEnded = true;
    });
    const waits = "select from pg_stat_activity where wait_event_type = 'Lock'";
    await poll(async () => hasEnded || (await admin.query(waits)).rowCount !== 0, {
      what: "a wait",
      timeoutMs: 60_000,
      intervalMs: 2,
    });
  };

  /** Runs `meanwhile` when the decider has committed, and the other parts are still prepared until `finish`. */
  const halfCommitted = async (
    text: string,
    meanwhile: (finish: () => void) => Promise<void>,
  ): Promise<void> => {
    const { request } = ShardSession.prototype;
    const [held, goOn] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    ShardSession.prototype.request = async function (bytes, options) {
      if (bytes.includes("COMMIT PREPARED")) {
        held.resolve();
        await goOn.promise;
      }
      return request.call(this, bytes, options);
    };
    const committed = writer.query(`begin; ${text}; commit`);
    try {
      await Promise.race([held.promise, committed]);
      await meanwhile(goOn.resolve);
    } finally {
      goOn.resolve();
      Object.assign(ShardSession.prototype, { request });
      await committed;
    }
  };

  let id = 0;
  const withJob = (): string =>
    `insert into t values (${away}, ${++id}, 0, '{${id}}'); insert into big values (${away}, ${id});
    savepoint s; update t set n = ${id} where k = ${away} and id = 0; insert into jobs values (${id}); notify work`;
  const only = (scan: string): string =>
    ["seqscan", "indexscan", "bitmapscan"]
      .map((each) => `set local enable_${each} = ${each === scan};`)
      .join("");
  const mine = `k = ${away} and id = ID`;

  await t.test("a worker that has the job or its notification finds the row, however it looks", async (t) => {
    await other.query("listen work");
    for (const [text, wanted = "1"] of [
      ...["seqscan", "indexscan", "bitmapscan"].flatMap((scan) => [
        [`${only(scan)} select count(pad is null) from t where ${mine}`],
        [`${only(scan)} select n from t where k = ${away} and id = 0`, "ID"],
      ]),
      [`${only("indexscan")} select id from t where k = ${away} order by id desc limit 1`, "ID"],
      [`${only("bitmapscan")} select count(*) from t where k = ${away} and tags @> '{ID}'`],
      [`select count(*) from big where ${mine}`],
      [`set local debug_parallel_query = on; select count(*) from t where ${mine}`],
      [`select count_of(${away}, ID)`],
      [`update t set n = 1 where ${mine}`],
      [`select count(*) from (select from t where ${mine} for update skip locked) locked`],
      [`insert into notes values (${away}, ID)`],
      [`${repeatable}; select count(*) from t where ${mine}`],
      [`${serializable}; select from notes where k = ${away}; select count(*) from t where ${mine}`],
      [`${repeatable}; update t set n = n where k = ${away} and id = 0 returning n`, "ID"],
      [`begin; declare c cursor for select id from t where ${mine}; fetch c`, "ID"],
      [`set local quorate.snapshot = local; select count(*) from t where ${mine}`, "0"],
    ] as [string, string?][]) {
      const notified = once(other, "notification");
      await halfCommitted(withJob(), async (finish) => {
        await notified;
        t.equal(await outcome(reader, `delete from jobs where id = ${id}`), "1");
        const found = outcome(reader, text.replaceAll("ID", String(id)));
        await untilWaiting(atAway, found);
        finish();
        t.equal(await found, wanted.replace("ID", String(id)), text);
        await reader.query("commit");
      });
    }
    await other.query("unlisten work");
  });

  await t.test("the same between two shards away from home, and for COPY", async (t) => {
    await halfCommitted(
      `insert into extras values (${away}); insert into extras values (${far})`,
      async (finish) => {
        t.equal(await outcome(reader, `select count(*) from extras where k = ${away}`), "1");
        const copier = await raw();
        t.teardown(() => copier.close());
        const copied = copier.query("set quorate.shard = s3; copy extras to stdout");
        await untilWaiting(atFar, copied);
        finish();
        t.match(readable(await copied).join(), /COPY 1/);
      },
    );
  });

  await t.test("an index scan of a catalog doesn't wait for a prepared definition", (t) =>
    halfCommitted("create table fresh (id int)", async () => {
      const read = "set local quorate.shard = s2; select count(*) from pg_class where relname = 'fresh'";
      t.equal(await outcome(reader, `${only("indexscan")} ${read}`), "0");
    }),
  );

  await t.test("a snapshot gets the parts that were prepared before it, and nothing later", async (t) => {
    const count = `select count(*) from t where k = ${away}`;
    const before = Number(await outcome(reader, count));
    await halfCommitted(withJob(), async () => {
      await reader.query(`${repeatable}; select from notes where k = ${away}`);
      await other.query(`insert into t values (${away}, -1)`);
    });
    await halfCommitted(withJob(), async () => {
      t.equal(await outcome(reader, count), String(before + 1));
    });
    t.equal(await outcome(reader, count), String(before + 1));
    t.equal(await outcome(reader, `select n from t where k = ${away} and id = 0`), String(id - 1));
  });

  await t.test("and in a read of only some shards, whose gateway's clock is behind", async (t) => {
    const read = `select count(*) from t where k in (${away}, ${far}) and id = ID`;
    for (const [begin, ahead] of [
      ["", [atHome]],
      ["begin;", [atHome]],
      ["", [atHome, atAway]],
    ] as const) {
      // Past the gateway, which would learn the time from the answers.
      const stamp =
        BigInt((await atHome.query("select quorate.read_clock() as now")).rows[0].now) +
        BigInt(Date.now()) * 1000n;
      for (const admin of ahead) {
        await admin.query(`set quorate.stamp = 'hold ${stamp}'`);
      }
      await atAway.query(
        `begin; insert into t values (${away}, ${++id}); prepare transaction 'quorate:part'`,
      );
      const found = outcome(reader, begin + read.replace("ID", String(id)));
      await untilWaiting(atAway, found);
      await atAway.query(`commit prepared 'quorate:part:at:${stamp + 10n ** 9n}'`);
      t.equal(await found, "1", `${begin} with ${ahead.length} clocks ahead`);
      await reader.query("rollback");
    }
  });

  await t.test("a unique value that passes to a slow shard isn't shown twice", async (t) => {
    const handOver = (from: number, to: number) =>
      writer
        .query(`delete from names where k = ${from}`)
        .then(() => writer.query(`insert into names values (${to}, 'a')`));
    await writer.query(`insert into names values (${away}, 'a')`);
    await atFar.query("begin; lock extras");
    const found = outcome(
      reader,
      "select count(*) from (select distinct names.* from names left join extras using (k)) rows",
    );
    const isDone =
      "select from pg_stat_activity where usename = 'app' and state = 'idle' and query like '%left join%'";
    await poll(async () => (await atAway.query(isDone)).rowCount !== 0, {
      what: "the first shard",
      timeoutMs: 60_000,
    });
    await handOver(away, far);
    await atFar.query("commit");
    t.equal(await found, "1", "by a statement");

    const { request } = ShardSession.prototype;
    t.teardown(() => Object.assign(ShardSession.prototype, { request }));
    const opened = Promise.withResolvers<void>();
    let handedOver: Promise<unknown> | undefined;
    ShardSession.prototype.request = async function (bytes, options) {
      const opens = bytes.includes("quorate.stamp = 'open");
      handedOver ??= opens ? opened.promise.then(() => handOver(far, away)) : undefined;
      await (opens && this.shard === "s2" && handedOver);
      return request
        .call(this, bytes, options)
        .finally(() => opens && this.shard === "s3" && opened.resolve());
    };
    t.equal(
      await outcome(reader, `${repeatable} read only; select count(*) from names`),
      "1",
      "by a dump's snapshot",
    );
  });

  await t.test("DO NOTHING skips a row only for one that is older than the snapshot", async (t) => {
    const insert = (name: string) => `insert into names values (${far}, '${name}') on conflict do nothing`;
    const byKey = `select from names where k = ${far}`;
    for (const [begin, wanted] of [
      [`begin; ${byKey}`, "0"],
      [`${repeatable}; select from names`, "40001"],
      [`${repeatable}; ${byKey}`, "40001"],
      [`${serializable}; ${byKey}`, "40001"],
    ] as const) {
      for (const rest of ["", `; insert into jobs values (0)`]) {
        const name = `name ${++id}`;
        await reader.query(begin);
        await writer.query(
          `begin; savepoint s; insert into names values (${away}, '${name}') ${rest}; commit`,
        );
        t.equal(await outcome(reader, insert(name)), wanted, `${begin}${rest}`);
        await reader.query(`rollback; ${begin}`);
        t.equal(await outcome(reader, insert(name)), "0", "the next attempt skips it");
        await reader.query("rollback");
      }
    }
    await writer.query(`begin; insert into names values (${away}, 'open')`);
    await reader.query(`${serializable}; ${byKey}`);
    const waiting = outcome(reader, insert("open"));
    await writer.query("commit");
    t.equal(await waiting, "40001", "a rival that was still open");
    await reader.query(
      `rollback; ${repeatable}; select from names; insert into names values (${away}, 'own')`,
    );
    t.equal(await outcome(reader, insert("own")), "0", "its own row");
  });

  await t.test("and it knows an old row, however much its shard has committed since", async (t) => {
    await writer.query(`insert into names values (${away}, 'old')`);
    // The shard notes once a second which transactions have ended.
    for (const text of ["select pg_sleep(1)", `insert into extras values (${away})`, "select pg_sleep(1)"]) {
      await atAway.query(text);
    }
    await reader.query(`${serializable}; select from names where k = ${far}`);
    await writer.query(`insert into names values (${away}, 'new')`);
    await atAway.query(`do 'begin for i in 1..33000 loop
      begin insert into extras values (${away}); exception when division_by_zero then end; end loop; end'`);
    const insert = (name: string) => `insert into names values (${far}, '${name}') on conflict do nothing`;
    t.equal(await outcome(reader, insert("old")), "0");
    t.equal(await outcome(reader, insert("new")), "40001");
  });

  await t.test("a STABLE function that reads no other shard this time doesn't fail a write", async (t) => {
    await writer.query(`create function or_total(n int) returns int stable language plpgsql
      as 'begin if n is null then return (select count(*) from t); end if; return n; end'`);
    const insert = `insert into t values (${away}, -2, 7), (${far}, -2, 7)`;
    t.equal(await outcome(writer, `${insert} returning or_total(n)`), "7");
    t.equal(await outcome(writer, `${insert} on conflict (k, id) do update set n = or_total(t.n)`), "2");
    t.equal(await outcome(writer, `${insert} on conflict (k, id) do update set n = or_total(null)`), "QR012");
  });

  await t.test("a part that stays in doubt holds up only the statements that need its rows", async (t) => {
    await halfCommitted(withJob(), async (finish) => {
      await reader.query("set lock_timeout = '10s'");
      for (const scan of ["seqscan", "indexscan", "bitmapscan"]) {
        t.equal(await outcome(reader, `${only(scan)} update t set n = 1 where k = ${alsoAway}`), "1", scan);
        t.equal(
          await outcome(reader, `${only(scan)} select count(*) from t where k = ${away} and id = 1`),
          "1",
        );
      }
      t.equal(
        await outcome(reader, `select count(*) from big where k = ${alsoAway}`),
        "1200",
        "a large table",
      );
      await reader.query("reset lock_timeout");
      const rows = `from t where k = ${away} and id in (0, 1, ${id})`;
      t.equal(await outcome(reader, `select ${rows} for update skip locked`), "1", "SKIP LOCKED goes on");
      t.equal(await outcome(reader, `select ${rows} for update nowait`), "55P03");
      const beside = `select t.n from t join notes using (k) where k = ${away} and t.id = 0 for update of notes skip locked`;
      t.equal(
        await outcome(reader, `set local lock_timeout = 100; ${beside}`),
        "55P03",
        "but it gives no old row of a table that it doesn't lock",
      );
      const update = outcome(other, `update t set n = n where k = ${away} and id = ${id}`);
      const inDoubt = {
        code: "55P03",
        message: /this statement has waited too long .* in doubt on shard "s2"/,
      };
      await t.rejects(reader.query(`select ${rows}`), inDoubt, "a reader gives up");
      await reader.query("set statement_timeout = '25s'");
      await t.rejects(reader.query(`select ${rows}`), inDoubt, "and the next one doesn't wait as long");
      finish();
      t.equal(await update, "1", "a writer waits as for any lock");
    });
  });
});
