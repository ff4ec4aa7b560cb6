/**
 * Three nodes go from PostgreSQL 17 to 18 under load, with leader changes, killed commands and
 * losses. TAP_GREP=/lost/ selects scenarios by their titles.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { freePortRange, killTree, livePid, poll, run, sendSignal } from "@quorate/common";
import { majorOfNode } from "@quorate/config/majors.ts";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { done, quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { assertWithin } from "../../scripts/lib/time-bound.ts";
import { checkLogins, factsSql, makeShop, Shop, shopUrl, sql } from "./shop.ts";

const words = ["cluster", "upgrade", "--major", "18"];
/** A busy host needs more than the default, like QUORATE_MOST_PAUSE=20s. */
const mostPause = process.env["QUORATE_MOST_PAUSE"];
const patience = mostPause === undefined ? [] : [`--max-pause=${mostPause}`];
/** What a client gets if the leader that serves it is killed. */
const cut = /^(40001|08007|40003) /;
/** Sidecars find them as they would in a package. */
process.env["QUORATE_BIN_DIR"] = (await ensurePostgres({ major: 18 })).bin;

const isSwitch = (args: readonly string[]): boolean => args.some((each) => /^--(switch|reverse)$/.test(each));

async function start(t: Test, isRemote: boolean) {
  const policy = isRemote ? "majority" : "two-zones";
  const cluster = await TestCluster.prepare(t, {
    asMachines: false,
    major: 17,
    gateway: true,
    backup: isRemote,
    policy,
    settings: { random_page_cost: "1.5" },
  });
  t.match(await quorate(...cluster.upArguments(), ...(isRemote ? ["--as-machines"] : [])), { code: 0 });
  await cluster.waitUntilWhole();
  await makeShop(cluster);
  const target = isRemote
    ? ["--at", `127.0.0.1:${cluster.basePort}`, "--cert", `${cluster.dir}/tls/operator.pem`]
    : ["--dir", cluster.dir];
  const attempt = async (...args: string[]) => {
    const { code, stdout, stderr } = await quorate(...args, ...(isSwitch(args) ? patience : []), ...target);
    t.comment(`$ quorate ${args.join(" ")}\n${stdout}${stderr}`.trimEnd());
    return { code, said: stdout + stderr };
  };
  const must = async (...args: string[]): Promise<string> => {
    const { code, said } = await attempt(...args);
    return code === 0 ? said : Promise.reject(new Error(said));
  };
  const ports = `--port-offset=${(await freePortRange()) - cluster.basePort}`;
  return { cluster, attempt, must, ports, target, before: await sql(shopUrl(cluster), factsSql) };
}

t.test("machines, with certificates and backups: planned leader changes", async (t) => {
  const { cluster, attempt, must, ports, target, before } = await start(t, true);
  const [pgbench, url] = [path.join(cluster.bin, "pgbench"), gatewayUrl(cluster.open) ?? ""];
  await run(pgbench, ["-i", "-q", "-s", "1", url], { timeoutMs: 300_000 });
  t.match(await attempt(...words, ports, "--dry-run"), { code: 1, said: /blocks .*pgbench_history/ });
  await sql(url, "alter table pgbench_history add id bigserial primary key");
  await must(...words, ports, "--dry-run");

  const bench = spawn(pgbench, ["-n", "-M", "prepared", "-c", "3", "-R", "30", "-T", "3600", url]);
  t.teardown(() => bench.kill("SIGKILL"));
  const benchSaid = Promise.all([bench.stdout.toArray(), bench.stderr.toArray(), once(bench, "close")]);
  const shop = new Shop(t, cluster);
  const step = async (major: number, ...args: string[]): Promise<void> => {
    await shop.step(args.join(" "), major, () => must(...args));
    if (mostPause === undefined && isSwitch(args)) {
      assertWithin(t, shop.longestMs, 1_000, "the slowest order");
    }
  };
  await step(17, ...words, ports);
  t.match(await attempt("cluster", "set", "--value", "work_mem=9MB"), { code: 1, said: /under way/ });
  t.match(await attempt(...words, "--in-place"), { code: 1, said: /under way/ });
  await must("role", "create", "before_switch");
  await step(18, ...words, "--switch");
  t.match(await attempt(...words, "--cancel"), { code: 1, said: /--reverse first/ });
  t.match(await attempt("role", "create", "after_switch"), { code: 1, said: /--twin/ });
  await must("role", "create", "after_switch", "--twin");
  const secret = path.join(cluster.dir, "backup.json");
  writeFileSync(secret, (await quorate("secret", "backup", "--twin", ...target)).stdout);
  await step(18, "switchover", "--twin");
  await step(18, "switchover");
  await step(18, ...words, "--compare");
  await step(17, ...words, "--reverse");
  t.match(await must("role", "list"), /after_switch.*before_switch/s);
  await checkLogins(t, cluster);
  await step(17, "switchover");
  await step(17, "switchover", "--twin");
  await step(18, ...words, "--switch");
  await step(18, ...words, "--compare");
  await attempt("status");
  await step(18, ...words, "--complete");
  await step(18, "switchover");
  await shop.end();

  bench.kill("SIGALRM");
  const said = (await benchSaid).join("\n");
  t.equal(bench.exitCode, 0, said);
  t.match(said, /number of failed transactions: 0 /);
  const sums =
    "select count(*), sum(delta) = (select sum(abalance) from pgbench_accounts) from pgbench_history";
  t.same(await sql(url, sums), [[/actually processed: (\d+)/.exec(said)?.[1], true]]);
  t.same(await sql(shopUrl(cluster), factsSql), before);
  await must("backup", "now");
  await must("backup", "verify");
  await must("status");

  const ordersSql = "select version(), count(*), sum(id) from orders";
  const orders = await sql(shopUrl(cluster), ordersSql);
  const copy = await TestCluster.prepare(t);
  await done(
    t,
    cluster,
    "restore",
    "latest",
    "--into",
    copy.dir,
    "--nodes=1",
    `--base-port=${copy.basePort}`,
  );
  await cluster.down();
  await done(t, copy, "up", "--detach");
  t.same(await sql(copy.superuser("n1", "shop"), ordersSql), orders, "a restore has all orders");
  const spare = path.join(cluster.dir, "spare");
  process.env["XDG_CONFIG_HOME"] = path.join(cluster.dir, "config");
  const init = `node init --single --no-backup --no-start --address 127.0.0.1 --port ${await freePortRange()}`;
  t.match(await quorate(...init.split(" "), "--dir", spare, "--from-backup", secret), { code: 0 });
  t.equal(majorOfNode(spare), 18, "the secret from the time of the switch leads to the new backups");
});

t.test("a local cluster: killed commands and leaders", async (t) => {
  const { cluster, attempt, must, ports, target, before } = await start(t, false);
  /** Each run is killed after the first step that it takes. */
  const stumble = async (...more: string[]): Promise<void> => {
    process.env["QUORATE_TEST_END_AT_STEP"] = "1";
    const hasEnded = async (): Promise<boolean> => {
      const { code, said } = await attempt(...words, ...more);
      // If quorate.js has started another Node.js, it reports that one's SIGKILL as 137.
      return code > 0 && code !== 137 ? Promise.reject(new Error(said)) : code === 0;
    };
    await poll(hasEnded, { what: more.join(" "), timeoutMs: 600_000 }).finally(
      () => delete process.env["QUORATE_TEST_END_AT_STEP"],
    );
  };
  const kill = async (side: "old" | "new"): Promise<void> => {
    const status = async () =>
      JSON.parse(
        (await quorate("status", "--json", ...target, ...(side === "new" ? ["--twin"] : []))).stdout,
      );
    const { leader, term } = await status();
    const file = path.join(cluster.dir, "nodes", leader, side === "new" ? "twin" : "", "data/postmaster.pid");
    sendSignal(livePid(file) ?? Number.NaN, "SIGKILL");
    const isBack = async (): Promise<boolean> => {
      const now = await status();
      return (
        now.term > term && now.nodes.filter(({ streaming }: { streaming: boolean }) => streaming).length === 2
      );
    };
    await poll(isBack, { what: `the ${side} cluster to be whole`, timeoutMs: 120_000, intervalMs: 1_000 });
  };
  const shop = new Shop(t, cluster);
  await shop.step("copy", 17, () => stumble(ports));
  await shop.step("the old leader is killed", 17, () => kill("old"), cut);
  await shop.step("switch", 18, () => stumble("--switch"));
  await shop.step("the new leader is killed", 18, () => kill("new"), cut);
  await shop.step("the old leader is killed", 18, () => kill("old"));
  await shop.step("reverse", 17, () => stumble("--reverse"));
  await shop.step("the old leader is killed", 17, () => kill("old"), cut);
  await shop.step("the new leader is killed", 17, () => kill("new"));
  await shop.step("compare", 17, () => must(...words, "--compare"));
  await shop.step("cancel", 17, () => stumble("--cancel"));
  t.same(await sql(shopUrl(cluster), factsSql), before, "nothing is left in the database");
  t.notMatch(readdirSync(`${cluster.dir}/nodes/n1`).join(), /twin/);

  await shop.step("copy again", 17, () => must(...words, ports));
  await shop.step("switch", 18, () => must(...words, "--switch"));
  await shop.end();
  await cluster.down();
  await cluster.up();
  await must(...words, "--compare");
  const again = new Shop(t, cluster);
  await again.step("complete", 18, () => stumble("--complete"));
  await again.end();
  await cluster.down();
  await must("up", "--detach");
  t.same(await sql(shopUrl(cluster), factsSql), before);
  t.match(await must("status"), /two-zones/);
});

/** One that Quorate doesn't run. Each call starts a process that takes over. */
function standaloneGateway(t: Test, { dir, open }: TestCluster, port: number) {
  const model = paths.gatewayConfig(dir, open.file.gateways[0]?.id ?? "");
  const file = path.join(path.dirname(model), "standalone.json");
  const config = {
    ...JSON.parse(readFileSync(model, "utf8")),
    listen: { host: "127.0.0.1", port },
    metrics: undefined,
  };
  return async (upgrade?: object): Promise<void> => {
    writeFileSync(file, JSON.stringify({ ...config, upgrade }));
    const child = spawn(process.execPath, [quorateBin, "gateway", "--config", file, "--take-over"]);
    t.teardown(() => void (child.exitCode === null && child.pid && killTree(child.pid)));
    let said = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (text) => {
        said += text;
      });
    }
    await poll(() => /listening/.test(said), { what: "the gateway", timeoutMs: 30_000, seen: () => said });
  };
}

t.test("a standalone gateway", async (t) => {
  const { cluster, attempt, must, ports } = await start(t, false);
  const port = await freePortRange();
  const restart = standaloneGateway(t, cluster, port);
  await restart();
  const shop = new Shop(t, cluster, [port, port]);
  await shop.step("copy", 17, () => must(...words, ports));
  await shop.step("the switch asks for a setting", 17, async () => {
    const { said } = await attempt(...words, "--switch");
    await restart(JSON.parse(/add "upgrade": (\{.*\}) to/.exec(said)?.[1] ?? ""));
  });
  await shop.step("switch", 18, () => must(...words, "--switch"));
  await shop.step("complete", 18, () => must(...words, "--complete"));
  await shop.step("the setting is removed", 18, () => restart());
  await shop.end();
});

async function startSwitched(t: Test) {
  const started = await start(t, false);
  const leader = await started.cluster.leader();
  // A gateway's clients would go with its machine.
  const others = started.cluster.open.file.nodes.filter(({ id }) => id !== leader);
  const shop = new Shop(
    t,
    started.cluster,
    others.map(({ ports }) => ports.pooler),
  );
  await shop.step("copy", 17, () => started.must(...words, started.ports));
  await shop.step("switch", 18, () => started.must(...words, "--switch"));
  return { ...started, shop };
}

/** No Postgres of that side ever starts again. */
function loseCluster({ dir, ids }: TestCluster, side: "old" | "new"): void {
  for (const id of ids) {
    const data = path.join(paths.node(dir, id), side === "new" ? "twin" : "", "data");
    killTree(livePid(path.join(data, "postmaster.pid")) ?? Number.NaN);
    rmSync(path.join(data, "global"), { recursive: true });
  }
}

t.test("the old cluster is lost", async (t) => {
  const { cluster, must, shop, before } = await startSwitched(t);
  loseCluster(cluster, "old");
  await shop.step("complete", 18, () => must(...words, "--complete", "--force"));
  await shop.end();
  t.same(await sql(shopUrl(cluster), factsSql), before);
});

t.test("the new cluster is lost", async (t) => {
  const { cluster, must, shop, before } = await startSwitched(t);
  await shop.end();
  // It waits until the old cluster has all orders.
  await must(...words, "--compare");
  loseCluster(cluster, "new");
  await must(...words, "--cancel", "--force");
  const again = new Shop(t, cluster);
  await again.step("new orders get unused ids", 17, () => shop.end());
  await again.end();
  t.same(await sql(shopUrl(cluster), factsSql), before);
});

for (const [end, major] of [
  ["--complete", 18],
  ["--cancel", 17],
] as const) {
  t.test(`the machine of both leaders is lost: ${end}`, async (t) => {
    const { cluster, attempt, must, shop, before } = await startSwitched(t);
    const lost = await cluster.leader();
    const lose = (): Promise<unknown> => {
      // A sidecar without its configuration stays down.
      rmSync(paths.sidecarConfig(cluster.dir, lost));
      killTree(cluster.sidecarPid(lost));
      return cluster.waitForLeader((id) => id !== lost);
    };
    await shop.step("the loss", 18, lose, cut);
    if (end === "--cancel") {
      await shop.step("reverse", 17, () => must(...words, "--reverse"));
    }
    t.match(await attempt(...words, end), { code: 1, said: /needs every machine/ });
    await shop.step(end, major, () => must(...words, end, "--force"));
    await shop.step("replace", major, () => must("node", "replace", lost));
    await shop.end();
    t.equal(majorOfNode(paths.node(cluster.dir, lost)), major);
    t.same(await sql(shopUrl(cluster), factsSql), before);
  });
}
