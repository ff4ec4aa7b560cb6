/** What must be true of contents.sql and later.sql, once this release has opened them. */
import { codeOf, poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type pg from "pg";
import type { Test } from "tap";
import { type Rows, reader, rowsAt, type Stored } from "./archive.ts";

export const limits = { timeoutMs: 180_000, intervalMs: 250 };

export const column = async (client: pg.Client, text: string): Promise<string[]> =>
  (await client.query({ text, rowMode: "array" })).rows.map(([first]) => String(first));

/** A materialized table refuses reads while a restored cluster fills it again. */
const unlessFilling = (error: unknown): Promise<false> =>
  codeOf(error) === "55000" ? Promise.resolve(false) : Promise.reject(error);

export async function checkRows(test: Test, url: string, expected: Rows): Promise<void> {
  test.equal(expected["tasks"]?.length, 28, "control: the release has answered with its rows");
  const rows = await poll(() => rowsAt(url).catch(unlessFilling), { what: "all tables", ...limits });
  test.same(rows, expected, "every table has the same rows");
  await withClient(url, async (client) => {
    test.same(await column(client, "select convert_from(lo_get(object), 'UTF8') from files"), ["contents"]);
    await client.query("set enable_seqscan = off");
    test.same(await column(client, `select id from things where doc @> '{"n": 2}' order by id`), ["2", "7"]);
  });
  const login = new URL(url);
  [login.username, login.password] = [reader.name, reader.password];
  await withClient(login.href, async (client) => {
    await client.query("set app.tenant = 2");
    test.same(
      await column(client, "select body from notes"),
      ["três 2"],
      "a role's password, grant and policy",
    );
  });
}

async function checkIds(test: Test, client: pg.Client): Promise<void> {
  const all = (sql: string): Promise<string[]> => column(client, sql);
  await client.query(
    "insert into tasks (tenant_id, project_id) select i, 100 + i from generate_series(1, 8) i",
  );
  test.same(await all("select count(distinct id) from tasks"), ["36"], "no shard draws an id twice");
  test.same(await all("insert into things default values returning id > 10"), ["true"]);
  for (const tenant of [1, 2]) {
    const own = `from outbox where tenant_id = ${tenant}`;
    test.same(await all(`select txid_status(tx) ${own}`), ["committed"]);
    await client.query(`insert into outbox (tenant_id, body) values (${tenant}, 'new')`);
    test.same(await all(`select body ${own} order by tx`), ["old", "new"], "transaction ids go on rising");
  }
}

/** Each object that only some formats have. */
async function checkRareObjects(test: Test, client: pg.Client, format: number): Promise<void> {
  const all = (sql: string): Promise<string[]> => column(client, sql);
  if (format === 2) {
    await client.query("insert into counters select i, 2 from generate_series(5, 8) i");
    test.same(await all("select sum(n) from history"), ["12"], "a statement trigger sees each row once");
  }
  if (format === 3) {
    await client.query("insert into cache values (1, 1), (2, 1)");
    test.same(await all("update cache set n = n + 1 returning n"), ["2", "2"], "an unlogged table");
  }
  if (format >= 4) {
    await client.query("insert into votes values (8, 1, 1); delete from polls where id in (1, 3)");
    test.same(await all("select count(*) from votes"), ["16"], "a far foreign key cascades");
    await test.rejects(client.query("insert into votes values (2, 1, 9)"), { code: "23503" });
    test.same(await all("select id from polls where tenant_id is null"), ["6"]);
  }
}

export function checkWrites(test: Test, url: string, { format, isSharded }: Stored): Promise<void> {
  return withClient(url, async (client) => {
    const all = (sql: string): Promise<string[]> => column(client, sql);
    await checkIds(test, client);
    // The trigger has taken 1 for each of a tenant's five tasks, the last of them just now.
    test.same(await all("select charge(1, 10)"), ["85"], "a declared function and trigger");
    test.same(await all("select charge(2, 10)"), ["85"]);
    await test.rejects(client.query("insert into tasks (tenant_id, project_id) values (2, 999)"), {
      code: "23503",
    });
    await client.query("update weights set weight = 10 where label = 'x1'");
    const weights = "select sum(weight) from tasks join weights using (label) group by tenant_id";
    test.same(await all(weights), Array(8).fill("15"), "each shard has the reference table");
    await client.query("alter table tasks add priority int not null default 2");
    await client.query("create index on tasks (tenant_id, priority)");
    test.same(await all("select sum(priority) from tasks"), ["72"], "a migration of the old tables");
    if (isSharded) {
      await checkRareObjects(test, client, format);
      await client.query("update tasks set cost = 2 where label = 'later'");
      const sum = async (): Promise<boolean> =>
        Number((await all("select sum from costs where label = 'later'"))[0]) === 8;
      await poll(sum, { what: "the materialized table to follow its source", ...limits });
    }
  });
}
