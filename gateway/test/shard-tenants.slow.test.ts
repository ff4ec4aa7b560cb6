// needs: postgres
/** Whether a statement is refused never depends on the shard of its key. */
import { codeOf } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

const run = (body: string, returns = "trigger"): string =>
  `returns ${returns} language plpgsql as $$ begin ${body}; return null; end $$`;

const schema = `
  create table plans (id int primary key, price int); create table audit (what text);
  create table shops (id int primary key, plan int references plans, n int default 0);
  create table events (shop int, what text); create table inbox (shop int);
  select quorate.reference_table('plans'), quorate.shard_table('shops', 'id'), quorate.shard_table('events', 'shop');
  insert into plans values (1, 10); insert into audit values ('first'); insert into shops select n, 1 from generate_series(1, 9) n;
  create function act() ${run("execute new.what")};
  create trigger act after insert on events for each row execute function act();
  create function for_shop(shop int, what text) ${run("execute what", "int")};
  select quorate.shard_function('for_shop(int, text)', 'shop');
  create function plain(what text) ${run("execute what", "int")};
  create function count_up() ${run("update shops set n = n + 1 where id = new.shop")};
  select quorate.shard_function('count_up()', null)`;

const outcome = (work: Promise<unknown>): Promise<string | undefined> => work.then(() => "ok", codeOf);

test("tenants at home and away", async (t) => {
  const shards = await startShards(t);
  const [app, other] = [await shards.client(), await shards.client()];
  await app.query(schema);
  const [atHome, away] = (await shards.onEach("select array_agg(id order by id) from shops")) as number[][];
  const tenants = [atHome, away].map(([key = 0, neighbour = 0] = []) => ({ key, neighbour }));
  const attempt = async (text: string): Promise<string | undefined> => {
    await app.query("begin");
    return outcome(app.query(text)).finally(() => app.query("rollback"));
  };
  const expect = async (text: string, wanted: string): Promise<void> => {
    const found: unknown[] = [];
    for (const { key, neighbour } of tenants) {
      found.push(await attempt(text.replaceAll("KEY", `${key}`).replaceAll("NEIGHBOUR", `${neighbour}`)));
    }
    t.same(found, [wanted, wanted], text);
  };

  for (const [use, wanted] of [
    ["select from plans", "ok"],
    ["insert into events values (KEY, 'select')", "ok"],
    ["insert into audit values ('x')", "ok"],
    ["insert into audit values ('x') returning 1", "ok"],
    ["select from audit", "ok"],
    ["select pg_notify('a', 'b')", "ok"],
    ["notify a", "ok"],
    ["select pg_advisory_xact_lock(1)", "ok"],
    ["select from plans for update", "ok"],
    ["create temp table scratch ()", "QR011"],
  ] as const) {
    await expect(`insert into events values (KEY, $u$${use}$u$)`, wanted);
    await expect(`select for_shop(KEY, $u$${use}$u$)`, wanted);
    await expect(`select plain($u$${use}$u$) from shops where id = KEY`, wanted);
    await expect(`select plain($u$${use}$u$)`, "ok");
  }
  await expect("select plain('select from audit') from shops, audit where id = KEY", "ok");
  await expect("select plain('select from audit') from shops", "ok");
  await expect("select pg_advisory_xact_lock(id) from shops where id = KEY", "ok");

  const joined = "select from shops s join plans p on p.id = s.plan where s.id = KEY";
  await expect(`${joined} for update`, "ok");
  for (const { key } of tenants) {
    await app.query(`begin; ${joined.replace("KEY", `${key}`)} limit 1 for update`);
    for (const { neighbour } of tenants) {
      const rival = other.query(`${joined.replace("KEY", `${neighbour}`)} for update nowait`);
      t.equal(await outcome(rival), "55P03", "the plan is locked on all shards");
    }
    await app.query("rollback");
  }
  await expect(`${joined} for update of s`, "ok");
  await expect(`${joined} for update of p`, "ok");
  await expect(`${joined} for share`, "ok");
  await expect("select from shops s, audit where s.id = KEY for update of s", "ok");
  await expect("select from shops s, audit where s.id = KEY for share", "0A000");
  await expect("select for_shop(KEY, 'select') from audit", "0A000");
  await expect(
    "insert into events values (KEY, 'select'); update events set shop = NEIGHBOUR where shop = KEY",
    "ok",
  );
  await expect("select for_shop(KEY, 'select'), for_shop(NEIGHBOUR, 'select')", "0A000");
  for (const { key, neighbour } of tenants) {
    const save = (to: number) =>
      outcome(app.query({ name: "save", text: "update shops set id = $1 where id = $2", values: [to, key] }));
    t.same([await save(key), await save(key), await save(neighbour)], ["ok", "ok", "23505"]);
  }

  await t.test("two tenants, also if they are neighbours", async () => {
    const serializable = "set transaction isolation level serializable";
    const repeatable = "set transaction isolation level repeatable read";
    const read = (key: string) => `select from shops where id = ${key}`;
    const computed = (key: string) => `insert into events values (abs(${key}), 'select')`;
    await expect(`${read("KEY")}; ${read("NEIGHBOUR")}`, "ok");
    await expect(
      `${serializable}, read only; set local quorate.snapshot = local; ${read("KEY")}; ${read("NEIGHBOUR")}`,
      "ok",
    );
    for (const level of [serializable, repeatable]) {
      await expect(`${level}; ${read("KEY")}; update shops set n = 1 where id = KEY; table plans`, "ok");
      await expect(`${level}; select from shops where id in (KEY, NEIGHBOUR)`, "ok");
      await expect(`${level}; insert into events values (KEY, 'select'), (NEIGHBOUR, 'select')`, "ok");
      for (const second of [read("NEIGHBOUR"), computed("NEIGHBOUR"), "table audit", "table shops"]) {
        await expect(`${level}; ${read("KEY")}; ${second}`, "ok");
      }
      await expect(`${level}; table audit; ${read("KEY")}`, "ok");
    }
    for (const level of [serializable, repeatable, `${repeatable}; set local quorate.snapshot = local`]) {
      await expect(`${level}; table plans; ${read("KEY")}; ${computed("KEY")}; table plans`, "ok");
      await expect(`${level}; ${computed("KEY")}; ${read("KEY")}`, "ok");
      await expect(`${level}; table audit; insert into inbox values (KEY)`, "ok");
    }
    const all = "select from shops";
    await expect(`${repeatable}; select from shops where id in (KEY, NEIGHBOUR); ${all}`, "ok");
    await expect(`${repeatable}; select from shops, audit where id = KEY; ${all}`, "ok");
    await expect(
      `${repeatable}; insert into events values (KEY, 'select'), (NEIGHBOUR, 'select'); ${all}`,
      "ok",
    );
    await expect(`${repeatable}, read only; ${read("KEY")}; ${read("NEIGHBOUR")}`, "ok");
    await expect(
      `${repeatable}; set local quorate.snapshot = always; ${read("KEY")}; ${read("NEIGHBOUR")}`,
      "ok",
    );
    for (const [at, { key, neighbour }] of [...tenants, ...tenants, ...tenants].entries()) {
      await app.query(`set default_transaction_isolation = '${at < 4 ? "serializable" : "repeatable read"}'`);
      await app.query("begin");
      const found = [];
      for (const id of [key, key, neighbour]) {
        found.push(await outcome(app.query(read("$1"), [id])));
      }
      t.same(found, ["ok", "ok", "ok"], "by default, and with known statements");
      await app.query("rollback");
    }
    await app.query("reset default_transaction_isolation");

    const both = "select id from shops where id in (KEY, NEIGHBOUR)";
    await expect(`${both} limit 1 for update skip locked`, "ok");
    await expect(`${both} limit 1 for share`, "ok");
    await expect(`select from (${both} for update) s`, "ok");
    await expect(`${both} limit 1 for share of shops`, "ok");
    await expect(`${both} offset 1 for key share`, "ok");
    await expect(`select from (${both}) s limit 1 for share`, "ok");
    await expect("select from shops a, shops b where a.id = KEY and b.id = NEIGHBOUR for share", "0A000");
    await expect("select ctid from shops where id in (KEY, NEIGHBOUR)", "0A000");
    await expect("select plain('table audit') from shops where id in (KEY, NEIGHBOUR)", "ok");
    await expect("insert into audit select id from shops where id = KEY", "ok");
    await expect(`${both} order by id for update`, "ok");
    await expect(`${both} limit 1`, "ok");
    await expect(`${read("KEY")} limit 1 for update`, "ok");
  });

  await t.test("a policy that reads a single table", async () => {
    await app.query(`create table secrets (shop int); select quorate.shard_table('secrets', 'shop');
      alter table secrets enable row level security, force row level security; create view audited as table audit;
      create policy own on secrets using (true)`);
    for (const [table, wanted] of [
      ["audit", "QR011"],
      ["audited", "QR011"],
      ["plans", "ok"],
    ] as const) {
      await app.query(`alter policy own on secrets using (exists (table ${table}))`);
      await expect("select from secrets where shop = KEY", wanted);
      await expect("insert into secrets values (KEY)", wanted);
    }
    await expect("select from secrets, audit where shop = KEY", "ok");
  });

  await t.test("a declaration can be taken back", async (t) => {
    await app.query(
      "create trigger count_up after insert on events for each row execute function count_up()",
    );
    const insert = "insert into events values (2, 'select')";
    t.equal(await attempt(insert), "ok");
    await app.query("begin; select quorate.unshard_function('count_up()')");
    t.equal(await outcome(app.query(insert)), "ok", "it was only a hint");
    await app.query("rollback");
  });

  for (const level of ["serializable", "repeatable read"]) {
    await t.test(`a ${level} transaction reads a reference table first`, async (t) => {
      const transact = async (last: number, key: number, first: string, meanwhile = "select") => {
        await app.query("select from shops where id = $1", [last]);
        await app.query(`begin isolation level ${level}`);
        const now = "select now()::text";
        await app.query(first, first.includes("$1") ? [1] : []);
        const { rows } = await app.query(now);
        await other.query(meanwhile);
        const found = await outcome(app.query("update shops set plan = 1 where id = $1", [key]));
        if (found === "ok") {
          t.same((await app.query(now)).rows, rows);
        }
        t.equal(
          ((await app.query("commit")) as pg.QueryResult).command,
          found === "ok" ? "COMMIT" : "ROLLBACK",
        );
        return found;
      };
      for (const first of ["select from plans", "select from plans where id = $1", "select 1"]) {
        for (const [last, key] of [
          [1, 1],
          [1, 2],
          [2, 1],
          [2, 2],
        ] as const) {
          t.equal(await transact(last, key, first), "ok", `${first}, after ${last} for ${key}`);
        }
      }
      t.equal(await transact(1, 2, "select from plans", "update plans set price = price + 1"), "40001");
      for (const first of [
        "select from shops where id = $1",
        "select from plans for share",
        "declare c cursor for table plans",
      ]) {
        t.equal(await transact(1, 2, first), "ok", `after "${first}" it uses both shards`);
      }
    });
  }
});
