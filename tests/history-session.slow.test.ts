// needs: postgres
/** The sampler's session gives way. The cluster has one node, because followers keep sessions in that database too. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t from "tap";

t.test("the history's session doesn't keep the database postgres from being copied", async (t) => {
  const cluster = await TestCluster.start(t, { nodes: 1, zones: "a" });
  const copy = "create database copied template postgres";
  await withClient(cluster.superuser("n1", "app"), async (admin) => {
    const sampler = "select pid from pg_stat_activity where application_name = 'quorate history'";
    const samplerPid = (earlier?: number): Promise<number> =>
      poll(async () => (await admin.query(sampler)).rows.find(({ pid }) => pid !== earlier)?.pid, {
        what: "the history's session",
        timeoutMs: 90_000,
      });
    const before = await samplerPid();
    await t.rejects(
      withClient(cluster.url("n1"), (client) => client.query(copy)),
      { code: "42501" },
    );
    t.equal(await samplerPid(), before, "a role that may not copy it ends no session");
    // On a busy machine, one of the sidecar's brief sessions may outlast the five seconds that PostgreSQL waits.
    let outcome = "55006";
    for (let tries = 0; tries < 4 && outcome === "55006"; tries++) {
      outcome = await admin.query(copy).then(
        () => "copied",
        ({ code }) => code,
      );
    }
    t.equal(outcome, "copied");
    if (outcome === "copied") {
      await t.resolves(samplerPid(before), "the sampler comes back");
    }
  });

  await t.test("an owner's DROP DATABASE with FORCE waits for a visit of the sidecar", async (t) => {
    const admin = cluster.superuser("n1");
    await withClient(admin, (client) => client.query("create database visited owner app"));
    const isDropping = `select from pg_locks where locktype = 'object' and mode = 'AccessExclusiveLock'
      and objid = (select oid from pg_database where datname = 'visited')`;
    let dropped: Promise<unknown> | undefined;
    await withClient(cluster.superuser("n1", "visited"), async (visit) => {
      dropped = withClient(cluster.url("n1"), (owner) =>
        owner.query("drop database visited with (force)"),
      ).then(
        ({ command }) => command,
        ({ code }) => code,
      );
      let hasEnded = false;
      dropped.then(() => {
        hasEnded = true;
      });
      await poll(async () => hasEnded || (await visit.query(isDropping)).rowCount === 1, {
        what: "the statement to begin",
        timeoutMs: 60_000,
      });
    });
    t.equal(await dropped, "DROP");
  });
});
