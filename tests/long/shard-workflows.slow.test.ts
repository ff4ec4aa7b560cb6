// needs: postgres
// timeout: 30 minutes
/**
 * Each kind of workflow inside a sharded database, on two shards of three nodes, while a client writes. Leaders die and hand
 * over, all shards are restored in the middle of each workflow, and a user's logical slot must lose nothing.
 * QUORATE_KINDS: which of alter, materialize and reshard follow the move.
 */
import { messageOf, poll, sleep } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { type Test, test } from "tap";

const kinds = (process.env["QUORATE_KINDS"] ?? "alter,materialize,reshard").split(",");
const patience = { timeoutMs: 240_000, intervalMs: 500 };

const schema = `
  create table shops (shop int primary key, orders int not null default 0);
  create table orders (shop int references shops, n int, amount int not null, primary key (shop, n));
  create table journal (n int primary key);
  create function count_order() returns trigger language plpgsql as
    'begin update shops set orders = orders + 1 where shop = new.shop; return null; end';
  create trigger counts after insert on orders for each row execute function count_order();
  create publication feed for table journal`;
const sums = "select shop, count(*), sum(amount) from orders group by shop";

/** Each of its transactions writes an order, and a row of the journal at home. */
class Writer {
  readonly acknowledged: number[] = [];
  readonly #errors: string[] = [];
  readonly #running: Promise<void>;
  #isOver = false;

  constructor(url: string) {
    this.#running = this.#run(url);
  }

  async #run(url: string): Promise<void> {
    for (let n = 0; !this.#isOver; await sleep(200)) {
      await withClient(url, async (client) => {
        for (; !this.#isOver; await sleep(100)) {
          await client.query(
            `insert into orders values (${++n % 20}, ${n}, ${n % 7}); insert into journal values (${n})`,
          );
          this.acknowledged.push(n);
        }
      }).catch((error: unknown) => this.#errors.push(messageOf(error)));
    }
  }

  async progress(): Promise<void> {
    const wanted = this.acknowledged.length + 10;
    const seen = (): string => this.#errors.slice(-3).join("; ");
    await poll(() => this.acknowledged.length >= wanted, { what: "more commits", ...patience, seen });
  }

  stop(): Promise<void> {
    this.#isOver = true;
    return this.#running;
  }
}

/** Adds the journal's rows that the user's slot has, and confirms them. A slot that nobody reads is not copied to followers. */
async function consume(cluster: ShardedCluster, seen: Set<string>): Promise<void> {
  const changes = await cluster.query<{ lsn: string; data: Buffer }>(
    "s1",
    "select lsn, data from pg_logical_slot_peek_binary_changes('users', null, null, 'proto_version', '1', 'publication_names', 'feed')",
  );
  for (const { data } of changes.filter((each) => each.data.toString("latin1", 0, 1) === "I")) {
    seen.add(data.toString("hex"));
  }
  const last = changes.at(-1);
  await (last && cluster.query("s1", `select pg_replication_slot_advance('users', '${last.lsn}')`));
}

const rowsOf = (cluster: ShardedCluster, sql: string): Promise<unknown[][]> =>
  withClient(cluster.url, async (client) => (await client.query({ text: sql, rowMode: "array" })).rows);

async function checkRows(t: Test, cluster: ShardedCluster, acknowledged: readonly number[]): Promise<void> {
  const stored = new Set((await rowsOf(cluster, "select n from orders")).flat());
  t.same(
    acknowledged.filter((n) => !stored.has(n)),
    [],
    "no acknowledged order is lost",
  );
  const halves = "select n from orders full join journal j using (n) where shop is null or j.n is null";
  t.same(await rowsOf(cluster, halves), [], "no transaction is half there");
  const miscounted =
    "select shop from shops s where orders <> (select count(*) from orders o where o.shop = s.shop)";
  t.same(await rowsOf(cluster, miscounted), [], "the trigger has counted each order once");
}

/** It may still be filled, or lag. */
async function untilSumsAreRight(cluster: ShardedCluster): Promise<void> {
  const wanted = String(await rowsOf(cluster, `${sums} order by 1`));
  let last = "";
  const probe = async (): Promise<boolean> => {
    last = await rowsOf(cluster, "select shop, count, sum from sales order by 1").then(String, messageOf);
    return last === wanted;
  };
  await poll(probe, { what: "the sums", ...patience, seen: () => last });
}

test("workflows across leader changes and restores", async (t) => {
  const cluster = await ShardedCluster.start(t, { nodes: 3, backup: true });
  await cluster.sql(schema);
  await cluster.sql("insert into shops select generate_series(0, 19)");
  await cluster.query(
    "s1",
    "select pg_create_logical_replication_slot('users', 'pgoutput', false, false, true)",
  );
  const writer = new Writer(cluster.url);
  const journal = new Set<string>();
  let isConsuming = true;
  const consumer = (async () => {
    for (; isConsuming; await sleep(1_000)) {
      await consume(cluster, journal).catch(() => undefined); // its leader may be dead
    }
  })();
  const stop = (): Promise<unknown> => {
    isConsuming = false;
    return Promise.all([writer.stop(), consumer]);
  };
  t.teardown(stop);

  /** A command may fail while a leader is being replaced. */
  const insist = async (...words: string[]): Promise<string> => {
    let last = "";
    const attempt = async (): Promise<string | false> => {
      const { code, stdout, stderr } = await cluster.try(...words);
      last = stdout + stderr;
      t.comment(`quorate ${words.join(" ")}: ${code === 0 ? "done" : stderr.trim()}`);
      return code === 0 && `${last}.`;
    };
    return poll(attempt, { what: words.join(" "), ...patience, intervalMs: 3_000, seen: () => last });
  };

  const changeLeader = async (name: string, how: "kill" | "switchover"): Promise<void> => {
    const shard = cluster.shard(name);
    await shard.waitUntilWhole(patience.timeoutMs);
    const before = await shard.leader();
    const hasCopy = (id: string) =>
      withClient(shard.superuser(id, "postgres"), async (client) => {
        const sql = "select from pg_replication_slots where slot_name = 'users' and not temporary";
        return (await client.query(sql)).rowCount === 1;
      });
    for (const id of name === "s1" ? shard.ids : []) {
      await poll(() => hasCopy(id), { what: `the user's slot on ${id}`, ...patience });
    }
    await (how === "kill" ? shard.killPostgres(before) : insist("switchover", "--shard", name));
    await shard.waitForLeader((id) => id !== before, patience.timeoutMs);
    await writer.progress();
  };

  const restore = (t: Test, check: (copy: ShardedCluster) => Promise<unknown>) =>
    t.test("a restored copy", async (t) => {
      const copy = await ShardedCluster.prepare(t);
      const acknowledged = [...writer.acknowledged];
      await cluster.waitUntilWhole(patience.timeoutMs);
      const { name } = JSON.parse((await insist("backup", "now", "--json")).replace(/\}[^}]*$/, "}"));
      const place = ["--into", copy.dir, "--base-port", String(copy.basePort), "--nodes", "1"];
      await cluster.run("restore", "--to-name", name, ...place);
      await copy.up();
      await checkRows(t, copy, acknowledged);
      await check(copy);
    });

  const compare = async (t: Test, name: string): Promise<void> => {
    t.match(await insist("workflow", "compare", name), /no differences/);
    await checkRows(t, cluster, [...writer.acknowledged]);
  };

  /** One leader dies during the copy. The other hands over while the new side serves, and the way back must stay open. */
  const drive = (name: string, [dies, handsOver]: readonly [string, string], ...start: string[]) =>
    t.test(name, async (t) => {
      await cluster.run(...start, "--no-wait");
      await changeLeader(dies, "kill");
      await compare(t, name);
      await insist("workflow", "switch", name);
      await changeLeader(handsOver, "switchover");
      await restore(t, (copy) =>
        copy.sql("alter table orders add note text; insert into orders values (1, -1, 1), (2, -2, 1)"),
      );
      await insist("workflow", "reverse", name);
      await writer.progress();
      await insist("workflow", "switch", name);
      await compare(t, name);
      await insist("workflow", "complete", name);
    });

  const move = ["move", "shops", "orders", "--key", "shop", "--name", "move"];
  const dryRun = await cluster.try("move", "shops", "orders", "journal=n", "--key", "shop", "--dry-run");
  t.match(dryRun, { code: 1, stderr: /publication "feed"/ });
  t.match(dryRun.stdout + dryRun.stderr, /cost: .*trigger "counts"/, "an undeclared trigger is no obstacle");
  await drive("move", ["s1", "s2"], ...move, "--declare", "count_order");
  if (t.passing() && kinds.includes("alter")) {
    await drive("alter", ["s2", "s1"], "alter", "orders", "ALTER amount TYPE bigint", "--name", "alter");
  }
  if (t.passing() && kinds.includes("materialize")) {
    await t.test("materialize", async (t) => {
      await cluster.run("materialize", "sales", sums, "--name", "sales", "--no-wait");
      await changeLeader("s1", "kill");
      await compare(t, "sales");
      await changeLeader("s2", "switchover");
      await restore(t, async (copy) => {
        await copy.sql("insert into orders values (1, -1, 1), (2, -2, 1)");
        await untilSumsAreRight(copy);
      });
      await compare(t, "sales");
      await insist("workflow", "cancel", "sales");
    });
  }
  if (t.passing() && kinds.includes("reshard")) {
    const merge = ["reshard", "merge", "s1,s2", "--into", "s2"];
    await cluster.sql("create publication wide for table orders");
    t.match(await cluster.try(...merge, "--dry-run"), { code: 1, stderr: /publication "wide"/ });
    await cluster.sql("drop publication wide");
    await drive("reshard-app", ["s2", "s1"], ...merge);
  }

  await stop();
  await consume(cluster, journal);
  t.same(
    [[journal.size]],
    await rowsOf(cluster, "select count(*)::int from journal"),
    "the user's slot has given every row",
  );
  t.same(await cluster.prepared(), []);
  for (const name of cluster.names) {
    const slots = await cluster.query(
      name,
      "select slot_name from pg_replication_slots where slot_type = 'logical'",
    );
    t.same(
      slots,
      name === "s1" ? [{ slot_name: "users" }] : [],
      `the workflows have left no slot on ${name}`,
    );
  }
});
