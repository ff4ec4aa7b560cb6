// needs: postgres
/** quorate materialize on real shards, whose leaders change while orders come in. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";

test("sums and a copy stay equal to their queries", async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 2 });
  const shown = async (...args: string[]): Promise<string> => {
    const { stdout, stderr } = await cluster.try(...args);
    t.comment(`$ quorate ${args.join(" ")}\n${stdout}${stderr}`);
    return stdout + stderr;
  };
  await cluster.sql(
    "create table orders (id serial primary key, customer int not null, day date not null, total numeric(10, 2))",
  );
  await cluster.sql("select quorate.shard_table('orders', 'id')");
  await cluster.sql(
    "insert into orders select -n, n % 1000, date '2026-12-01' + n % 3, n % 97 / 4.0 from generate_series(1, 50000) n",
  );

  const sums = "SELECT day, count(*), sum(total) FROM orders GROUP BY day";
  const copy = "SELECT customer, id, total FROM orders WHERE total > 20";
  t.match(
    await shown("materialize", "sales", "SELECT day, avg(total) FROM orders GROUP BY day"),
    /cannot have the aggregate avg/,
  );
  t.match(await shown("materialize", "sales", sums, "--dry-run"), /sum +sum\(total\)\n.*nothing was changed/);
  t.match(await cluster.run("workflow", "list"), /no workflows/);

  let [ordered, isOver] = [0, false];
  const load = withClient(cluster.url, async (client) => {
    for (; !isOver; ordered++) {
      await client.query("insert into orders (customer, day, total) values ($1, '2026-12-03', 21)", [
        ordered % 1000,
      ]);
      await client.query("update orders set customer = customer + 1, total = total + 1 where id = $1", [
        -ordered,
      ]);
    }
  }).catch((error: unknown) => t.error(error, "the client gets no error"));
  t.match(await shown("materialize", "sales", sums), /no differences/);
  t.match(await shown("materialize", "large_orders", copy, "--key", "customer"), /no differences/);
  for (const shard of cluster.names) {
    await cluster.run("switchover", "--shard", shard);
    const before = ordered;
    await poll(() => ordered > before + 50, { what: "more orders", timeoutMs: 60_000 });
  }
  isOver = true;
  await load;

  await withClient(cluster.url, async (client) => {
    const linesOf = async (sql: string): Promise<string> =>
      (await client.query(sql)).rows
        .map((row) => JSON.stringify(row))
        .sort()
        .join();
    for (const [query, read] of [
      [sums, "select day, count, sum from sales"],
      [copy, "select customer, id, total from large_orders"],
    ] as const) {
      const wanted = await linesOf(query);
      await poll(async () => (await linesOf(read)) === wanted, { what: read, timeoutMs: 120_000 });
    }
  });
  await poll(
    async () => (await cluster.run("workflow", "list")).match(/following +equal +up to date/g)?.length === 2,
    { what: "both to be up to date", timeoutMs: 120_000 },
  );
  await shown("workflow", "list");
  t.match(await shown("workflow", "show", "materialize-sales"), /until "quorate workflow cancel/);
  t.match(await shown("workflow", "compare", "materialize-sales"), /no differences/);
  t.match(await shown("workflow", "switch", "materialize-sales"), /has no sides/);
  t.match(await shown("move", "orders", "--key", "customer"), /the source of one/);
  t.match(await shown("shard", "add"), /has materialised tables/);
  t.match(await shown("reshard", "merge", "s1,s2", "--into", "s1"), /has materialised tables/);
  for (const table of ["sales", "large_orders"]) {
    t.match(await shown("workflow", "cancel", `materialize-${table}`), /it is cancelled/);
  }
  await cluster.sql("truncate orders");
});
