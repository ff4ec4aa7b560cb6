// needs: postgres
/**
 * Results that are larger than their client may have: how many rows and bytes, in each way in which a client can read
 * them. The error is the statement's own: the session and its transaction are as after any other.
 */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import t from "tap";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, type Received, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
for (const database of ["rows", "bytes"]) {
  await postgres.sql(`create database ${database}`);
  await postgres.sql("create table written (n int, filler text)", database);
}
await postgres.sql("create role trusted login");
const gateway = await startTestGateway(
  { host: "127.0.0.1", port: postgres.port },
  {
    pool: { size: 3 },
    overrides: [
      { database: "rows", resultRows: 1_000 },
      { database: "rows", user: "trusted", resultRows: 0 },
      { database: "bytes", resultBytes: 1_000_000 },
    ],
  },
);
t.teardown(() => gateway.close());
const login = (database = "rows") => RawClient.login(gateway.port, { user: "postgres", database });

const endless = "select generate_series(1, 1000000000) as n";
const few = "select generate_series(1, 1000)";
/** By a few rows: the server has come to its end long before it could be cancelled. */
const slightly = "select generate_series(1, 1001)";

/** A message each, by its type, rows together; errors by their codes. */
function brief(received: readonly Received[]): string {
  const parts = received.map(({ type, body }) =>
    type === "E"
      ? (/C(\w{5})\0/.exec(body.toString("latin1"))?.[1] ?? "?")
      : type === "Z"
        ? `Z${body}`
        : type,
  );
  return parts.filter((each, at) => !(/^[Dd]$/.test(each) && parts[at - 1] === each)).join(" ");
}

const rowsOf = (received: readonly Received[]) => received.filter(({ type }) => /^[Dd]$/.test(type)).length;

const execute = (sql: string, rows = 0) => [wire.parse("", sql), wire.bind("", ""), wire.execute("", rows)];

for (const [how, sql] of [
  ["endless", endless],
  ["a little too large", slightly],
] as const) {
  t.test(`${how}: simple queries, extended ones, COPY`, async (t) => {
    const client = await login();
    t.equal(brief(await client.query(few)), "T D C ZI", "control: as large as it may be");
    const answer = await client.query(sql);
    t.match(brief(answer), /^T (D )?53400 ZI$/);
    t.ok(rowsOf(answer) <= 1_000, `${rowsOf(answer)} rows`);
    t.match(readable(answer).join(), /more than 1000 rows.*limits\.resultRows/s);
    t.equal(brief(await client.query("select 1")), "T D C ZI", "the session goes on");

    client.send(...execute(sql), wire.sync());
    t.match(brief(await client.until(1)), /^1 2 (D )?53400 ZI$/);
    client.send(...execute(few), wire.sync());
    t.equal(brief(await client.until(1)), "1 2 D C ZI");
    t.match(brief(await client.query(`copy (${sql}) to stdout`)), /^H (d )?53400 ZI$/);
    t.equal(brief(await client.query(`copy (${few}) to stdout`)), "H d c C ZI");
    t.match(brief(await client.query(`${sql}; select 'behind it'`)), /^T (D )?53400 ZI$/);
    client.close();
  });

  t.test(`${how}: in a transaction`, async (t) => {
    const client = await login();
    for (const run of [
      () => client.query(sql),
      () => {
        client.send(...execute(sql), wire.sync());
        return client.until(1);
      },
      () => client.query(`insert into written select n from generate_series(1, 1001) n returning n`),
    ]) {
      await client.query("begin");
      await client.query("insert into written values (0)");
      await client.query("savepoint s");
      t.match(brief(await run()), /53400 ZE$/, "it has failed");
      t.equal(brief(await client.query("select 1")), "25P02 ZE");
      t.equal(brief(await client.query("rollback to s")), "C ZT");
      t.equal(brief(await client.query("select 1")), "T D C ZT");
      t.match(brief(await run()), /53400 ZE$/);
      t.match(readable(await client.query("commit")).join(), /C ROLLBACK/);
    }
    t.equal(await postgres.sql("select count(*) from written", "rows"), "0");
    client.close();
  });

  t.test(`${how}: in pipelines`, async (t) => {
    const client = await login();
    const one = execute("select 1");
    client.send(...one, ...execute(sql), ...one, wire.sync(), ...one, wire.sync(), wire.query("select 2"));
    t.match(brief(await client.until(3)), /^1 2 D C 1 2 (D )?53400 ZI 1 2 D C ZI T D C ZI$/);
    // A statement that is named behind the error doesn't exist.
    client.send(...execute(sql), wire.parse("named", "select 3"), wire.sync());
    t.match(brief(await client.until(1)), /53400 ZI$/);
    client.send(wire.bind("", "named"), wire.execute(""), wire.sync());
    t.equal(brief(await client.until(1)), "26000 ZI");
    client.send(wire.parse("named", "select 4"), wire.bind("", "named"), wire.execute(""), wire.sync());
    t.equal(brief(await client.until(1)), "1 2 D C ZI");
    // The Sync comes only when the error has been read.
    client.send(...execute(sql), wire.flush());
    await client.find("E");
    client.send(...one, wire.sync());
    t.equal(brief(await client.until(1)), "ZI");
    t.equal(brief(await client.query("select 1")), "T D C ZI");
    client.close();
  });
}

t.test("what is read in parts counts as a whole", async (t) => {
  const client = await login();
  await client.query("begin");
  client.send(wire.parse("", endless), wire.bind("p", ""), wire.execute("p", 600), wire.sync());
  t.equal(brief(await client.until(1)), "1 2 D s ZT");
  client.send(wire.execute("p", 300), wire.sync());
  t.equal(brief(await client.until(1)), "D s ZT");
  client.send(wire.execute("p", 300), wire.sync());
  t.match(brief(await client.until(1)), /^(D )?53400 ZE$/);
  await client.query("rollback");

  await client.query("begin");
  for (let round = 0; round < 5; round++) {
    client.send(
      wire.parse("", endless),
      wire.bind("p", ""),
      wire.execute("p", 600),
      wire.closePortal("p"),
      wire.sync(),
    );
    t.equal(
      brief(await client.until(1)),
      "1 2 D s 3 ZT",
      "control: each of several portals has its own result",
    );
  }
  await client.query("rollback");

  await client.query("begin");
  for (let round = 0; round < 3; round++) {
    await client.query(`declare c cursor for ${endless}`);
    t.equal(brief(await client.query("fetch 600 from c")), "T D C ZT", "control: so has each cursor");
    t.equal(brief(await client.query("fetch 400 from c")), "T D C ZT");
    if (round < 2) {
      await client.query("close c");
    }
  }
  t.match(brief(await client.query("fetch 1 from c")), /^T 53400 ZE$/);
  await client.query("rollback");
  client.close();
});

t.test(
  "what writes outside of a transaction is never said to have failed when it was committed",
  async (t) => {
    const client = await login();
    await postgres.sql(
      "create function write(n int) returns int language sql as 'insert into written values (n) returning n'",
      "rows",
    );
    // PostgreSQL doesn't look for a cancellation any more when it sends what RETURNING gives.
    const returning = "insert into written select n from generate_series(1, 1001) n returning n";
    const calls = (count: number) => `select write(generate_series(1, ${count}))`;
    for (const [sql, count] of [
      [returning, 1_001],
      [calls(1_001), 1_001],
      [calls(100_000_000), 100_000_000],
    ] as const) {
      for (const extended of [false, true]) {
        await postgres.sql("truncate written", "rows");
        client.send(...(extended ? [...execute(sql), wire.sync()] : [wire.query(sql)]));
        const answer = await client.until(1);
        const committed = Number(await postgres.sql("select count(*) from written", "rows"));
        const failed = / 53400 ZI$/.test(brief(answer));
        t.match(brief(answer), failed ? / 53400 ZI$/ : / C ZI$/);
        t.equal(committed, failed ? 0 : count);
        t.equal(rowsOf(answer) === count, !failed);
        if (count > 1_001) {
          t.ok(failed, "it is cancelled");
        }
      }
    }
    client.close();
  },
);

t.test("bytes, also of a single row; and those who have no limit", async (t) => {
  const client = await login("bytes");
  t.equal(brief(await client.query("select repeat('x', 900000)")), "T D C ZI");
  const row = await client.query("select repeat('x', 30000000)");
  t.match(brief(row), "T 53400 ZI");
  t.match(readable(row).join(), /larger than 1000000 bytes.*limits\.resultBytes/s);
  t.match(
    brief(await client.query("select repeat('x', 1000), generate_series(1, 1000000000)")),
    "T D 53400 ZI",
  );
  t.match(brief(await client.query("copy (select repeat('x', 2000000)) to stdout")), "H 53400 ZI");
  client.close();
  const free = await RawClient.login(gateway.port, { user: "trusted", database: "rows" });
  t.equal(rowsOf(await free.query("select generate_series(1, 100000)")), 100_000, "control");
  free.close();
});

t.test(
  "the next request isn't cancelled in the place of the large one, and the server is free soon",
  async (t) => {
    const clients = await Promise.all(Array.from({ length: 6 }, () => login()));
    await Promise.all(
      clients.map(async (client) => {
        for (let round = 0; round < 50; round++) {
          const answer = brief(await client.query(round % 2 === 0 ? slightly : endless));
          const next = brief(await client.query("select 1"));
          if (!/53400 ZI$/.test(answer) || next !== "T D C ZI") {
            t.fail(`${round}: ${answer}, then ${next}`);
          }
        }
      }),
    );
    for (const each of clients) {
      each.close();
    }
    const active = "select count(*) from pg_stat_activity where datname = 'rows' and state = 'active'";
    await poll(async () => (await postgres.sql(active)) === "0", {
      what: "no server to work on",
      timeoutMs: 10_000,
    });
  },
);

t.test("a library notices nothing but an error", async (t) => {
  const client = await gateway.client({ database: "rows" });
  for (const run of [
    endless,
    { name: "large", text: endless },
    { text: `${endless} limit $1`, values: [1_001] },
  ]) {
    const error = await client.query(run).then(
      () => undefined,
      (error: pg.DatabaseError) => error,
    );
    t.match(error, { code: "53400", hint: /overrides/ });
    t.same((await client.query("select 1 as one")).rows, [{ one: 1 }]);
  }
  await client.end();
});
