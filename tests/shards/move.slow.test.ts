// needs: postgres
/** quorate move and alter on real shards, whose sequences, followers and sidecars take part. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { rest } from "@quorate/lab/load/pace.ts";
import { test } from "tap";

test("tables that have rows become sharded and get a wider column, while orders come in", async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 2 });
  const shown = async (...args: string[]): Promise<string> => {
    const { stdout, stderr } = await cluster.try(...args);
    t.comment(`$ quorate ${args.join(" ")}\n${stdout}${stderr}`);
    return stdout + stderr;
  };
  await cluster.sql(`
    create table customers (id serial primary key, name text not null);
    create table orders (customer_id int not null references customers, id int generated always as identity, primary key (customer_id, id))`);
  await cluster.sql(`
    insert into customers (name) select 'customer ' || n from generate_series(1, 10000) n;
    insert into orders (customer_id) select id from customers, generate_series(1, 10)`);

  t.match(await shown("move", "customers"), /add --key, --to or --reference/);
  t.match(await shown("move", "customers", "--key", "id", "--database", "postgres"), /has no shards/);
  t.match(await shown("move", "customers", "--key", "id"), /could refer to a row on another shard/);
  const move = ["move", "customers=id", "orders", "--key", "customer_id"];
  t.match(await shown(...move, "--dry-run"), /public.orders +single, on s1 +sharded by customer_id/);
  t.match(await cluster.run("workflow", "list"), /no workflows/);

  let [ordered, isOver] = [0, false];
  const load = withClient(cluster.url, async (client) => {
    for (; !isOver; ordered++) {
      await client.query("begin");
      const { rows } = await client.query("insert into customers (name) values ('new') returning id");
      await client.query("insert into orders (customer_id) values ($1)", [rows[0].id]);
      await rest(20);
      await client.query("commit");
    }
  }).catch((error: unknown) => t.error(error, "the client gets no error"));
  const order = async (kind: string, wanted: RegExp): Promise<void> => {
    // On a busy machine, a pause may exceed the default limit of two seconds.
    const limit = kind === "switch" || kind === "reverse" ? ["--max-pause", "9s"] : [];
    t.match(await shown("workflow", kind, ...limit), wanted);
    const before = ordered;
    await poll(() => ordered > before + 20, { what: "more orders", timeoutMs: 60_000 });
  };
  t.match(await shown(...move, "--throttle", "1GB"), /no differences/);
  t.match(await cluster.run("workflow", "show", "--json"), /"most_bytes_per_second": 1073741824/);
  await order("switch", /the new side serves/);
  await order("reverse", /the old side serves/);
  await order("switch", /the new side serves/);
  await order("compare", /no differences/);
  await order("complete", /it is complete/);
  t.match(await shown("alter", "orders", "ADD COLUMN note text"), /cannot make the change/);
  t.match(await shown("alter", "orders", "ALTER COLUMN id TYPE bigint"), /id integer +id bigint/);
  await order("switch", /the new side serves/);
  await order("complete", /it is complete/);
  const rename = ["alter", "customers", "ALTER name TYPE text USING upper(name)"];
  t.match(await shown(...rename, "--back", "ALTER name TYPE text", "--dry-run"), /all checks have passed/);
  t.match(await shown(...rename, "--one-way"), /can't be reversed/);
  await order("switch", /the new side serves/);
  await order("reverse", /it goes one way/);
  await order("complete", /it is complete/);
  isOver = true;
  await load;

  const sql = "select count(*)::int as n from orders join customers c on c.id = customer_id";
  const countOnEach = () =>
    Promise.all(
      cluster.names.map(async (name) => (await cluster.query<{ n: number }>(name, sql))[0]?.n ?? 0),
    );
  const [first = 0, second = 0] = await countOnEach();
  t.same([first + second, Math.min(first, second) > 40_000], [100_000 + ordered, true]);
  await cluster.run("switchover", "--shard", "s2");
  t.same(await countOnEach(), [first, second], "a follower has the same rows");
});
