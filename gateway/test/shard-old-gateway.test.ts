// needs: postgres
/** During a rolling upgrade, a gateway of the last release meets shards of this one. */
import { pathToFileURL } from "node:url";
import { createLogger } from "@quorate/common";
import { ensureSources, lastRelease, whyNoRelease } from "@quorate/lab/machines/releases.ts";
import pg from "pg";
import { test } from "tap";
import { startShards } from "./lib/shards.ts";

const code = (head: string, body: string): string =>
  `create function ${head} language plpgsql as $$ begin ${body}; end $$`;

test("a gateway of the last release serves calls", {
  skip: (await whyNoRelease(lastRelease)) ?? false,
}, async (t) => {
  const { addresses, client } = await startShards(t);
  const app = await client();
  await app.query(`create table accounts (tenant int primary key, balance int);
    create table users (id int primary key); create table log (n int);
    select quorate.shard_table('accounts', 'tenant'), quorate.reference_table('users');
    ${code("give(t int, other int) returns void", "update accounts set balance = balance + 1 where tenant = other and pg_backend_pid() > 0")};
    select quorate.shard_function('give(int, int)', 't');
    ${code("give_all() returns void", "update accounts set balance = balance + 1")};
    ${code("sign_up() returns trigger", "insert into accounts values (new.id, 0); return null")};
    create trigger signs after insert on users for each row execute function sign_up()`);
  await app.query("insert into users values (1), (2)");

  const root = pathToFileURL(`${await ensureSources(lastRelease)}/gateway/src/`);
  const { parseConfig } = await import(new URL("config/config.ts", root).href);
  const { startSingle } = await import(new URL("start.ts", root).href);
  const config = parseConfig({
    listen: { host: "127.0.0.1", port: 0 },
    authentication: { method: "trust" },
    transport: "net",
    ...addresses,
  });
  const gateway = await startSingle({ config, log: createLogger({ name: "old", level: "warn" }) });
  const old = new pg.Client({ host: "127.0.0.1", port: gateway.port, user: "app", database: "app" });
  await old.connect();
  t.teardown(() => old.end().then(() => gateway.close()));
  for (const sql of [
    "select give(2, 2)",
    "do $$ begin update accounts set balance = balance + 10; insert into log values (1); end $$",
    "select give(2, 1)",
    "select give_all()",
    "insert into users values (3)",
  ]) {
    await t.resolves(old.query(sql), sql);
  }
  await app.query("select give_all()");
  const { rows } = await old.query("select balance from accounts order by tenant");
  t.same(rows, [{ balance: 13 }, { balance: 13 }, { balance: 1 }]);

  // This setting allows no calls, so home forwards the statements of a block.
  for (const [column, sender] of [
    ["by_old", old],
    ["by_new", app],
  ] as const) {
    const block = (value: string): string =>
      `do $$ begin alter table accounts add ${column} int; update accounts set ${column} = ${value};
      create unique index on accounts (${column}); end $$`;
    await sender.query("set standard_conforming_strings = off");
    await t.rejects(sender.query(block("tenant % 2")), { code: "23505" }, `${column}: a duplicate is found`);
    await sender.query(block("tenant * 2"));
    const filled = await sender.query(`select ${column} as n from accounts order by tenant`);
    t.same(filled.rows, [{ n: 2 }, { n: 4 }, { n: 6 }], `${column}: the block has written all shards`);
  }
});
