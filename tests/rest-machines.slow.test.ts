// needs: postgres
// timeout: 30 minutes
/** `quorate rest on` where CI has no time for it: on machines, and with shards. */
import { get } from "node:https";
import { json } from "node:stream/consumers";
import { freePort } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { ask } from "@quorate/lab/servers/rest.ts";
import { test } from "tap";
import { OnMachines } from "./lib/on-machines.ts";

test("all shards get the roles", async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 1 });
  const port = await freePort();
  const url = `http://127.0.0.1:${port}`;
  await cluster.sql(
    "create table marks (id serial primary key, n int); select quorate.shard_table('marks', 'id')",
  );
  await cluster.run(
    "rest",
    "on",
    "--set",
    "anonRole=anon",
    "--set",
    `port=${port}`,
    "--set",
    "read=eventual",
  );
  await cluster.sql("grant all on marks, marks_id_seq to anon");
  const rows = Array.from({ length: 20 }, (_, n) => ({ n }));
  t.same(
    (await ask(url, "POST /marks?select=n&order=n", rows, { prefer: "return=representation" })).body,
    rows,
  );
  t.same((await ask(url, "GET /marks?select=n&order=n")).body, rows);
});

test("a body is on all shards or on none, while leaders change", async (t) => {
  const cluster = await ShardedCluster.start(t, { shards: 2, nodes: 3 });
  const port = await freePort();
  const url = `http://127.0.0.1:${port}`;
  await cluster.run("rest", "on", "--set", "anonRole=anon", "--set", `port=${port}`);
  await cluster.sql(
    "create table marks (id int, n int); select quorate.shard_table('marks', 'id'); grant all on marks to anon",
  );
  const outcomes: string[] = [];
  let running = true;
  const load = ["minimal", "minimal", "representation", "representation"].map(async (kind) => {
    while (running) {
      const n = outcomes.push("") - 1;
      const { status, body } = await ask(
        url,
        "POST /marks",
        [n, n + 1, n + 2].map((id) => ({ id, n })),
        { prefer: `return=${kind}` },
      );
      outcomes[n] = status === 201 ? "" : body.code;
    }
  });
  try {
    for (const name of cluster.names) {
      await cluster.run("switchover", "--shard", name);
    }
    t.same(outcomes.filter(Boolean), []);
    for (const shard of cluster.names.map((name) => cluster.shard(name))) {
      const leader = await shard.leader();
      shard.killPostgres(leader);
      await shard.waitForLeader((id) => id !== leader);
      await cluster.waitUntilWhole();
    }
  } finally {
    running = false;
    await Promise.all(load);
  }
  t.comment(`${outcomes.length} requests; errors: ${outcomes.filter(Boolean)}`);
  const stored = Map.groupBy<number, { n: number }>((await ask(url, "GET /marks")).body, ({ n }) => n);
  const allowed = (code: string) => ({ "": [3], "08007": [0, 3] })[code] ?? [0];
  t.same(
    outcomes.filter((code, n) => !allowed(code).includes(stored.get(n)?.length ?? 0)),
    [],
  );
});

test("every machine serves HTTPS", async (t) => {
  const on = await OnMachines.make(t);
  await on.done("quorate rest on --role member");
  await on.query("m1", "create table marks as select 1 as id");
  await on.query("m1", "grant select on marks to member");
  const ca = await on.done("quorate secret authority");
  const headers = { authorization: `Bearer ${await on.done("quorate rest token member")}` };
  const marksAt = (machine: string) =>
    new Promise((resolve, reject) => {
      get(`https://${on.site.address(machine)}:3000/marks`, { ca, headers, agent: false }, (response) =>
        resolve(json(response)),
      ).on("error", reject);
    });
  for (const machine of on.running) {
    t.same(await marksAt(machine), [{ id: 1 }]);
  }
  t.equal(
    await on.done("cd /var/lib/quorate/node && grep -rlsFf pooler/rest.jwt . | cat", "m2"),
    "./pooler/rest.jwt",
    "no other file has the secret",
  );
  await on.done("head -c 33 /dev/urandom | base64 | quorate rest on --jwt-secret-file -");
  t.has(await marksAt("m3"), { code: "PGRST301" });
  await on.done("quorate rest off");
  await t.rejects(marksAt("m2"));
});
