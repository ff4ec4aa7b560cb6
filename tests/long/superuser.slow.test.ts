// needs: postgres
/** What SQL can change doesn't stop elections, logins at the gateway, the copying of slots, or backups. */

import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { poll, run } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { scramVerifier } from "@quorate/wire/scram.ts";
import t from "tap";
import { acts } from "../superuser/acts.ts";
import { ask, performAll, superuserOf, survivesLeaderChange } from "../superuser/health.ts";

const cluster = await TestCluster.start(t, { asMachines: false, backup: true, gateway: true });

async function program(name: string, args: readonly string[], input = "") {
  const { host = "", port } = cluster.superuser(await cluster.leader());
  const where = ["--host", host, "--port", String(port), "--username", "postgres"];
  return run(path.join(cluster.bin, name), [...where, ...args], { input, timeoutMs: 120_000 });
}

await t.test("the dump of another cluster", async (test) => {
  const record = "select record->>'version' as version from quorate_cluster.record";
  await done(test, cluster, "cluster", "set", "work_mem=5MB");
  const leader = await cluster.leader();
  await ask(
    cluster,
    leader,
    "create role guest login password 'first'; create table public.carried as select 1 as one",
  );
  const own = (await program("pg_dumpall", [])).stdout;
  const other = own
    .replaceAll(/SCRAM-SHA-256\$[^']+/g, () => scramVerifier("of the other cluster"))
    .replace(/"version": \d+/, '"version": 999');
  await ask(cluster, leader, "drop table public.carried; delete from quorate_cluster.record");
  const { stderr } = await program("psql", ["--no-psqlrc", "--dbname=postgres"], other);
  const errors = stderr
    .split("\n")
    .filter((line) => /ERROR/.test(line) && !/already exists|multiple primary/.test(line));
  test.same(errors, [], "it goes through, as on stock PostgreSQL");
  test.same(await ask(cluster, leader, "select * from public.carried"), [{ one: 1 }]);
  test.same(await ask(cluster, leader, record), [], "the other cluster's record isn't loaded");
  const guest = {
    connectionString: Object.assign(new URL(cluster.url(leader)), {
      username: "guest",
      password: "of the other cluster",
    }).href,
  };
  await test.resolves(
    withClient(guest, async () => undefined),
    "control: users' roles get the dump's passwords",
  );
  await test.resolves(
    withClient({ connectionString: cluster.url(leader) }, async () => undefined),
    "app keeps its own",
  );
});

for (const [group, list] of Object.entries(acts)) {
  await t.test(group, async (test) => {
    await performAll(test, cluster, list);
    await survivesLeaderChange(test, cluster);
    for (const { undo, database } of list.toReversed()) {
      await (undo && ask(cluster, await cluster.leader(), undo, database));
    }
  });
}

await t.test("the rights that were given back are no more than before", async (test) => {
  const sql =
    "select has_function_privilege('quorate_gateway', 'pg_read_file(text)', 'execute') or has_table_privilege('quorate_replication', 'pg_authid', 'select') as more";
  test.same(await ask(cluster, await cluster.leader(), sql), [{ more: false }]);
});

await t.test("harm that an earlier release has let through", async (test) => {
  const before = await cluster.leader();
  await withClient(superuserOf(cluster, before), async (client) => {
    const harm =
      "update pg_authid set rolcanlogin = false, rolreplication = false, rolpassword = null where rolname ~ '^quorate_[rg]'";
    await withoutOwnRoles(before, () => client.query(harm));
  });
  cluster.killPostgres(before);
  const leader = await cluster.waitForLeader((id) => id !== before, 120_000);
  const mended =
    "select from pg_authid where rolname = 'quorate_replication' and rolcanlogin and rolreplication and rolpassword is not null";
  await poll(async () => (await ask(cluster, leader, mended)).length > 0, {
    what: "the roles to be mended",
    timeoutMs: 120_000,
  });
  test.pass("a leader was elected, and has mended the catalog");
});

/** The guard then knows no own roles, like that of an earlier release. */
async function withoutOwnRoles(id: string, work: () => Promise<unknown>): Promise<void> {
  const file = path.join(nodePaths(paths.node(cluster.dir, id)).own, "roles");
  const text = readFileSync(file, "utf8");
  writeFileSync(file, "");
  await work().finally(() => writeFileSync(file, text));
}
