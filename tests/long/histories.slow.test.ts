// needs: postgres
/** One shard is recovered without a transfer that is in its archive. Restores reach both of its histories. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { poll } from "@quorate/common";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { test } from "tap";

const limits = { timeoutMs: 240_000, intervalMs: 1_000 };

test("a restore to a moment before a recovery", async (t) => {
  const cluster = await ShardedCluster.start(t, { backup: true, most: 3 });
  const succeeds = (...args: string[]) =>
    poll(async () => (await cluster.try(...args)).code === 0, { what: args.join(" "), ...limits });
  const json = async (...args: string[]) => JSON.parse(await cluster.run(...args, "--json"));
  await cluster.sql("create table accounts (k int primary key, balance int)");
  await cluster.sql("select quorate.shard_table('accounts', 'k')");
  await cluster.sql("insert into accounts values (1, 900), (4, 1100)");
  await cluster.run("node", "add", "--observer", "--shard", "s2");
  await succeeds("backup", "now");
  await cluster.run("node", "stop", "s2n2", "--shard", "s2");
  await cluster.sql(`begin; update accounts set balance = balance - 100 where k = 1;
    update accounts set balance = balance + 100 where k = 4; commit`);
  const moment = new Date(Date.now() + 1).toISOString();
  await poll(() => Date.now() > Date.parse(moment) + 1_000, { what: "the moment to pass", ...limits });
  await cluster.sql("update accounts set balance = balance + 1 where k = 4");
  const point = await json("backup", "now", "--type", "full");

  // The supervisor would start the lost leader again.
  const s2 = cluster.shard("s2");
  const supervisor = Number.parseInt(readFileSync(path.join(s2.dir, "supervisor.pid"), "utf8"), 10);
  process.kill(supervisor, "SIGSTOP");
  let outage = "";
  try {
    s2.killSidecar("s2n1");
    process.kill(s2.postmasterPid("s2n1"), "SIGQUIT");
    await cluster.run("node", "start", "s2n2", "--shard", "s2");
    outage = new Date().toISOString();
    t.match(
      await cluster.run("cluster", "recover", "--shard", "s2", "--accept-loss"),
      /THE ARCHIVE HAS MORE/,
    );
  } finally {
    process.kill(supervisor, "SIGCONT");
  }
  const hasOwnBackup = async (): Promise<boolean> =>
    (await json("backup", "list", "--shard", "s2")).at(-1).abandoned !== true;
  await poll(hasOwnBackup, { what: "the new era's full backup", ...limits });
  await succeeds("backup", "now");

  const backups: { label: string; abandoned?: boolean }[] = await json("backup", "list", "--shard", "s2");
  t.same(
    backups.filter(({ abandoned }) => abandoned).map(({ label }) => label),
    [point.backups.s2],
  );
  t.notOk(backups[0]?.abandoned, "retention has kept a backup from before the abandoned one");
  const lists =
    (await cluster.run("backup", "list", "--shard", "s2")) + (await cluster.run("backup", "list"));
  t.comment(lists);
  t.match(lists, new RegExp(`ABANDONED[^]*${point.name} .* before a recovery or a promotion of s2`));
  const planOf = (...target: string[]) => json("restore", "--shard", "s2", "--dry-run", ...target);
  t.match(await planOf("--to-time", outage), { abandoned: true, backup: point.backups.s2 });
  t.match(await planOf("latest"), { abandoned: false });
  t.match(await cluster.try("restore", "--dry-run", "--to-time", outage), {
    code: 1,
    stderr: /a recovery or a promotion of s2 lies between/,
  });

  for (const [target, balances] of [
    [
      ["--to-time", moment],
      [800, 1200],
    ],
    [
      ["--to-name", point.name],
      [800, 1201],
    ],
  ] as const) {
    await t.test(target[0], async (t) => {
      const copy = await ShardedCluster.prepare(t);
      const { code, stderr } = await cluster.try(
        "restore",
        ...target,
        ...["--into", copy.dir, "--base-port", String(copy.basePort), "--nodes", "1"],
      );
      t.match({ code, stderr }, { code: 0, stderr: /which a recovery or a promotion has abandoned/ });
      if (code !== 0) {
        return; // "up" would make a new cluster there
      }
      await copy.run("up", "--detach");
      const rows = await Promise.all(
        copy.names.map((name) => copy.query(name, "select balance from accounts")),
      );
      t.same(
        rows.flat().map(({ balance }) => balance),
        balances,
      );
    });
  }
});
