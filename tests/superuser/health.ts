/** All that must work after an act of a superuser, each with a fresh login. */

import { poll } from "@quorate/common";
import { ownSession } from "@quorate/common/postgres/local-sql.ts";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, type TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";
import type { Act } from "./acts.ts";

let round = 0;

/** With the application name of Quorate's own sessions, so that no act locks the test out. */
export const superuserOf = (cluster: TestCluster, id: string, database = "postgres") => ({
  ...cluster.superuser(id, database),
  application_name: "quorate test",
  ...(database !== "postgres" && { options: ownSession }),
});

export async function ask(cluster: TestCluster, id: string, sql: string, database?: string) {
  return (await withClient(superuserOf(cluster, id, database), (client) => client.query(sql))).rows;
}

/** Each act is refused, warns or goes through, as its row says. */
export async function performAll(test: Test, cluster: TestCluster, list: readonly Act[]): Promise<void> {
  const leader = await cluster.leader();
  for (const { sql, database, refused, warns } of list) {
    await withClient(superuserOf(cluster, leader, database), async (client) => {
      let warnings = "";
      client.on("notice", ({ message }) => (warnings += `${message}\n`));
      test.match(await client.query(sql).then(() => "", String), refused ?? /^$/, sql);
      if (warns !== undefined) {
        test.match(warnings, warns);
      }
    });
  }
}

export async function survivesLeaderChange(test: Test, cluster: TestCluster): Promise<void> {
  const before = await cluster.leader();
  const name = `after_${round++}`;
  await done(test, cluster, "switchover");
  const leader = await cluster.waitForLeader((id) => id !== before);
  await cluster.waitUntilWhole();

  // The gateway has never seen this role, so it must ask.
  await ask(cluster, leader, `create role ${name} login password 'secret'`);
  const url = Object.assign(new URL(gatewayUrl(cluster.open) ?? ""), { username: name, password: "secret" });
  const seen = await withClient({ connectionString: url.href }, (client) =>
    client.query("select current_user"),
  );
  test.same(seen.rows, [{ current_user: name }], "the gateway checks a login");
  test.match(
    (await quorate("psql", "--dir", cluster.dir, "--", "-Atc", "select current_user")).stdout,
    /^app$/m,
  );

  const slot = `select pg_create_logical_replication_slot('${name}', 'pgoutput', failover => true)`;
  await ask(cluster, leader, slot, "app");
  const copy = `select from pg_replication_slots where slot_name = '${name}' and synced`;
  await poll(async () => (await ask(cluster, before, copy)).length > 0, {
    what: "a copy of the slot",
    timeoutMs: 120_000,
  });
  await ask(cluster, leader, `select pg_drop_replication_slot('${name}')`, "app");

  await done(test, cluster, "cluster", "set", `work_mem=${5 + round}MB`);
  await done(test, cluster, "backup", "now");
}
