// needs: postgres
/** Limits of time and number, for all and for a user or a database; what a client is told when it passes one. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import t from "tap";
import { limitsFor } from "../src/backend/limits-for.ts";
import type { TimeLimits } from "../src/backend/pool-host.ts";
import { parseConfig } from "../src/config/config.ts";
import { judgeTimes } from "../src/session/time-limits.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient } from "./lib/raw-client.ts";

const none: TimeLimits = { requestMs: 0, transactionMs: 0, idleInTransactionMs: 0, clientIdleMs: 0 };
const since = { requestSinceMs: 100, transactionSinceMs: 50, idleSinceMs: 200 };

t.test("what is judged, and how", async (test) => {
  const verdict = (
    state: "idle" | "waiting" | "active" | "idle in transaction",
    limits: object,
    nowMs: number,
  ) => {
    const found = judgeTimes({ state, ...since }, { ...none, ...limits }, nowMs);
    return found.kind === "none" ? "none" : `${found.kind} ${found.error.severity} ${found.error.code}`;
  };
  test.equal(verdict("active", {}, 1e9), "none", "without limits nothing ever happens");
  test.equal(verdict("active", { requestMs: 10 }, 110), "none");
  test.equal(verdict("active", { requestMs: 10 }, 111), "cancel ERROR 57014");
  test.equal(verdict("idle in transaction", { requestMs: 10 }, 1_000), "none", "the request is over");
  test.equal(verdict("idle in transaction", { idleInTransactionMs: 10 }, 210), "none");
  test.equal(verdict("idle in transaction", { idleInTransactionMs: 10 }, 211), "end FATAL 25P03");
  test.equal(verdict("active", { idleInTransactionMs: 10 }, 1_000), "none", "it isn't idle");
  test.equal(verdict("active", { transactionMs: 10, requestMs: 10 }, 1_000), "end FATAL 25P04");
  test.equal(verdict("idle", { transactionMs: 10 }, 1_000), "none");
  test.equal(verdict("idle", { clientIdleMs: 10 }, 211), "end FATAL 57P05");
  test.equal(
    verdict("waiting", { requestMs: 1, clientIdleMs: 1, transactionMs: 1 }, 1e9),
    "none",
    "pool.waitMs counts",
  );
});

t.test("of the overrides that fit the last one wins, setting by setting", async (test) => {
  const config = parseConfig({
    server: { host: "127.0.0.1", port: 5432 },
    pool: { size: 20, waitMs: 1_000 },
    limits: { requestMs: 60_000 },
    overrides: [
      { user: "report", size: 2, requestMs: 0 },
      { database: "shop", waitMs: 2_000 },
      { user: "report", database: "shop", size: 3, clients: 7 },
    ],
  });
  const of = (database: string, user: string) => {
    const { size, waitMs, requestMs, clients } = limitsFor(config, database, user);
    return [size, waitMs, requestMs, clients];
  };
  test.same(of("other", "app"), [20, 1_000, 60_000, Number.POSITIVE_INFINITY]);
  test.same(of("other", "report"), [2, 1_000, 0, Number.POSITIVE_INFINITY]);
  test.same(of("shop", "app"), [20, 2_000, 60_000, Number.POSITIVE_INFINITY]);
  test.same(of("shop", "report"), [3, 2_000, 0, 7]);
  test.throws(
    () => parseConfig({ server: { host: "a", port: 1 }, overrides: [{ role: "x" }] }),
    /overrides\.0/,
  );
});

t.test("on a server", async (test) => {
  const postgres = await startPostgres();
  test.teardown(() => postgres.stop());
  await postgres.sql("create user trusted");
  for (const database of ["tight", "work", "few", "busy"]) {
    await postgres.sql(`create database ${database} owner trusted`);
  }
  await postgres.sql("create table done (n int); grant all on done to public", "work");
  const gateway = await startTestGateway(
    { host: "127.0.0.1", port: postgres.port },
    {
      overrides: [
        { database: "tight", requestMs: 400 },
        { database: "tight", user: "postgres", requestMs: 0 },
        { database: "work", transactionMs: 600, idleInTransactionMs: 300 },
        { database: "few", clients: 1 },
        { database: "busy", running: 2, waitMs: 60_000 },
        { database: "busy", user: "postgres", waitMs: 500 },
      ],
    },
  );
  test.teardown(() => gateway.close());
  const failing = async (run: Promise<unknown>): Promise<Record<string, string>> => {
    try {
      await run;
    } catch (error) {
      const { code, message, hint } = error as pg.DatabaseError;
      return { code: code ?? "", message, hint: hint ?? "" };
    }
    return { code: "none" };
  };

  await test.test("a request that takes too long", async (test) => {
    const slow = await gateway.client({ user: "postgres", database: "tight" });
    test.equal(
      (await failing(slow.query("select pg_sleep(0.8)")))["code"],
      "none",
      "not for whom it is raised",
    );
    await slow.end();
    for (const extended of [false, true]) {
      const limited = await gateway.client({ user: "trusted", database: "tight" });
      const text = "select pg_sleep(20)";
      const error = await failing(extended ? limited.query({ name: "s", text }) : limited.query(text));
      test.match(error, { code: "57014", message: /took longer than 400 ms/, hint: /limits\.requestMs/ });
      test.same((await limited.query("select 1 as one")).rows, [{ one: 1 }], "the session goes on");
      await limited.end();
    }
  });

  await test.test("a transaction that takes too long, or stands idle", async (test) => {
    const client = await gateway.client({ user: "trusted", database: "work" });
    await client.query("begin");
    await client.query("insert into done values (1)");
    await poll(() => gateway.worker.clients.size === 0, {
      what: "the idle one to be ended",
      timeoutMs: 10_000,
    });
    test.match(await failing(client.query("commit")), { code: /^$|25P03/ });

    const busy = await gateway.client({ user: "trusted", database: "work" });
    let told = "";
    busy.on("error", (error: Error & { code?: string }) => {
      told ||= error.code ?? "";
    });
    await busy.query("begin");
    await busy.query("insert into done values (2)");
    const error = await failing(
      (async () => {
        for (;;) {
          await busy.query("select pg_sleep(0.05)");
        }
      })(),
    );
    test.equal(error["code"] || told, "25P04");
    await poll(
      async () =>
        (await postgres.sql("select count(*) from pg_stat_activity where state like 'idle in%'")) === "0",
      {
        what: "their transactions to end",
        timeoutMs: 10_000,
      },
    );
    test.equal(await postgres.sql("select count(*) from done", "work"), "0", "nothing of them is there");
  });

  await test.test("too many clients", async (test) => {
    const only = await gateway.client({ user: "trusted", database: "few" });
    test.match(await failing(gateway.client({ user: "trusted", database: "few" })), {
      code: "53300",
      message: /already has 1 clients/,
      hint: /overrides/,
    });
    test.match(
      await failing(gateway.client({ user: "postgres", database: "few" })),
      { code: "53300" },
      "the limit is the database's, whoever comes",
    );
    await only.end();
    await poll(() => gateway.worker.clients.size === 0, { what: "it has gone", timeoutMs: 10_000 });
    await (await gateway.client({ user: "postgres", database: "few" })).end();
  });

  await test.test("so many transactions at once, whoever begins them", async (test) => {
    const users = ["trusted", "trusted", "trusted", "postgres"];
    const clients = await Promise.all(users.map((user) => gateway.client({ user, database: "busy" })));
    const [one, two, three, impatient] = clients as [pg.Client, pg.Client, pg.Client, pg.Client];
    await one.query("begin");
    await two.query("begin");
    let done = false;
    const third = three.query("select 3 as n").finally(() => {
      done = true;
    });
    const refused = await failing(impatient.query("select 4"));
    test.match(refused, { code: "57P03", message: /2 transactions/, hint: /running/ });
    test.notOk(done, "it waits for its turn");
    const operator = await gateway.client({ user: "postgres", database: "quorate" });
    const pools = (await operator.query("show pools")).rows;
    test.match(
      pools.find(({ database, user }) => database === "busy" && user === "trusted"),
      { waiting: "1" },
    );
    await operator.end();
    await one.query("select 1");
    await one.query("commit");
    test.same((await third).rows, [{ n: 3 }]);
    test.equal(await failing(impatient.query("select 4")).then(({ code }) => code), "none");

    const rounds = clients.map(async (client, at) => {
      for (let round = 0; round < 30 && at !== 1; round++) {
        await client.query("select 1");
      }
    });
    await Promise.all(rounds);
    await one.query("begin");
    await postgres.sql("select pg_terminate_backend(pid) from pg_stat_activity where datname = 'busy'");
    test.same((await three.query("select 3 as n")).rows, [{ n: 3 }], "a lost server's place is free again");
    for (const each of [one, two]) {
      await failing(each.query("select 1"));
      await each.query("rollback");
      await each.query("begin");
    }
    const waits = three.query("select 3");
    await poll(() => [...gateway.worker.clients.values()].some(({ phase }) => phase.kind === "waiting"), {
      what: "one waits again",
      timeoutMs: 10_000,
    });
    gateway.worker.reconfigure({ ...gateway.worker.config, overrides: [] });
    await waits;
    for (const each of clients) {
      await each.end();
    }
  });
});

t.test("connections that say nothing can't keep clients out", async (test) => {
  const postgres = await startPostgres();
  test.teardown(() => postgres.stop());
  const most = 10;
  const gateway = await startTestGateway(
    { host: "127.0.0.1", port: postgres.port },
    { limits: { clients: most, loginTimeoutMs: 100_000 } },
  );
  test.teardown(() => gateway.close());
  const silent = await Promise.all(Array.from({ length: 3 * most }, () => RawClient.open(gateway.port)));
  await poll(() => silent.filter(({ closed }) => closed).length >= 2 * most, {
    what: "those that came first to be sent away",
    timeoutMs: 20_000,
  });
  const client = await gateway.client();
  test.equal((await client.query("select 1 as one")).rows[0].one, 1);
  await client.end();
  for (const each of silent) {
    each.close();
  }
});
