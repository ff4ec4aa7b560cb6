// needs: postgres
/** The leader stays while a job waits, while all nodes have its fault, and without its sidecar. It goes when that helps. */
import { chmodSync, readFileSync } from "node:fs";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { poll, sendSignal } from "@quorate/common";
import { defaultDetectorOptions, failedChecks } from "@quorate/consensus";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

const limits = { timeoutMs: 180_000, intervalMs: 1_000 };
const { finishHoldMs, stuckMs } = defaultDetectorOptions;
const cluster = await TestCluster.start(t);
const logs = (): string => cluster.ids.map((id) => cluster.log(id, "sidecar")).join();
const write = (url: string): Promise<unknown> =>
  poll(
    () => withClient(url, (client) => client.query("create table if not exists kept ()")).catch(() => false),
    {
      what: "a write",
      ...limits,
    },
  );

t.test("a repair doesn't make the handover for which a job waits", async (t) => {
  const leader = await cluster.leader();
  const [one = "", other = ""] = cluster.ids.filter((id) => id !== leader);
  const only = (id: string): string =>
    `explicit:${JSON.stringify({ leaders: { [id]: `2(${leader},${one},${other})` } })}`;
  await done(t, cluster, "policy", "set", only(leader));
  const [changing] = await withClient(cluster.url(leader), async (client) => {
    await client.query("begin; create table held ()");
    const changing = done(t, cluster, "policy", "set", only(one));
    await cluster.waitForPicture("a bridge", ({ ruleset }) => ruleset?.policy === "bridge", limits);
    // Nothing marks the moment at which the repair would have begun.
    await delay(1.5 * finishHoldMs);
    await t.resolves(client.query("commit"), "the transaction that the job waits for commits");
    return [changing];
  });
  await changing;
  t.equal(await cluster.leader(), one);
  t.notMatch(logs(), /"action":"finish"/);
  await done(t, cluster, "policy", "set", "majority");
});

t.test("a catalog file of the application's database is unreadable", async (t) => {
  const { leader, term } = await cluster.waitUntilWhole(limits.timeoutMs);
  const { rows } = await withClient(cluster.superuser(leader ?? ""), (client) =>
    client.query(
      "select regexp_replace(pg_relation_filepath('pg_class'), '\\d+$', 'pg_filenode.map') as file",
    ),
  );
  const allow = (id: string, mode: number): void =>
    chmodSync(path.join(paths.node(cluster.dir, id), "data", rows[0].file), mode);
  for (const id of cluster.ids) {
    allow(id, 0);
  }
  await cluster.waitForPicture(
    "all nodes to fail the check",
    ({ nodes }) => nodes.every((node) => failedChecks(node).some(({ name }) => name === "app_database")),
    limits,
  );
  await delay(1.2 * stuckMs);
  t.match(await cluster.picture(), { leader, term }, "no node is better");

  const better = cluster.ids.findLast((id) => id !== leader) ?? "";
  allow(better, 0o600);
  await cluster.waitForLeader((id) => id === better, limits.timeoutMs);
  await write(cluster.gatewayUrls[0] ?? "");
  t.match(logs(), /accepts no new session \(app database: .*Permission denied/);
  for (const id of cluster.ids) {
    allow(id, 0o600);
  }
});

t.test("the leader's sidecar doesn't answer new orchestrators and gateways", async (t) => {
  const leader = (await cluster.waitUntilWhole(limits.timeoutMs)).leader ?? "";
  const followers = cluster.ids.filter((id) => id !== leader);
  const urls = cluster.gatewayUrls.filter((_, at) => cluster.ids[at] !== leader);
  const sidecar = cluster.sidecarPid(leader);
  const leads = (id: string): Promise<boolean> =>
    withClient(
      cluster.superuser(id),
      async (client) => (await client.query("select not pg_is_in_recovery() as leads")).rows[0].leads,
    ).catch(() => false);
  const anotherLeads = async (): Promise<boolean> => (await Promise.all(followers.map(leads))).includes(true);
  sendSignal(sidecar, "SIGSTOP");
  try {
    for (const id of followers) {
      const gateway = Number.parseInt(readFileSync(paths.poolerPid(cluster.dir, id), "utf8"), 10);
      cluster.killSidecar(id);
      sendSignal(gateway, "SIGKILL");
    }
    const isHeard = (id: string): boolean => cluster.log(id, "sidecar").includes('"topic":"leader_heard"');
    await poll(() => followers.every(isHeard), { what: "the new orchestrators", ...limits });
    await Promise.all(urls.map(write));
    await delay(stuckMs);
    t.notOk(await anotherLeads(), "it stays the leader, and the new gateways have found it");

    cluster.killPostgres(leader);
    await poll(anotherLeads, { what: "another leader", ...limits });
    await Promise.all(urls.map(write));
    t.pass("it is replaced when its Postgres has died too");
  } finally {
    sendSignal(sidecar, "SIGCONT");
  }
});
