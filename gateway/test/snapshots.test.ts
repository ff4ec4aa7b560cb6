// needs: postgres
/** Through a gateway, a read of several shards sees each distributed transaction wholly or not at all (S4). */
import path from "node:path";
import { codeOf, poll, run } from "@quorate/common";
import { binDirectory } from "@quorate/lab/servers/cluster.ts";
import type pg from "pg";
import { test } from "tap";
import { readable } from "./lib/raw-client.ts";
import { startShards } from "./lib/shards.ts";

const add = (id: number, amount: number) =>
  `update accounts set balance = balance + ${amount} where id = ${id}`;
const transfer = `${add(1, -1)}; ${add(2, 1)}`;
const sumOf = (lines: string): number =>
  [...lines.matchAll(/^(?:d )?[12]\t(-?\d+)$/gm)].reduce((sum, [, balance]) => sum + Number(balance), 0);

test("one snapshot over shards", async (t) => {
  const { gateway, servers, client, raw, onEach } = await startShards(t);
  const [writer, reader] = [await client(), await client()];
  await writer.query(`create table accounts (id int primary key, balance int); create table single (n int);
    select quorate.shard_table('accounts', 'id'); insert into accounts values (1, 100), (2, 100)`);
  const balance = async (session: pg.Client, id: number): Promise<number> =>
    (await session.query("select balance from accounts where id = $1", [id])).rows[0].balance;
  /** With a transfer between its two reads. */
  const sum = async (session = reader): Promise<number | string | undefined> => {
    try {
      const first = await balance(session, 1);
      await writer.query(transfer);
      return first + (await balance(session, 2));
    } catch (error) {
      return codeOf(error);
    } finally {
      await session.query("commit");
    }
  };
  const clocks = async () =>
    (await onEach("select quorate.read_clock()")).map((each) => BigInt(String(each)));
  const repeatable = "begin isolation level repeatable read";
  t.afterEach(() => reader.query("rollback; reset all"));

  await t.test("however a transaction gets its modes, also in the fast path", async (t) => {
    for (const [wanted, setting, ...begin] of [
      [200, "", `${repeatable} read only`],
      [200, "", "begin", "set transaction isolation level repeatable read, read only"],
      [200, "", "begin read only", "set transaction_isolation = 'repeatable read'"],
      [200, "set default_transaction_isolation = 'repeatable read'", "begin read only"],
      [200, "set default_transaction_read_only = on", repeatable],
      [200, "set quorate.snapshot = always", repeatable],
      [200, "", `${repeatable} read only`, "commit and chain"],
      [201, "set quorate.snapshot = local", `${repeatable} read only`],
      [201, "set quorate.snapshot = always", "begin read only"],
      ["0A000", "set quorate.snapshot = local", repeatable],
      ["0A000", "", "begin isolation level serializable read only deferrable"],
    ] as const) {
      await reader.query(`reset all; ${setting}`);
      const sums = new Set<unknown>();
      for (let round = 0; round < 5; round++) {
        for (const text of begin) {
          await reader.query(text);
        }
        sums.add(await sum());
      }
      t.same([...sums], [wanted], [setting, ...begin].join("; "));
    }
  });

  await t.test("or from the defaults of its role", async (t) => {
    await writer.query(`create role analyst login; grant select on accounts to analyst`);
    await writer.query("alter role analyst set default_transaction_isolation = 'repeatable read'");
    const analyst = await client({ user: "analyst" });
    await analyst.query("begin read only");
    t.equal(await sum(analyst), 200);
  });

  await t.test("the snapshot is that of the first query, and outlasts savepoints", async (t) => {
    await reader.query(`${repeatable} read only; lock single in access share mode; savepoint s`);
    await writer.query(transfer);
    const before = await balance(writer, 2);
    await t.rejects(reader.query("select 1 / 0 from accounts where id = 1"), { code: "22012" });
    await reader.query("rollback to s");
    await writer.query(transfer);
    t.equal(await balance(reader, 2), before);
  });

  await t.test("a first query on several shards opens a transaction that writes", async (t) => {
    await reader.query(`${repeatable}; update accounts set balance = balance where balance is null`);
    t.equal(await sum(), 200);
    await reader.query(`${repeatable}; update accounts set balance = balance; ${transfer}; commit`);
    await reader.query(`${repeatable}; delete from accounts where balance is null; ${add(1, 5)}`);
    await writer.query(add(2, 0));
    await t.rejects(reader.query(add(2, -5)), { code: "40001" }, "the first to commit wins");
    await reader.query(`rollback; ${repeatable}; ${add(1, 0)} returning id; savepoint s`);
    await writer.query("insert into single values (1); update accounts set balance = balance where id = 2");
    await t.rejects(reader.query("delete from accounts"), { code: "40001", message: /too old/ });
    await t.resolves(reader.query(`rollback to s; ${add(1, 0)}; commit`), "it goes on on its shard");
  });

  await t.test("a DELETE on one shard after the other has one snapshot", async (t) => {
    const holder = await client();
    await holder.query(`begin; ${add(1, 0)}`);
    const deleted = reader.query("begin; delete from accounts");
    const waits = "select count(*)::int from pg_locks where not granted";
    await poll(async () => (await onEach(waits))[0] === 1, { what: "its wait at home", timeoutMs: 30_000 });
    await writer.query("insert into accounts select generate_series(11, 20), 0");
    t.notOk((await onEach("select count(*)::int from accounts where id > 10")).includes(0), "on both shards");
    await holder.query("rollback");
    t.equal(((await deleted) as unknown as pg.QueryResult[])[1]?.rowCount, 2);
    await writer.query("delete from accounts where id > 10");
  });

  await t.test("a first query is planned again if the map has changed", async (t) => {
    await balance(reader, 1);
    await Promise.all(
      servers.map(async (server) => {
        const admin = await server.connect("", "app");
        await admin.query("set quorate.everywhere = on; comment on table single is 'past the gateway'");
      }),
    );
    await reader.query(`${repeatable} read only`);
    t.equal(await sum(), 200);
  });

  await t.test("a reader whose clock is behind is late once", async (t) => {
    const late = () => gateway.worker.shared.tally.lateSnapshots;
    const [before, ahead] = [late(), ((await clocks())[0] ?? 0n) + 10n ** 12n];
    const admin = await servers[1]?.connect("", "app");
    await admin?.query(`begin; ${add(2, 0)}; set local quorate.stamp = 'decide ${ahead}'; commit`);
    await reader.query(`${repeatable} read only`);
    t.same([await sum(), late() - before], [200, 1]);
  });

  await t.test("only transactions on several shards draw stamps", async (t) => {
    // A session that moves to another shard draws one too, so each transaction has a new session.
    const run = async (text: string) => (await client()).query(text);
    await run(`${add(1, 0)}; ${add(2, 0)}`);
    const before = await clocks();
    await run(`begin; ${add(1, 0)}; commit`);
    await run(`${repeatable}; ${add(2, 0)}; commit`);
    t.same(await clocks(), before);
    const ahead = (before[0] ?? 0n) + 10n ** 9n;
    await (await servers[0]?.connect("", "app"))?.query(`set quorate.stamp = 'hold ${ahead}'`);
    await run(`select from accounts where id = 1; ${add(2, 0)}`);
    t.same(await clocks(), [ahead, ahead + 1n], "also one that has only read the other shard");
    await run(transfer);
    t.same(await clocks(), [ahead + 3n, ahead + 3n], "COMMIT PREPARED brings the stamp");
  });

  await t.test("stamps make no pool read the session's settings", async (t) => {
    const logAll = async (value: string) => {
      for (const server of servers) {
        await server.sql(`alter system set log_statement = '${value}'`);
        await server.sql("select pg_reload_conf()");
        await server.untilValue("show log_statement", value);
      }
    };
    const looks = async () => (await servers[1]?.log())?.split("quorate.session_settings()").length;
    await logAll("all");
    await writer.query(transfer);
    const before = await looks();
    for (let round = 0; round < 3; round++) {
      await writer.query(transfer);
      await writer.query(`${repeatable} read only`);
      await balance(writer, 1);
      await writer.query("commit");
    }
    t.equal(await looks(), before);
    await writer.query(`begin; ${transfer}; select set_config('app.x', 'y', false); commit`);
    await writer.query(transfer);
    t.not(await looks(), before, "control");
    await logAll("none");
  });

  await t.test("neither a client nor its function can move the clocks", async (t) => {
    const far = 10n ** 18n;
    await t.rejects(reader.query(`set quorate.stamp = 'hold ${far}'`), { code: "0A000" });
    await t.rejects(reader.query(`commit prepared 'quorate:a:at:${far}'`), { code: "0A000" });
    await reader.query(`do $$ begin raise info 'clock ${far}' using errcode = 'QR014'; end $$`);
    await reader.query(`${repeatable} read only`);
    t.equal(await sum(), 200);
    t.ok((await clocks()).every((each) => each < far));
  });

  await t.test(
    "a function that asks late sees no write without the row that its writer has read",
    async (t) => {
      await writer.query(`create table counter (n int); insert into counter values (0);
      create table echoes (id int primary key, n int); select quorate.shard_table('echoes', 'id');
      insert into echoes values (2, 0);
      create function echo(int) returns int stable language plpgsql as $$ declare found int; begin
        perform pg_advisory_xact_lock_shared($1);
        execute format('select sum(n) from %I', 'echoes') into found; return found; end $$`);
      const gate = (await servers[0]?.connect("", "app")) as pg.Client;
      let lock = 0;
      /** The counter and its echo, or the SQLSTATE. The counter grows while the function pauses. */
      const during = async (text: string): Promise<string | undefined> => {
        await gate.query(`select pg_advisory_lock(${++lock})`);
        const answer = reader
          .query(`select n, echo(${lock}) from counter`)
          .then(({ rows: [row] }) => `${row.n} ${row.echo}`, codeOf);
        await poll(async () => (await gate.query("select from pg_locks where not granted")).rowCount !== 0, {
          what: "the function to pause",
          timeoutMs: 60_000,
        });
        await writer.query("update counter set n = n + 1");
        await writer.query(`begin; table counter; ${text}; commit`);
        await gate.query(`select pg_advisory_unlock(${lock})`);
        return answer;
      };
      const [copies, reads] = ["update echoes set n = n + 1 where id = 2", "select from echoes where id = 2"];
      const hasWorked = "rollback; begin; insert into single values (0)";
      t.equal(await during(copies), "1 1", "the statement is repeated");
      await reader.query(hasWorked);
      t.equal(await during(copies), "40001", "or it fails, if its transaction has worked there");
      await reader.query(hasWorked);
      t.equal(await during(reads), "2 2", "a transaction that writes nowhere doesn't matter");

      // The reader's open transaction holds back every xmin, while the shard's ring of recent commits wraps around.
      await gate.query("begin; set local quorate.stamp = 'decide 1'; commit;".repeat(16_500));
      t.equal(await during(reads), "3 2", "nor does a long transaction");
    },
  );

  await t.test("COPY and pg_dump under transfers", async (t) => {
    const ended = new AbortController();
    const transfers = (async () => {
      while (!ended.signal.aborted) {
        await writer.query(transfer);
      }
    })();
    t.teardown(() => {
      ended.abort();
      return transfers;
    });
    const copier = await raw();
    t.teardown(() => copier.close());
    const copy = async (setting: string) =>
      readable(await copier.query(`set quorate.snapshot = ${setting}; copy accounts to stdout`)).join("\n");
    const program = path.join(await binDirectory(), "pg_dump");
    const dump = async (setting: string) => {
      const url = `postgres://app@127.0.0.1:${gateway.port}/app?options=-cquorate.snapshot%3D${setting}`;
      return (
        await run(program, ["--data-only", "--table=single", "--table=accounts", url], { timeoutMs: 60_000 })
      ).stdout;
    };
    for (const [read, times] of [
      [copy, 200],
      [dump, 10],
    ] as const) {
      const sums = new Set<number>();
      for (let round = 0; round < times; round++) {
        sums.add(sumOf(await read("shared")));
      }
      t.same([...sums], [200], read.name);
      const isWrong = async () => sumOf(await read("local")) !== 200;
      await t.resolves(poll(isWrong, { what: "a wrong sum", timeoutMs: 60_000, intervalMs: 1 }), "control");
    }
  });
});
