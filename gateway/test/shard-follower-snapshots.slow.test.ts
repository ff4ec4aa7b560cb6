// needs: postgres
/** Followers of several shards answer one read, and show each distributed transaction completely or not at all (S4). */
import { codeOf, poll, sleep } from "@quorate/common";
import { makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import type pg from "pg";
import t from "tap";
import type { SettableLeaderSource } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, wire } from "./lib/raw-client.ts";
import { answerOf } from "./lib/scene.ts";

const patiently = { timeoutMs: 60_000, intervalMs: 20 };
const { servers, addresses } = await startRawShards(t, 2, ["autovacuum = off"]);

/** All test servers are copies of one data directory, so a new one can follow any of them. */
async function followerOf(leader: Server): Promise<Server> {
  const settings = ["fsync = off", "max_prepared_transactions = 50", "hot_standby_feedback = on"];
  const cluster = await makeCluster({ nodes: 2, settings });
  t.teardown(() => cluster.dispose());
  const follower = cluster.node("n2");
  await follower.start();
  await follower.ask({ cmd: "fence", term: 2 });
  await follower.ask({ cmd: "follow", term: 2, leader: "n1", conninfo: leader.conninfoFor("n2") });
  return follower;
}

const followers = await Promise.all(servers.map(followerOf));
const [home, lagging] = [servers[0] as Server, followers[0] as Server];

async function gatewayWith(waitMs: number, followed = [0, 1]) {
  const listen = { host: "127.0.0.1", port: 0, readPort: 0 };
  const gateway = await startTestGateway(addresses.server, {
    ...addresses,
    listen,
    reads: { waitMs, portLevel: "eventual" },
  });
  t.teardown(() => gateway.close());
  const { worker } = gateway;
  for (const [at, { shared }] of [worker, ...(worker.shards?.others ?? [])].entries()) {
    const source = shared.options.leaders as SettableLeaderSource;
    const place = { node: "n2", term: 0, host: followers[at]?.socketDirectory ?? "", port: 5432 };
    source.set({
      ...source.view,
      followers: followed.includes(at)
        ? [{ ...place, zone: "", appliedLsn: 0n, lagBytes: 0, seenAtMs: Date.now() }]
        : [],
    });
  }
  return (level: string, snapshot = "shared") =>
    gateway.client({
      user: "app",
      database: "app",
      port: level === "port" ? gateway.readPort : gateway.port,
      options: `-cquorate.snapshot=${snapshot} ${level === "port" ? "" : `-cquorate.read=${level}`}`,
    });
}

const client = await gatewayWith(60_000);
const writer = await client("leader");
// The key 1 is at home, and 4 isn't.
await writer.query(
  "create table accounts (k int, id int, balance int); select quorate.shard_table('accounts', 'k')",
);
await writer.query(
  "insert into accounts select k, id, 0 from unnest('{1,4}'::int[]) k, generate_series(0, 2) id",
);
await writer.query(
  "create function total() returns bigint stable language plpgsql as 'begin return (select sum(balance) from accounts); end'",
);
await writer.query("create view with_total as select k, total() from accounts");

async function untilReplayed(): Promise<void> {
  for (const [at, leader] of servers.entries()) {
    const lsn = await leader.value("select current_setting('quorate.leader_lsn')");
    await followers[at]?.untilValue(`select pg_last_wal_replay_lsn() >= '${lsn}'`, "t");
  }
}
await untilReplayed();

const transfer = (by: pg.Client, id = 0) =>
  by.query(`begin; update accounts set balance = balance - 1 where k = 1 and id = ${id};
    update accounts set balance = balance + 1 where k = 4 and id = ${id}; commit`);

const sum =
  "select sum(balance)::int as sum, count(*) filter (where current_setting('in_hot_standby')::bool)::int as followed from accounts";
const whole = { sum: 0, followed: 6 };
const begin = "begin isolation level repeatable read read only";
const byKeys = [`${sum} where k = 1`, `${sum} where k = 4`];

/** Adds up the rows of these statements. */
async function read(reader: pg.Client, ...texts: string[]): Promise<typeof whole> {
  const total = { sum: 0, followed: 0 };
  for (const text of texts) {
    for (const row of [await reader.query(text)].flat().flatMap(({ rows }) => rows)) {
      total.sum += row.sum;
      total.followed += row.followed;
    }
  }
  return total;
}

async function whilePaused<Result>(work: () => Promise<Result>, follower = lagging): Promise<Result> {
  await untilReplayed();
  await follower.sql("select pg_wal_replay_pause()");
  await follower.untilValue("select pg_get_wal_replay_pause_state()", "paused");
  return await work().finally(() => follower.sql("select pg_wal_replay_resume()"));
}

const ways = [
  ["eventual", "shared", sum],
  ["current", "shared", sum],
  ["session", "shared", sum],
  ["port", "shared", sum],
  ["eventual", "shared", "select balance as sum, pg_is_in_recovery()::int as followed from accounts"],
  ["eventual", "shared", "begin read only", sum, "commit"],
  ["port", "shared", begin, `${sum} where id = 0`, `${sum} where id > 0`, "commit"],
  ["eventual", "always", begin, ...byKeys, "commit"],
] as const;

await t.test("followers answer", async (t) => {
  for (const [level, snapshot, ...texts] of ways) {
    const found = await read(await client(level, snapshot), ...texts).catch(String);
    t.same(found, whole, `${level}, ${snapshot}: ${texts.join("; ")}`);
  }
  await t.resolves((await client("port")).query("copy accounts to stdout"));
  t.same(await read(writer, sum), { sum: 0, followed: 0 }, "but only those who have asked for that");
  const reader = await client("eventual");
  t.equal(
    (await reader.query("table with_total")).rowCount,
    6,
    "leaders run a function that reads other shards",
  );
  t.equal((await reader.query("table accounts for update")).rowCount, 6, "and lock rows");
});

await t.test("a level that is SET holds from the next statement on, on every shard", async (t) => {
  for (const level of ["eventual", "current"]) {
    for (const texts of [[sum], byKeys, [begin, ...byKeys.toReversed(), "commit"]]) {
      const reader = await client("leader", "always");
      t.same(await read(reader, `set quorate.read = ${level}`, ...texts), whole, texts.join("; "));
    }
  }
  const impatient = await gatewayWith(50);
  for (const [from, level] of [
    ["port", "current"],
    ["eventual", "current"],
    ["leader", "session"],
  ] as const) {
    for (const [at, byKey] of byKeys.entries()) {
      const reader = await impatient(from);
      await read(reader, ...byKeys);
      const found = await whilePaused(async () => {
        await transfer(from === "leader" ? reader : writer);
        return read(reader, `set quorate.read = ${level}`, byKey);
      }, followers[at]);
      t.same(found, await read(writer, byKey), `no stale rows on shard ${at} after ${from} became ${level}`);
    }
  }
  await untilReplayed();
});

await t.test("no way to choose a level gives stale rows", async (t) => {
  const impatient = await gatewayWith(50);
  const bounded = "set quorate.read = 'bounded(300ms)'";
  for (const [at, byKey] of byKeys.entries()) {
    const ways = [
      ["fresh", "leader", bounded, `reset all; ${bounded}`, byKey],
      ["fresh", "leader", `reset all; ${bounded}`, byKey],
      [
        "fresh",
        "bounded(1h)",
        "reset all; set quorate.read = 'bounded(1h)'; set quorate.max_staleness = 300",
        byKey,
      ],
      ["fresh", "port", bounded, byKey],
      [
        "QR003",
        "port",
        "set quorate.staleness_timeout = 50",
        "begin",
        "set local quorate.read = current",
        byKey,
      ],
      ["QR003", "port", "set quorate.staleness_timeout = 50", `set quorate.read = current; ${byKey}`],
    ] as const;
    await whilePaused(async () => {
      await transfer(writer);
      await sleep(400);
      const right = await read(writer, byKey);
      for (const [wanted, level, ...texts] of ways) {
        const reader = await impatient(level);
        t.same(
          await read(reader, ...texts).catch(codeOf),
          wanted === "fresh" ? right : wanted,
          texts.join("; "),
        );
        await reader.end();
      }
    }, followers[at]);
  }
  await untilReplayed();
});

await t.test(
  "a level holds right after a reset, and for requests that are sent behind its SET",
  async (t) => {
    const { port } = await (await gatewayWith(50))("port");
    await home.sql("create table unsharded as select 0 as balance; grant all on unsharded to app");
    const resets = ["discard all", "reset all", "reset quorate.read", "set quorate.read to default"];
    const ways = ["current", "bounded(300ms)"].flatMap((level) => [
      ...resets.map((reset) => [level, reset]),
      [level, "set quorate.read = eventual", "reset quorate.read"],
      [level, "begin", "reset all", "commit"],
      [level, "begin", "set local quorate.read = eventual", "commit"],
      ["eventual", `set quorate.read = '${level}'`],
      ["eventual", `select 1 from set_config('quorate.read', '${level}', false)`],
      ["eventual", "begin", `set quorate.read = '${level}'`, "commit"],
    ]);
    for (const [at, database, rows] of [
      [0, "postgres", "unsharded"],
      [0, "app", "accounts where k = 1"],
      [1, "app", "accounts where k = 4"],
    ] as const) {
      const query = `select sum(balance) from ${rows}`;
      await whilePaused(async () => {
        await transfer(writer);
        await home.sql("update unsharded set balance = balance + 1");
        await sleep(400);
        const direct = await (servers[at] as Server).connect("", database);
        const right = (await direct.query(query)).rows[0].sum;
        for (const isPipelined of [false, true]) {
          for (const [level, ...before] of ways) {
            const options = `-cquorate.read=${level}`;
            const reader = await RawClient.login(port, { user: "app", database, options });
            const texts = [...before, query];
            let answer: unknown;
            for (const batch of isPipelined ? [texts] : texts.map((text) => [text])) {
              reader.send(...batch.map((text) => wire.query(text)));
              for (const _ of batch) {
                answer = answerOf(await reader.until(1));
              }
            }
            const name = `${level}${isPipelined ? ", pipelined" : ""}: ${texts.join("; ")}`;
            t.equal(answer, right, name);
            reader.close();
          }
        }
      }, followers[at]);
    }
    await untilReplayed();
  },
);

await t.test("a bound holds for the rest of a request that resets all settings", async (t) => {
  await home.sql(`create table watched as select 0 as n; grant all on watched to public;
    create role dashboards login; alter role dashboards set quorate.read = 'bounded(300ms)'`);
  await untilReplayed();
  const { port } = await (await gatewayWith(50))("port");
  const logins = [{ user: "dashboards" }, { user: "app", options: "-cquorate.read=bounded(300ms)" }];
  await whilePaused(async () => {
    await home.sql("update watched set n = 1");
    await sleep(400);
    for (const login of logins) {
      const reader = await RawClient.login(port, { ...login, database: "postgres" });
      const answer = async (text: string) => answerOf(await reader.query(text));
      for (const before of ["reset all", "begin; reset all; commit"]) {
        t.equal(await answer(`${before}; table watched`), "EQR003", before);
      }
      t.equal(await answer("reset all; close all; select pg_advisory_unlock_all()"), "", "a pool can clean");
      t.equal(await answer("reset all; select pg_advisory_unlock_all() from watched"), "EQR003");
      for (const [before, wanted] of [
        ["reset all", "EQR003"],
        ["reset all; reset all", "EQR003"],
        ["reset all; commit", "EQR003"],
        ["reset all; set quorate.staleness_timeout = 50; set quorate.read = 'bounded(300ms)'", "EQR003"],
        ["reset all; set quorate.read = eventual", "0"],
      ]) {
        await answer("begin");
        t.equal(await answer(`${before}; table watched`), wanted, `in a follower's transaction: ${before}`);
        await answer("rollback");
        t.equal(await answer("table watched"), "1", "the leader answers the next request");
      }
      reader.close();
    }
  }, followers[0]);
  await untilReplayed();
});

await t.test("a role's bound outlives a RESET ALL inside of a function", async (t) => {
  await home.sql("create role tidy login; alter role tidy set quorate.read = 'bounded(300ms)'");
  await untilReplayed();
  const gateway = await gatewayWith(50);
  for (const way of ["port", "leader"]) {
    for (const first of ["select 1", "prepare pinning as select 1"]) {
      const reader = await RawClient.login((await gateway(way)).port, { user: "tidy", database: "postgres" });
      await reader.query(first);
      t.equal(answerOf(await reader.query("do 'begin reset all; end'")), undefined);
      t.equal(answerOf(await reader.query("show quorate.max_staleness")), "300ms", `${way}: ${first}`);
      reader.close();
    }
  }
});

await t.test("a server returns to the role's level without waiting for its follower", async (t) => {
  await home.sql("create role reports login; alter role reports set quorate.read = session");
  await whilePaused(async () => {
    await transfer(writer);
    const { port } = await (await gatewayWith(50))("port");
    const login = () => RawClient.login(port, { user: "reports", database: "postgres" });
    const [one, other] = [await login(), await login()];
    const server =
      "select pg_is_in_recovery() || ' ' || pid from pg_stat_activity where state = 'active' and usename = user";
    await one.query("set quorate.read = eventual");
    const used = answerOf(await one.query(server));
    t.match(used, /^true /);
    t.equal(answerOf(await other.query(server)), used);
    one.close();
    other.close();
  });
  await untilReplayed();
});

await t.test("a function's read of another shard has the session's level on the read port", async (t) => {
  await writer.query(`create function balance_of(int) returns bigint stable language plpgsql as
    'begin return (select sum(balance) from accounts where k = $1); end'`);
  const reader = await (await gatewayWith(50))("port", "local");
  const call = "select balance_of(k + 3)::int as sum, 0 as followed from accounts where k = 1 and id = 0";
  await whilePaused(async () => {
    await transfer(writer);
    t.same(await read(reader, "set quorate.read = current", call), await read(writer, call));
  }, followers[1]);
  await untilReplayed();
});

await t.test("a follower shares its snapshot with another shard's leader", async (t) => {
  for (const followed of [0, 1]) {
    const mixed = await gatewayWith(60_000, [followed]);
    for (const texts of [[sum], [begin, sum, "commit"], [begin, ...byKeys, "commit"]]) {
      t.same(await read(await mixed("port"), ...texts), { sum: 0, followed: 3 }, texts.join("; "));
    }
  }
});

await t.test("a STABLE function on a leader reads a follower with its statement's snapshot", async (t) => {
  await writer.query(`create function recount(bigint) returns bigint stable language plpgsql as
    'begin perform from barrier; return (select count(*) from accounts); end'; create table barrier ()`);
  await untilReplayed();
  const [direct, reader] = [await home.connect("", "app"), await (await gatewayWith(60_000, [1]))("port")];
  await direct.query("begin; lock barrier");
  const reading = reader.query("select count(*)::int, recount(count(*))::int from accounts");
  await Promise.race([
    reading,
    home.untilValue("select exists (select from pg_locks where not granted)", "t"),
  ]);
  await (await (servers[1] as Server).connect("", "app")).query("insert into accounts values (4, 9, 0)");
  await direct.query("commit");
  t.same((await reading).rows, [{ count: 6, recount: 6 }]);
  await writer.query("delete from accounts where id = 9");
});

await t.test("sums are right during transfers", async (t) => {
  let isOver = false;
  const writers = [0, 1, 2].map(async (id) => {
    for (const own = await client("leader"); !isOver;) {
      await transfer(own, id);
    }
  });
  try {
    for (const [level, snapshot, ...texts] of ways) {
      const reader = await client(level, snapshot);
      const sums: number[] = [];
      let followed = 0;
      // A read that is late again and again goes to the leaders.
      const readOnce = async () => {
        const found = await read(reader, ...texts);
        sums.push(found.sum);
        followed += Number(found.followed === 6);
        return followed >= 12;
      };
      await poll(readOnce, { ...patiently, what: "reads on followers", intervalMs: 1 });
      t.same(new Set(sums), new Set([0]), `${level}: ${texts[0]}`);
    }
    const control = await client("eventual", "local");
    const isWrong = async () => (await read(control, sum)).sum !== 0;
    await t.resolves(
      poll(isWrong, { ...patiently, what: "a wrong sum" }),
      "control: not with local snapshots",
    );
  } finally {
    isOver = true;
    await Promise.all(writers);
  }
});

await t.test("the leader answers for a follower that lags", async (t) => {
  const impatient = await gatewayWith(50);
  await whilePaused(async () => {
    await transfer(writer);
    for (const level of ["eventual", "port"]) {
      t.equal((await read(await impatient(level), sum)).sum, 0, level);
    }
  });
});

for (const count of [0, 5, 300]) {
  await t.test(
    `a later commit with ${count} subtransactions stays hidden, although it is replayed`,
    async (t) => {
      const [direct, reader] = [await home.connect("", "app"), await client("eventual")];
      const insert = "insert into accounts values (1, 9, 1);";
      const { reading } = await whilePaused(async () => {
        await direct.query(`begin; ${insert} ${`savepoint s; ${insert} release s;`.repeat(count)}`);
        await transfer(writer);
        const reading = read(reader, begin, sum);
        const waits = "select pid from pg_stat_activity where wait_event = 'QuorateWaitForLsn'";
        await lagging.untilValue(`select exists (${waits})`, "t");
        // The backend has its leader's snapshot, and takes its own only after the commit has been replayed.
        const pid = Number(await lagging.value(waits));
        process.kill(pid, "SIGSTOP");
        try {
          await direct.query("commit");
          await lagging.sql("select pg_wal_replay_resume()");
          await untilReplayed();
        } finally {
          process.kill(pid, "SIGCONT");
        }
        return { reading };
      });
      t.same(await reading, whole);
      t.same(
        await read(reader, "set local debug_parallel_query = on", ...byKeys, "commit"),
        whole,
        "also later",
      );
      t.equal((await read(reader, sum)).sum, count + 1, "the next read shows it");
      await direct.query("delete from accounts where id = 9");
    },
  );
}

await t.test("a snapshot is extended only if its shard has committed nothing since", async (t) => {
  await untilReplayed();
  const reader = await client("port");
  t.same(await read(reader, begin, ...byKeys, "commit"), whole);
  const interrupted = async (): Promise<number> => {
    const first = await read(reader, begin, byKeys[0] as string);
    await transfer(writer);
    return first.sum + (await read(reader, byKeys[1] as string).finally(() => reader.query("commit"))).sum;
  };
  t.equal(await interrupted().catch(codeOf), "40001");
  t.equal(await interrupted(), 0, "the next attempt takes it on both shards at once");
});

await t.test("a transaction in doubt holds the read up, as on a leader", async (t) => {
  const [direct, reader] = [await home.connect("", "app"), await client("eventual")];
  await direct.query("begin; insert into accounts values (1, 9, 1); prepare transaction 'quorate:part'");
  await writer.query("insert into accounts values (4, 9, -1)");
  await t.rejects(read(reader, "set lock_timeout = 100", sum), { code: "55P03" });
  await t.rejects(read(reader, "set lock_timeout = 0", "set statement_timeout = 500", sum), {
    code: "57014",
  });
  await direct.query("commit prepared 'quorate:part:by:1'");
  t.same(await read(await client("eventual"), sum), { sum: 0, followed: 8 });
});
