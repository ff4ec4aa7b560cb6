// needs: postgres
/** The commands of docs/diagnose.md on shards behind a standalone gateway, at a large size, and with suspension. */
import { descendants, poll, sendSignal } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import t from "tap";
import { connect, observerOf } from "../lib/incidents.ts";

await t.test("shards", async (t) => {
  const cluster = await ShardedCluster.start(t);
  const { ask, until, shown } = observerOf(cluster.dir);
  await cluster.sql("create table orders (tenant int, id int, total int, primary key (tenant, id))");
  await cluster.sql("select quorate.shard_table('orders', 'tenant')");
  await cluster.sql("create index orders_total on orders (total)");
  await cluster.sql("insert into orders select i, 1, i from generate_series(1, 40) i");
  const tenantOn = async (shard: string): Promise<number> => {
    const sql = "select min(tenant) from orders";
    return Number((await quorate("psql", "--dir", cluster.dir, "--shard", shard, "--", "-Atc", sql)).stdout);
  };
  const [one, other] = await Promise.all([tenantOn("s1"), tenantOn("s2")]);
  const update = (tenant: number): string => `update orders set total = 0 where tenant = ${tenant}`;

  await t.test("a hot tenant", async (t) => {
    const client = await connect(t, cluster.url, "shop");
    for (const tenant of [1, 2, 3]) {
      await client.query(`select total from orders where tenant = ${tenant}`);
    }
    for (let each = 0; each < 20; each++) {
      await client.query("select pg_sleep(0.3), total from orders where tenant = 17");
    }
    const isHot = ({ check }: { readonly check: string }): boolean => check === "tenants";
    t.match(
      (await until("doctor", {}, ({ findings }) => findings.some(isHot))).findings.find(isHot)?.summary,
      /tenant 17 on s/,
    );
    t.match((await ask("doctor", { hideLiterals: true })).findings.find(isHot)?.summary, /^One tenant on s/);
    await shown(t, "doctor");
  });

  await t.test("a chain of waits crosses them", async (t) => {
    const [root, middle, last] = await Promise.all([
      connect(t, cluster.url, "billing"),
      connect(t, cluster.url, "checkout"),
      connect(t, cluster.url, "shop"),
    ]);
    await root.query("begin");
    await root.query(update(other));
    await middle.query("set lock_timeout = '10min'");
    await middle.query("begin");
    await middle.query(update(one));
    const crossed = middle.begin(update(other));
    const waited = last.begin(update(one));
    const { trees } = await until("locks", {}, ({ blocked, gaps }) => blocked === 2 && gaps.length === 0);
    const query = "update orders set total = ? where tenant = ?";
    t.match(trees, [
      {
        session: { application: "billing", state: "idle in transaction", query },
        holds: [{ shard: "s2", object: "a row of public.orders" }],
        waiters: [
          {
            session: { application: "checkout", query, backends: [{ shard: "s1" }, { shard: "s2" }] },
            waiters: [{ session: { application: "shop", query }, waitsFor: { shard: "s1" } }],
          },
        ],
      },
    ]);
    t.equal(
      (await until("sessions", {}, ({ total }) => total <= 3)).total,
      3,
      "a transaction on two shards is one session",
    );
    await shown(t, "locks");
    await shown(t, "sessions");
    await ask("session cancel", { id: trees[0]?.waiters[0]?.waiters[0]?.session.id ?? "" });
    t.equal(await waited, "57014");
    const again = last.begin(update(one));
    await ask("session end", { id: trees[0]?.waiters[0]?.session.id ?? "" });
    t.same([await crossed, await again], ["57P01", "ok"], "its locks on both shards are gone");
    await ask("session end", { id: trees[0]?.session.id ?? "" });
    // A server process that its gateway has closed is listed by itself until it has exited.
    t.same(
      (await until("sessions", {}, ({ total }) => total <= 1)).sessions.map(({ application }) => application),
      ["shop"],
    );
  });

  await t.test("a session hasn't ended while one of its server processes hangs with its locks", async (t) => {
    const hang = async (application: string, tenant: number): Promise<string> => {
      const client = await connect(t, cluster.url, application);
      await client.query("begin");
      await client.query(update(tenant));
      const [session] = (await until("sessions", { application }, ({ total }) => total === 1)).sessions;
      for (const { pid } of session?.backends ?? []) {
        process.kill(Number(pid), "SIGSTOP");
        t.teardown(() => void sendSignal(Number(pid), "SIGCONT"));
      }
      return session?.id ?? "";
    };
    const [id, ofMany] = [await hang("export", one), await hang("mailer", other)];
    const endAll = ask("session end-all", { application: "mailer", yes: true });
    await t.rejects(ask("session end", { id }), /was told to end, but still runs/);
    t.match(await endAll, { ended: 0, stillRunning: [ofMany] });
  });

  await t.test("an index that only one shard uses is used", async (t) => {
    const useOf = async () =>
      (await until("indexes", {}, ({ gaps }) => gaps.length === 0)).indexes.find(
        ({ name }) => name === "public.orders_total",
      )?.use;
    t.equal(await useOf(), "unused", "control");
    const sql =
      "set enable_seqscan = off; select * from orders where total = 7; select pg_stat_force_next_flush()";
    await quorate("psql", "--dir", cluster.dir, "--shard", "s2", "--", "-c", sql);
    t.equal(await useOf(), "used");
    t.same(
      (await ask("tables", {})).tables.map(({ name }) => name),
      ["public.orders"],
    );
    t.same((await ask("doctor", {})).gaps, []);
  });

  await t.test("while a shard is down, the views fail, and the commands say what is missing", async (t) => {
    const [client, leaked] = [
      await connect(t, cluster.url, "monitor"),
      await connect(t, cluster.url, "mailer"),
    ];
    await leaked.query("begin");
    await leaked.query(update(one));
    const down = cluster.shard("s2");
    const postmasters = down.ids.map((id) => down.postmasterPid(id));
    const frozen = postmasters.flatMap((pid) => [pid, ...descendants(pid).map((each) => each.pid)]);
    const signal = (name: NodeJS.Signals) => frozen.map((pid) => sendSignal(pid, name));
    t.teardown(() => void signal("SIGCONT"));
    signal("SIGSTOP");
    t.equal(await client.begin("select count(*) from pg_stat_activity"), "55000");
    const names = ["sessions", "locks", "vacuum", "tables", "indexes", "doctor"] as const;
    for (const [at, { gaps }] of (await Promise.all(names.map((name) => ask(name, {})))).entries()) {
      t.match(JSON.stringify(gaps), /"name":"s2/, String(names[at]));
    }
    t.match(await ask("session end-all", { application: "mailer", yes: true }), { ended: 1, gaps: [{}] });
    t.not(await leaked.begin("commit"), "ok");
  });
});

await t.test("10,000 tables, and a server whose connections are all taken", async (t) => {
  const cluster = await TestCluster.start(t, { nodes: 1, zones: "a", settings: { max_connections: "30" } });
  const { until, shown } = observerOf(cluster.dir);
  const owner = await connect(t, cluster.url("n1"), "owner");
  await owner.query(`do $$ begin for i in 1..10000 loop
    execute format('create table t%s (id int primary key)', i); if i % 200 = 0 then commit; end if; end loop; end $$`);
  t.equal((await until("tables", {}, ({ gaps }) => gaps.length === 0)).total, 10_000);
  await shown(t, "indexes", "--limit", "2");
  const opened = await Promise.allSettled(
    Array.from({ length: 30 }, () => connect(t, cluster.url("n1"), "batch")),
  );
  t.match(
    opened.find(({ status }) => status === "rejected"),
    { reason: { code: "53300" } },
    "control",
  );
  // Those that were refused have taken places for a moment.
  for (let left = 30; left > 0; left--) {
    await connect(t, cluster.url("n1"), "batch").catch(() => undefined);
  }
  t.match(
    (await shown(t, "doctor")).stdout,
    /PostgreSQL on n1 has \d+ of at most 27 connections.\s+batch at 127/,
  );
});

await t.test("looking at a cluster neither keeps it awake nor wakes it", async (t) => {
  const cluster = await TestCluster.start(t, { nodes: 1, zones: "a" });
  const { ask } = observerOf(cluster.dir);
  await withClient(cluster.superuser("n1"), (client) => client.query("create table kept (id int)"));
  await done(t, cluster, "cluster", "suspend", "--after", "10s");
  const look = async () => {
    await done(t, cluster, "logs");
    return (await ask("doctor", {})).suspended;
  };
  await poll(look, { what: "the cluster to suspend itself", timeoutMs: 90_000, intervalMs: 500 });
  for (const name of ["sessions", "locks", "tables", "vacuum"] as const) {
    t.has(await ask(name, {}), { suspended: true }, name);
  }
  t.equal((await cluster.pictureOf("n1")).role, "suspended");
});
