// needs: postgres
/** REPEATABLE READ and SERIALIZABLE transactions that reach further shards after their first query (S4, S9). */
import { randomUUID } from "node:crypto";
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

const schema = `
  create table accounts (id int primary key, balance int); create table settings (name text primary key, value int);
  select quorate.shard_table('accounts', 'id'); insert into settings values ('limit', 5);
  insert into accounts select n, 100 from generate_series(1, 12) n;
  create function total() returns bigint language sql stable as 'select sum(balance) from accounts'`;

const repeatable = "begin isolation level repeatable read";
const serializable = "begin isolation level serializable";
const get = (id: number) => `select balance from accounts where id = ${id}`;
const add = (id: number, amount: number) =>
  `update accounts set balance = balance + ${amount} where id = ${id}`;

/** The first value of the last statement, "ok" if there is none, or the SQLSTATE. */
async function run(client: pg.Client, text: string): Promise<string | undefined> {
  try {
    const last = [await client.query({ text, rowMode: "array" })].flat().at(-1);
    return String(last?.rows[0]?.[0] ?? "ok");
  } catch (error) {
    return codeOf(error);
  }
}

test("transactions with one snapshot on three shards", async (t) => {
  // After ANALYZE the small tables would be scanned sequentially, and a predicate lock would cover all their rows.
  const { servers, client, onEach } = await startShards(t, { shards: 3, settings: ["autovacuum = off"] });
  const [one, two, three] = [await client(), await client(), await client()];
  await one.query(schema);
  const ids = (await onEach("select array_agg(id order by id) from accounts")) as number[][];
  const [[a = 0] = [], [b = 0, otherB = 0] = [], [c = 0] = []] = ids;
  const transfer = `${add(a, -1)}; ${add(b, 1)}`;
  /** The gateway remembers a failed transaction by its first query, so each case needs one of its own. */
  const first = (id: number, name: string) => `select balance as ${name} from accounts where id = ${id}`;
  const counts = (from: string) => onEach(`select count(*)::int from ${from}`);
  const openBranches = () => counts("pg_stat_activity where state = 'idle in transaction'");
  const until = (from: string, shard: number) =>
    poll(async () => (await counts(from))[shard] === 1, { what: from, timeoutMs: 30_000, intervalMs: 5 });
  t.afterEach(async () => {
    await Promise.all([one, two, three].map((each) => each.query("rollback; reset all")));
    await one.query("update accounts set balance = 100");
  });

  for (const [begin, name] of [
    [repeatable, "r"],
    [serializable, "s"],
  ] as const) {
    await t.test(`${begin}: only the shards that it needs join`, async (t) => {
      // SERIALIZABLE may be ordered after a later commit. For REPEATABLE READ, see shard-late-snapshots.test.ts.
      const change = () => two.query(`${add(b, 7)}; ${add(otherB, 0)}`);
      await (begin === repeatable && change());
      t.equal(await run(one, `${begin}; select value from settings where name = 'limit'`), "5");
      await (begin === serializable && change());
      await two.query("insert into settings values (random()::text)");
      t.equal(await run(one, `savepoint s; ${add(c, 1)}; rollback to s; ${add(c, 2)}`), "ok");
      t.same(await openBranches(), [1, 0, 1]);
      t.equal(await run(one, "select sum(balance) from accounts"), "1209");
      t.equal(await run(one, `commit; ${get(c)}`), "102");
    });

    await t.test(`${begin}: half of a transfer is never seen, and the next attempt works`, async (t) => {
      const attempt = async (session: pg.Client) => {
        const before = await run(session, `${begin}; ${first(a, `${name}_half`)} /* ${randomUUID()} */`);
        await three.query(transfer);
        const after = await run(session, get(b));
        await session.query("commit");
        return after === "40001" ? after : Number(before) + Number(after);
      };
      t.same([await attempt(one), await attempt(one), await attempt(two)], ["40001", 200, 200]);
    });

    await t.test(`${begin}: nor a write without the row that it was computed from`, async (t) => {
      t.equal(await run(one, `${begin}; ${first(a, `${name}_cause`)}`), "100");
      await two.query(add(a, 1));
      await two.query(`begin; ${get(a)}; ${add(b, 1)}; commit`);
      t.equal(await run(one, get(b)), "40001");
    });

    await t.test(`${begin}: also if the writer's function has read that row`, async (t) => {
      t.equal(await run(one, `${begin}; ${first(a, `${name}_gathered`)}`), "100");
      await two.query(add(a, 1));
      await two.query(`update accounts set balance = total() where id = ${b}`);
      t.equal(await run(one, get(b)), "40001");
    });

    await t.test(`${begin}: a transaction that writes nowhere doesn't matter`, async (t) => {
      t.equal(await run(one, `${begin}; ${first(a, `${name}_reader`)}`), "100");
      await two.query(add(a, 1));
      await two.query(`begin; ${get(a)}; ${get(b)}; commit`);
      t.equal(await run(one, get(b)), "100");
    });

    await t.test(`${begin}: functions and single statements read all shards`, async (t) => {
      t.equal(await run(one, `${begin}; select total() as ${name}_block`), "1200");
      t.equal(await run(one, "commit"), "ok");
      const later = `${begin}; ${first(b, `${name}_function`)}; select total()`;
      t.match(await run(one, later), /^(1200|40001)$/);
      t.equal(await run(one, `rollback; ${later}`), "1200", "at the latest when it is repeated");
      await one.query(`commit; set default_transaction_isolation = '${begin.split("level ")[1]}'`);
      for (const text of [`select total() as ${name}_alone`, "select sum(balance) from accounts"]) {
        t.same([await run(one, text), await run(one, text), await run(one, text)], ["1200", "1200", "1200"]);
      }
      t.equal(await run(one, "update accounts set balance = 1"), "ok");
    });
  }

  await t.test("write skew over two shards", async (t) => {
    const skew = async (begin: string) => {
      await one.query(`${begin}; ${get(a)}; ${add(b, -1)}`);
      await two.query(`${begin}; ${get(b)}; ${add(a, -1)}`);
      return [await run(one, "commit"), await run(two, "commit")];
    };
    t.same(await skew(serializable), ["ok", "40001"]);
    t.same(await skew(repeatable), ["ok", "ok"], "control");
  });

  for (const modes of ["", " read only"]) {
    await t.test(`two readers${modes} don't see two commits in opposite orders`, async (t) => {
      const begin = `${serializable}${modes}; ${modes === "" ? "select 1 as fork" : "select 1 as read_only_fork"}`;
      const [onA, onB] = [first(a, "fork"), first(b, "fork")];
      await one.query(`${begin}; ${onA}`);
      await two.query(`${begin}; ${onB}`);
      // Two sessions, because the commits of one session have an order.
      for (const key of [a, b]) {
        await (await client()).query(`${serializable}; ${add(key, 1)}; commit`);
      }
      t.same([await run(one, onB), await run(two, onA)], ["101", "101"]);
      t.same([await run(one, "commit"), await run(two, "commit")], ["40001", "40001"]);
      await one.query(`${begin}; ${onA}; ${onB}`);
      await three.query(`${serializable}; ${add(otherB, 1)}; commit`);
      t.equal(await run(one, "commit"), "ok", "the next attempt isn't disturbed by a write of another row");
    });
  }

  await t.test("row locks with LIMIT extend the snapshot, and are checked like other reads", async (t) => {
    const next = "select id from accounts where balance = 100 order by id limit 1 for update skip locked";
    t.equal(await run(one, `${serializable}; ${first(b, "queue")}; ${next}`), "1");
    t.equal(await run(two, `${serializable}; ${next}`), "2");
    await one.query(add(1, 1));
    t.equal(await run(one, "commit"), "ok");
    t.equal(await run(two, `${add(2, 1)}; commit`), "40001");
  });

  await t.test("a READ ONLY transaction reaches a second shard", async (t) => {
    t.equal(await run(one, `${serializable} read only; ${first(b, "report")}; ${get(c)}; commit`), "ok");
    t.equal(await run(one, `${serializable} read only deferrable; ${get(b)}; ${get(c)}`), "0A000");
    await one.query("rollback");
    const writesFirst = `${serializable}; ${add(b, 1)}; set transaction read only; table settings; commit`;
    t.equal(await run(one, writesFirst), "ok", "home decides although it has only read");
  });

  await t.test("a transaction on one shard keeps PostgreSQL's rules", async (t) => {
    await one.query(`${serializable}; ${first(b, "alone")}`);
    await two.query(`${serializable}; ${add(b, 1)}; ${add(c, -1)}; commit`);
    t.equal(await run(one, `${add(otherB, 1)}; commit`), "ok", "what it has read may be outdated");
  });

  await t.test("while a distributed transaction waits for its decision", async (t) => {
    const admin = (await servers[0]?.connect("", "app")) as pg.Client;
    const whileUndecided = async (text: string, work: (decide: () => Promise<void>) => Promise<void>) => {
      await admin.query("begin; lock quorate.decisions in share mode");
      const committed = run(one, `${serializable}; ${add(a, 1)}; ${text}; commit`);
      await until("pg_locks where not granted", 0);
      t.same(await counts("pg_prepared_xacts"), [0, 1, 0]);
      await work(async () => {
        await admin.query("rollback");
        t.equal(await committed, "ok");
      });
    };
    await whileUndecided(get(b), async (decide) => {
      t.equal(
        await run(two, `${serializable}; ${add(b, 1)}; commit`),
        "40001",
        "nobody overwrites its reads",
      );
      t.equal(await run(two, `${serializable}; ${add(otherB, 1)}; commit`), "ok", "control");
      await decide();
    });
    await two.query(`${serializable}; ${first(b, "before")}; ${add(otherB, 1)}`);
    await whileUndecided(add(b, 1), async (decide) => {
      t.equal(await run(two, "commit"), "40001", "no writer commits that has read what it overwrites");
      const reads = [run(two, `${serializable}; ${get(b)}`), run(three, `${repeatable}; ${get(b)}`)];
      await poll(async () => (await counts("pg_locks where not granted"))[1] === 2, {
        what: "both readers to wait",
        timeoutMs: 30_000,
      });
      await decide();
      t.same(await Promise.all(reads), ["40001", "101"], "a SERIALIZABLE reader of its row begins again");
    });
  });

  await t.test("LOCK TABLE before the snapshot leaves no predicate locks behind", async (t) => {
    t.equal(
      await run(one, `${serializable}; lock accounts; ${get(b)}; ${get(c)}; ${add(a, 1)}; commit`),
      "ok",
    );
    t.same(await counts("pg_locks where mode = 'SIReadLock'"), [0, 0, 0]);
  });
});
