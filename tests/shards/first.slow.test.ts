// needs: postgres, alone
// timeout: 40 minutes
/**
 * A local cluster gets its first shard under load, or one database that is its own only shard.
 */
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange, poll } from "@quorate/common";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { type Test, test } from "tap";
import { endedAt } from "../lib/interrupted.ts";
import {
  done,
  finishWorkflow,
  type Growing,
  Orders,
  shardDatabase,
  spreadOrders,
  valuesAt,
} from "./lib/growth.ts";

const limits = { timeoutMs: 240_000, intervalMs: 1_000 };

type Local = Growing & { readonly dir: string };

/** A directory, and ports for two shards. */
async function prepare(t: Test): Promise<Local & { readonly place: string[] }> {
  const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  chmodSync(dir, 0o755);
  const here = (...words: string[]) => quorate(...words.toSpliced(1, 0, "--dir", dir));
  const inDir = (...words: string[]) =>
    words.includes("--") ? here(...words) : quorate(...words, "--dir", dir);
  t.teardown(async () => {
    if (!t.passing()) {
      t.comment((await inDir("logs", "--postgres")).stdout.slice(-30_000));
    }
    await inDir("down");
    rmSync(dir, { recursive: true, force: true });
  });
  return { dir, url: "", quorate: inDir, place: ["--base-port", String(await freePortRange(2))] };
}

const withUrl = async (on: Local): Promise<Local> => ({ ...on, url: (await done(on, "url")).trim() });

async function start(t: Test, nodes: number, ...more: string[]): Promise<Local> {
  const on = await prepare(t);
  const up = ["up", "--detach", "--nodes", String(nodes), ...on.place, ...more];
  await done(on, ...up);
  return withUrl(on);
}

const backUp = (on: Local) =>
  poll(async () => (await on.quorate("backup", "now")).code === 0, { what: "backups", ...limits });

async function restoredCopy(t: Test, on: Local): Promise<Local> {
  const copy = await prepare(t);
  await done(on, "restore", "latest", "--into", copy.dir, "--nodes", "1", ...copy.place);
  await done(copy, "up", "--detach");
  return withUrl(copy);
}

const asSuperuser = async (on: Local, sql: string, ...more: string[]): Promise<string> =>
  (await done(on, "psql", "--superuser", ...more, "--", "-qAt", "-v", "ON_ERROR_STOP=1", "-c", sql)).trim();

test("a cluster gets its first shard", async (t) => {
  const on = await start(t, 3);
  const orders = await Orders.start(t, on.url);
  await done(on, "role", "create", "shop");
  await asSuperuser(on, "grant execute on function quorate.status() to shop");

  t.match(await on.quorate("shard", "add"), {
    code: 1,
    stderr: /earlier release.*--accept-limits/s,
  });
  t.match(JSON.parse(await done(on, "shard", "add", "--dry-run", "--json")), { steps: { length: 4 } });
  t.match(await on.quorate("shard", "add", "east", "--accept-limits"), { code: 1, stderr: /s and a number/ });
  t.equal(await asSuperuser(on, "show max_prepared_transactions"), "0", "a refusal changes nothing");
  // Each attempt gets further, because what has been done has no steps.
  for (const step of [2, 8, 2, 2]) {
    t.match(await endedAt(step, ["shard", "add", "s2", "--accept-limits", "--dir", on.dir]), /^(SIGKILL|0)$/);
  }
  t.match(JSON.parse(await done(on, "shard", "add", "s2", "--accept-limits", "--json")), { joined: true });
  t.same(await orders.check(t, "after shard add"), [], "clients notice nothing");
  t.equal((await withUrl(on)).url, on.url);
  t.equal(
    await asSuperuser(on, "select count(*) from pg_roles where rolname = 'shop'", "--shard", "s2"),
    "1",
  );

  await backUp(on);
  await t.test("until a database is sharded, home alone is the restore", async (t) => {
    const copy = await restoredCopy(t, on);
    t.same(await valuesAt(copy.url, "select count(*) > 20 from orders"), [true]);
    t.match(await copy.quorate("shard", "list"), { code: 1, stderr: /has no shards/ });
  });

  const lowIdsSql = `select count(*) > 0 from pg_proc where pronamespace = 'quorate'::regnamespace and oid < 16384`;
  t.same(await valuesAt(on.url, lowIdsSql), [true], "control: single-user mode has made the extension");
  await valuesAt(on.url, "create view positions as select quorate.commit_lsn()");
  t.match(await on.quorate("database", "shard", "app"), { code: 1, stderr: /view .*positions depends on/ });
  await valuesAt(on.url, "drop view positions");
  await spreadOrders(t, on, orders);
  t.same(await valuesAt(on.url, lowIdsSql), [false]);
  for (const shard of ["main", "s2"]) {
    const sql = "select has_function_privilege('shop', 'quorate.status()', 'execute')";
    t.equal(await asSuperuser(on, sql, "--shard", shard), "t", `the grant is on ${shard}`);
  }

  await done(on, "switchover", "--shard", "main");
  t.same(await orders.check(t, "after a switchover"), []);
  await orders.stop();
  await t.test("both shards are restored", async (t) => {
    const [copy, sql] = [await restoredCopy(t, on), "select count(*), sum(total) from orders"];
    t.same(await valuesAt(copy.url, sql), await valuesAt(on.url, sql));
  });
  await done(on, "down");
  await done(on, "up", "--detach");
  t.same(await valuesAt(on.url, "select min(total) from orders where id < 20"), [2]);
});

test("so does one whose nodes have joined", async (t) => {
  const on = await start(t, 2, "--as-machines");
  const orders = await Orders.start(t, on.url);
  await done(on, "shard", "add", "--accept-limits");
  await orders.check(t, "after shard add"); // two nodes can't restart unnoticed
  await spreadOrders(t, on, orders);
  await done(on, "node", "add", "--shard", "s2");
  t.match(JSON.parse(await done(on, "status", "--shard", "s2", "--json")).nodes.at(-1), { id: "s2n3" });
  await orders.stop();
  await done(on, "down");
  await done(on, "up", "--detach");
  t.same(await valuesAt(on.url, "select min(total) from orders where id < 20"), [2]);
});

test("a database that is its own only shard is altered online", async (t) => {
  const on = await start(t, 1);
  const orders = await Orders.start(t, on.url);
  t.match(await on.quorate("database", "shard", "app"), {
    code: 1,
    stderr: /earlier release.*--accept-limits/s,
  });
  await shardDatabase(t, on, orders, "--accept-limits");
  t.equal(await asSuperuser(on, "show max_prepared_transactions"), "0", "it has needed no restart");
  t.match(
    JSON.parse(await done(on, "status", "--json")),
    { leader: "n1" },
    "and has the status of a cluster",
  );
  await finishWorkflow(on, "alter", "orders", "ALTER total TYPE bigint");
  t.same(await orders.check(t, "after the alter"), []);
  await orders.stop();

  await backUp(on);
  await t.test("its copy is whole, under another name", async (t) => {
    const copy = await restoredCopy(t, on);
    await valuesAt(copy.url, "alter table orders add note text");
    await finishWorkflow(copy, "alter", "orders", "ALTER total TYPE numeric");
    const sql = "select count(*) from orders";
    t.same(await valuesAt(copy.url, sql), await valuesAt(on.url, sql));
  });

  await t.test("so is its branch", async (t) => {
    const copy = await prepare(t);
    await done(on, "branch", "--into", copy.dir, ...copy.place);
    const { url } = await withUrl(copy);
    await valuesAt(url, "alter table orders add note text");
    t.same(await valuesAt(url, "insert into orders default values returning total"), ["1"]);
  });

  await done(on, "shard", "add", "--accept-limits");
  await done(on, "shard", "remove", "s2");
  t.match(JSON.parse(await done(on, "status", "--json")), { leader: "n1" }, "a first shard can be given up");
  await valuesAt(on.url, "insert into orders default values");
});
