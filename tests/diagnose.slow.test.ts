// needs: postgres
/** Incidents are staged on the production layout, and diagnosed with the commands of docs/diagnose.md. */
import { poll, run, sendSignal } from "@quorate/common";
import { tellToEnd } from "@quorate/control/insight/end-all.ts";
import { joinSessions } from "@quorate/control/insight/join-sessions.ts";
import { takeSnapshot } from "@quorate/control/insight/snapshot.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";
import { connect, observerOf } from "./lib/incidents.ts";

const cluster = await TestCluster.start(t, { settings: { max_prepared_transactions: "2" } });
const leader = (await cluster.waitUntilWhole()).leader ?? "";
const follower = cluster.ids.find((id) => id !== leader) ?? "";
const [first = "", second = ""] = cluster.gatewayUrls;
const { ask, until, shown } = observerOf(cluster.dir);
const onLeader = (sql: string) =>
  withClient({ connectionString: cluster.url(leader) }, (client) => client.query(sql));
const isWhole = ({ gaps }: { readonly gaps: readonly unknown[] }): boolean => gaps.length === 0;

await onLeader(`create table orders (id int primary key, customer int, total int, note text) with (autovacuum_enabled = off);
  insert into orders select i, i % 100, i, 'new' from generate_series(1, 20000) i;
  create index orders_customer on orders (customer); create index orders_total on orders (total); analyze orders`);

await t.test("a healthy cluster gives no noise", async (t) => {
  const { findings } = await until(
    "doctor",
    {},
    (seen) => isWhole(seen) && seen.findings.every(({ check }) => check !== "node"),
  );
  // The test's cluster makes no backups, and its machine may be busy.
  t.same(
    findings.filter(({ check }) => check !== "status"),
    [],
  );
  t.same((await until("sessions", {}, (seen) => isWhole(seen) && seen.total === 0)).sessions, []);
});

await t.test("a lock pile-up", async (t) => {
  const holder = await connect(t, first, "billing");
  await holder.query("begin; update orders set note = 'a secret' where id = 1");
  const migration = await connect(t, cluster.url(leader), "migrate");
  const migrated = migration.begin("alter table orders add column paid boolean");
  await until("locks", {}, ({ blocked }) => blocked === 1);
  const writers = await Promise.all(Array.from({ length: 24 }, () => connect(t, second, "shop")));
  const written = writers.map((each, at) =>
    each.begin(`update orders set total = total + 1 where id = ${at + 2}`),
  );
  const { trees, waitingForPool } = await until(
    "locks",
    {},
    (seen) => isWhole(seen) && seen.blocked + seen.waitingForPool === 25 && seen.blocked > 3,
  );
  t.match(trees, [
    {
      session: {
        kind: "client",
        application: "billing",
        state: "idle in transaction",
        address: "127.0.0.1",
        query: /note = \? where id = \?$/,
      },
      holds: [{ mode: "RowExclusiveLock", object: "table public.orders", node: leader }],
      blocks: 25 - waitingForPool,
      waiters: [
        { session: { kind: "direct", application: "migrate" }, waitsFor: { mode: "AccessExclusiveLock" } },
      ],
    },
  ]);
  const id = trees[0]?.session.id ?? "";
  const target = trees[0]?.session.target ?? "";
  t.equal(trees[0]?.command, `quorate session end ${target}`);
  t.match(
    (await shown(t, "locks")).stdout,
    new RegExp(`Session ${target} blocks .*sessions wait up to`, "s"),
  );
  t.notMatch(JSON.stringify(await ask("sessions", {})), "secret", "queries have no constants");
  t.match(
    (await until("tables", {}, isWhole)).tables,
    [{ name: "public.orders" }],
    "sizes don't wait for the lock",
  );
  await until("doctor", {}, ({ findings }) => findings[0]?.check === "locks");
  t.match(await shown(t, "doctor"), {
    code: 2,
    stdout: /^CRITICAL .*billing at 127\.0\.0\.1.*\n +Run: quorate session end \w+/s,
  });

  await t.rejects(ask("session cancel", { id }), /no statement to cancel/);
  t.match(await shown(t, "session", "end", target), { code: 0 });
  t.equal(await migrated, "ok");
  // On a slow machine, those that wait for the pool may have been refused meanwhile.
  t.ok((await Promise.all(written)).filter((code) => code === "ok").length >= 24 - waitingForPool);
  t.not(await holder.begin("commit"), "ok");
  t.same((await onLeader("select note from orders where id = 1")).rows, [{ note: "new" }]);
  await t.rejects(ask("session end", { id }), { code: "no_session" }, "the id isn't used again");
  t.match(
    cluster.ids.map((node) => cluster.log(node, "sidecar")).join(),
    new RegExp(`${id}.*an operator ends a session`),
  );
});

await t.test("cancel and end reach their own client only", async (t) => {
  const [pooled, next, direct] = await Promise.all([
    connect(t, first, "pooled"),
    connect(t, first, "next"),
    connect(t, cluster.url(follower), "direct"),
  ]);
  const activeId = async (application: string): Promise<string> =>
    (
      await until(
        "sessions",
        { application, state: "active" },
        (seen) => isWhole(seen) && seen.sessions[0]?.backends.length,
      )
    ).sessions[0]?.id ?? "";
  let id = "";
  for (const [client, application] of [
    [direct, "direct"],
    [pooled, "pooled"],
  ] as const) {
    const slept = client.begin("select pg_sleep(600)");
    id = await activeId(application);
    await ask("session cancel", { id });
    t.same([await slept, await client.begin("select 1")], ["57014", "ok"], application);
  }
  // The pool gives out the connection that was used last. This statement outlives one cancel request.
  const stubborn = next.begin(`do $$ begin perform pg_sleep(600);
    exception when query_canceled then perform pg_sleep(600); end $$`);
  const nextId = await activeId("next");
  await ask("session end", { id });
  t.not(await pooled.begin("select 1"), "ok");
  t.equal(await activeId("next"), nextId, "the client that has its server connection now goes on");
  await ask("session end", { id: nextId });
  t.equal(await stubborn, "57P01");
  t.equal((await onLeader("select from pg_stat_activity where wait_event = 'PgSleep'")).rowCount, 0);
});

await t.test("a prepared transaction blocks readers on a follower", async (t) => {
  const gid = "it's \u001b[2J";
  await onLeader(`begin; lock orders; prepare transaction 'it''s \u001b[2J'`);
  const reader = await connect(t, cluster.url(follower), "report");
  const read =
    reader.begin(`do $$ begin while not exists (select from pg_locks where mode = 'AccessExclusiveLock') loop perform pg_sleep(0.1); end loop;
    perform from orders; end $$`);
  const { trees } = await until("locks", {}, (seen) => isWhole(seen) && seen.blocked === 1);
  t.match(trees, [
    { session: { kind: "prepared", application: gid }, waiters: [{ waitsFor: { node: follower } }] },
  ]);
  t.notMatch(JSON.stringify(await ask("locks", { hideLiterals: true })), "2J");
  const { stdout } = await shown(t, "locks");
  t.notMatch(stdout, "\u001b");
  const command = stdout.trim().split("\n").at(-1) ?? "";
  await run("sh", ["-c", `quorate() { "$0" "${quorateBin}" "$@"; }; ${command}`, process.execPath], {
    timeoutMs: 120_000,
  });
  t.equal(await read, "ok", "the command that is shown ends it");
});

await t.test("a follower holds vacuum back, and is the only one that uses an index", async (t) => {
  const report = await connect(t, cluster.url(follower), "report");
  await report.query(
    "set enable_seqscan = off; select total from orders where customer = 7; select pg_stat_force_next_flush()",
  );
  await report.query("begin isolation level repeatable read; select count(note) from orders");
  await onLeader("update orders set note = 'old'");
  const { holders, tables } = await until(
    "vacuum",
    {},
    (seen) => isWhole(seen) && seen.holders.length === 1 && seen.tables[0]?.deadRows,
  );
  t.match(holders, [
    { kind: "session", node: follower, onFollower: true, session: { application: "report" } },
  ]);
  t.match(tables, [{ name: "public.orders", autovacuum: false }]);
  t.match((await shown(t, "vacuum")).stdout, `on the follower ${follower} holds vacuum back`);

  const { indexes } = await until("indexes", {}, isWhole);
  t.has(Object.fromEntries(indexes.map(({ name, use, followerScans }) => [name, [use, followerScans]])), {
    "public.orders_customer": ["used", 1],
    "public.orders_total": ["unused", 0],
  });
  const [orders] = (
    await until("tables", {}, (seen) => isWhole(seen) && (seen.tables[0]?.deadRows ?? 0) >= 20_000)
  ).tables;
  const [{ total, heap }] = (
    await onLeader(
      "select pg_total_relation_size('orders')::int as total, pg_relation_size('orders')::int as heap",
    )
  ).rows;
  t.equal(orders?.totalBytes, total, "the size is PostgreSQL's");
  t.ok(
    Math.abs((orders?.bloatBytes ?? 0) / heap - 0.5) < 0.1,
    `half of it is bloat: ${orders?.bloatBytes} of ${heap}`,
  );
  t.ok((orders?.growth?.bytes ?? 0) > heap / 3, "it has grown since the first look");
  await shown(t, "tables");
  await shown(t, "indexes");
  await ask("session end", { id: holders[0]?.name ?? "" });
  t.same((await until("vacuum", {}, (seen) => seen.holders.length === 0)).holders, []);
  await onLeader("alter table orders reset (autovacuum_enabled)");
});

await t.test("a connection leak", async (t) => {
  const leaked = [];
  for (let count = 0; count < 50; count++) {
    const client = await connect(t, count % 2 === 0 ? first : second, "mailer");
    await client.query(`select total from orders where id = ${count}`);
    leaked.push(client);
  }
  const { clients } = await until("sessions", {}, (seen) => isWhole(seen) && seen.states.idle === 50);
  t.match(clients[0], {
    application: "mailer",
    count: 50,
    withServer: 0,
    lastQuery: "select total from orders where id = ?",
  });
  t.match((await shown(t, "sessions", "--limit", "3")).stdout, /mailer +app@app +50 /);
  const { findings } = await until("doctor", {}, (seen) =>
    seen.findings.some(({ check }) => check === "leak"),
  );
  t.match(
    findings.find(({ check }) => check === "leak"),
    { command: "quorate sessions --application mailer", cause: /quorate session end-all/ },
  );

  leaked.push(await connect(t, cluster.url(follower), "mailer"));
  const [busy, other] = [await connect(t, first, "mailer"), await connect(t, first, "shop")];
  await busy.query("begin; select 1");
  await t.rejects(ask("session end-all", { yes: true }), {
    code: "bad_option",
    message: /at least one filter/,
  });
  await t.rejects(ask("session end-all", { idleFor: "soon" }), { code: "bad_option" });
  await t.rejects(ask("session end-all", { idleFor: "1s", state: "active" }), { code: "bad_option" });
  for (const filter of [
    { idleFor: "1h" },
    { address: "192.0.2.1" },
    { database: "x" },
    { user: "postgres" },
  ]) {
    const { matched } = await ask("session end-all", { ...filter, yes: true });
    t.equal(matched, 0, JSON.stringify(filter));
  }
  const words = ["session", "end-all", "--application", "mailer", "--state", "idle", "--idle-for", "1ms"];
  t.match(await shown(t, ...words), { code: 1, stdout: /would end 51 sessions.*add --yes/s });
  t.equal((await until("sessions", { application: "mailer" }, isWhole)).total, 52, "nothing was ended");

  // A session that no longer matches when its gateway or its node is told to end it is spared.
  const found = await poll(
    async () => {
      const all = joinSessions(await takeSnapshot(cluster.open));
      const own = all.filter(({ session }) => session.application === "mailer");
      return own.length === 52 && own;
    },
    { what: "all of its sessions to be listed", timeoutMs: 90_000 },
  );
  t.same((await tellToEnd(found, { idleMs: 3_600_000 })).told, [], "not idle for so long");
  t.same((await tellToEnd(found, { state: "active" })).told, [], "in another state");

  t.match(await shown(t, ...words, "--yes"), { code: 0, stdout: /^Ended \d+ session|^No session matches/ });
  t.notOk((await Promise.all(leaked.map((each) => each.begin("select 1")))).includes("ok"));
  t.same([await busy.begin("select 1"), await other.begin("select 1")], ["ok", "ok"]);
  const endRest = async () => {
    const asJson = ["--application", "mailer", "--yes", "--json", "--dir", cluster.dir];
    const result = JSON.parse((await quorate("session", "end-all", ...asJson)).stdout);
    return (result.matched > 0 || isWhole(result)) && result;
  };
  t.match(await poll(endRest, { what: "the gateway to answer", timeoutMs: 90_000 }), {
    confirmed: true,
    matched: 1,
    ended: 1,
    sessions: [{ state: "idle in transaction" }],
  });
  t.equal(
    (await onLeader("select from pg_stat_activity where usename = 'app' and state = 'idle in transaction'"))
      .rowCount,
    0,
  );
});

await t.test("what doesn't answer is named, and no index is called unused then", async (t) => {
  const gateway = await cluster.gatewayPid();
  sendSignal(gateway, "SIGSTOP");
  const { gaps } = await ask("locks", {}).finally(() => sendSignal(gateway, "SIGCONT"));
  t.match(
    gaps.find(({ name }) => name === cluster.ids[0]),
    { kind: "gateway" },
  );
  const postmaster = cluster.postmasterPid(follower);
  sendSignal(postmaster, "SIGSTOP");
  const seen = await ask("indexes", {}).finally(() => sendSignal(postmaster, "SIGCONT"));
  t.match(
    seen.gaps.find(({ name }) => name === follower),
    { kind: "node" },
  );
  t.same(
    seen.indexes.filter(({ use }) => use === "unused"),
    [],
  );
});
