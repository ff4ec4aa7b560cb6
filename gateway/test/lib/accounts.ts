/** A sharded and a plain database with a table of each kind, for functions and triggers that use other shards. */
import type { Test } from "tap";
import { startTwins } from "./twins.ts";

export const fn = (head: string, body: string, options = ""): string =>
  `create function ${head} language plpgsql ${options} as $$ ${body} $$`;

export const state = [
  "select * from accounts order by 1",
  "select * from notes order by 1, 2",
  "select * from totals order by 1",
  "select * from plans order by 1",
];
export const tenants = [1, 2, 3, 4, 5, 6];

/** Its result shows the order of the rows. */
export const mixIn = "update totals set total = (total * 7 + new.tenant) % 100003 where name = 'notes'";

export async function startAccounts(t: Test) {
  const twins = await startTwins(t, { asSuperuser: true });
  const { same, errorsOf } = twins;
  await t.test("the schema", async (t) => {
    await same(t, [
      "create table accounts (tenant int primary key, balance int not null check (balance >= 0))",
      "create table notes (tenant int, id int, body text, primary key (tenant, id))",
      "create table totals (name text primary key, total int not null)",
      "create table audit (id serial, tenant int)",
      "create table plans (name text primary key, uses int not null)",
    ]);
    for (const sql of [
      "select quorate.shard_table('accounts', 'tenant')",
      "select quorate.shard_table('notes', 'tenant')",
      "select quorate.reference_table('plans')",
    ]) {
      t.equal(await errorsOf(sql), "");
    }
    await same(t, [
      "insert into accounts select n, 100 from generate_series(1, 12) n",
      "insert into totals values ('notes', 0)",
      "insert into plans values ('free', 0)",
    ]);
  });
  /** Creates a table on both sides, and shards it by its tenant. */
  async function sharded(t: Test, name: string, columns: string): Promise<void> {
    await same(t, [`create table ${name} (tenant int not null, ${columns})`]);
    t.equal(await errorsOf(`select quorate.shard_table('${name}', 'tenant')`), "");
  }

  return { twins, same, errorsOf, sharded };
}
