// needs: postgres
/** The short form. `npm test -- --slow tests/added-extensions` has restores, shards, a fleet and major upgrades. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";
import { ask } from "./lib/in-place.ts";
import { answers, tinyAnswerSql, tinyTableSql, writeTiny } from "./lib/tiny-extension.ts";

const bundlesOf = ({ dir }: TestCluster, id: string): string => nodePaths(paths.node(dir, id)).bundles;

const bundlesInRows = (cluster: TestCluster) =>
  ask(cluster, "select count(distinct sha256)::int from quorate_cluster.bundles", "postgres");

/** All that an added extension leaves on the nodes and in the cluster. */
async function stateOf(test: Test, cluster: TestCluster) {
  const filesOf = (id: string): string[] =>
    readdirSync(bundlesOf(cluster, id)).filter((name) => !name.startsWith("postgres"));
  return {
    listed: JSON.parse(await done(test, cluster, "extension", "list", "--json")).extensions,
    rows: await bundlesInRows(cluster),
    files: cluster.ids.map(filesOf),
    postmasters: cluster.ids.map((id) => cluster.postmasterPid(id)),
  };
}

/** To one node it looks as if a package had replaced its PostgreSQL. With the file `flag`, "other" fails its trial. */
async function newerMinor(test: Test, cluster: TestCluster, flag: string): Promise<void> {
  const leader = await cluster.leader();
  const directory = bundlesOf(cluster, cluster.ids.find((id) => id !== leader) ?? "");
  writeFileSync(`${directory}/postgres/bin/copied-from`, "an earlier installation");
  writeFileSync(flag, "");
  for (const name of readdirSync(directory).filter((each) => each.endsWith(".tried"))) {
    rmSync(`${directory}/${name}`);
  }
  const status = async () => (await quorate("status", "--dir", cluster.dir)).stdout;
  const isReported = async () => JSON.stringify(await cluster.picture()).includes("other works now");
  await poll(isReported, { what: "the failed trial", timeoutMs: 180_000, intervalMs: 1_000 });
  test.match(await status(), /extension_bundles: other works now, but .* lacks a function/);
  test.match(await done(test, cluster, "extension", "list"), /other .* 3 of 3/, "the node stays fit");
  test.match(await quorate("cluster", "upgrade", "--bin-dir", cluster.bin, "--dir", cluster.dir), {
    code: 1,
    stderr: /other 1 can't be used: .*lacks a function/,
  });
  rmSync(flag);
}

async function refusals(test: Test, cluster: TestCluster): Promise<void> {
  const extension = (...args: string[]) => quorate("extension", ...args, "--dir", cluster.dir);
  const before = await stateOf(test, cluster);
  const onlyOnN3 = 'if (strstr(DataDir, "/n3/")) elog(ERROR, "this machine lacks something");';
  const ownWal = "{ extern void RegisterCustomRmgr(uint8, const void *); RegisterCustomRmgr(200, NULL); }";
  for (const [args, message] of [
    [["add", writeTiny(test, { name: "logging", onLoad: ownWal })], /writes WAL records of its own kind/],
    [
      ["add", writeTiny(test, { name: "picky", onLoad: onlyOnN3 })],
      /failed on n3: picky 1 .*lacks something/,
    ],
    [["add", writeTiny(test, { name: "crashing", onLoad: "abort();" })], /crashes PostgreSQL \(SIGABRT\)/],
    [
      ["update", writeTiny(test, { version: 2, updates: false })],
      /app has tiny 1, .* no script that updates it to 2/,
    ],
    [["add", import.meta.filename], /added-extensions.slow.test.ts is not a bundle/],
    [["add", "no-such-name"], /neither a file, a directory nor a name of the catalogue/],
    [["remove", "tiny"], /tiny is in use.*The database app has the extension tiny/s],
  ] as const) {
    test.match(await extension(...args), { code: 1, stderr: message });
  }
  const unset = await quorate(
    "cluster",
    "set",
    "--unset",
    "quorate_extensions.bundles",
    "--dir",
    cluster.dir,
  );
  test.match(unset, { code: 1, stderr: /is changed with "quorate extension add"/ });
  test.same(await stateOf(test, cluster), before, "nothing has changed");

  await ask(cluster, "create role writer bypassrls in role pg_write_all_data, pg_read_all_data");
  const insert = "set role writer; insert into quorate_cluster.bundles values ('a', 0, 1, 'x')";
  await test.rejects(ask(cluster, insert, "postgres"), /violates check constraint/);
}

/** Presses Ctrl-C as soon as the cluster has the new list. Returns what `status` and `extension list` say then. */
async function cancelled(test: Test, cluster: TestCluster, ...args: string[]): Promise<string[]> {
  const child = spawn(process.execPath, [quorateBin, "extension", ...args, "--dir", cluster.dir]);
  let said = "";
  const listen = (chunk: Buffer): void => {
    said += chunk;
    if (!child.killed && said.includes("the cluster has stored the list of extensions")) {
      child.kill("SIGINT");
    }
  };
  child.stdout.on("data", listen);
  child.stderr.on("data", listen);
  const [code] = await once(child, "close");
  test.ok(child.killed && code !== 0, said);
  await cluster.waitUntilWhole();
  const { stdout } = await quorate("status", "--dir", cluster.dir);
  test.notMatch(stdout, /extension_bundles|cluster set/, "a node that waits for its turn is fit");
  return [stdout, await done(test, cluster, "extension", "list")];
}

t.test("an extension reaches every node, whatever happens to them", async (test) => {
  const cluster = await TestCluster.start(test);
  const extension = (...args: string[]) => done(test, cluster, "extension", ...args);
  const allAnswer = async (sql: string, value: number): Promise<void> => {
    for (const id of cluster.ids) {
      test.ok(await answers(cluster, id, sql, value), `${id}: ${sql}`);
    }
  };
  test.match(await extension("list"), /No extension has been added/);
  test.same(
    cluster.ids.filter((id) => existsSync(bundlesOf(cluster, id))),
    [],
    "no files without bundles",
  );

  const add = ["add", writeTiny(test), "--preload", "tiny"];
  for (const text of await cancelled(test, cluster, ...add)) {
    test.match(text, /Adding the extension tiny is unfinished.*"quorate extension add"/);
  }
  test.match(await extension(...add), /The cluster has tiny 1/);
  await ask(cluster, tinyTableSql);
  await allAnswer(tinyAnswerSql, 110);
  test.match(await extension("list"), /tiny +1 +\d+ +source +tiny +tiny +3 of 3/);

  await test.test("what fails changes nothing", (sub) => refusals(sub, cluster));

  const { postmasters } = await stateOf(test, cluster);
  const flag = `${cluster.dir}/newer-minor`;
  const onLoad = `if (fopen("${flag}", "r")) elog(ERROR, "this server lacks a function");`;
  await extension("add", writeTiny(test, { name: "other", onLoad }));
  await ask(cluster, "create extension other");
  await allAnswer("select other_state()", -1);
  test.same((await stateOf(test, cluster)).postmasters, postmasters, "without a preload, no node restarts");

  await ask(cluster, "drop table quorate_cluster.bundles", "postgres");
  await test.test("a newer minor version can't load a bundle", (sub) => newerMinor(sub, cluster, flag));
  const countRows = () => bundlesInRows(cluster).catch(() => 0);
  await poll(async () => (await countRows()) === 2, {
    what: "the rows",
    timeoutMs: 180_000,
    intervalMs: 500,
  });

  // The leader also loses its files, so its next start has to fetch them.
  const killed = await cluster.leader();
  rmSync(bundlesOf(cluster, killed), { recursive: true });
  cluster.killPostgres(killed);
  await allAnswer(tinyAnswerSql, 110);
  await cluster.waitUntilWhole();

  await done(test, cluster, "node", "add", "--observer");
  await allAnswer(tinyAnswerSql, 110);

  test.match(await extension("update", writeTiny(test, { version: 2 })), /app: updated tiny from 1 to 2/);
  await allAnswer(tinyAnswerSql, 220);

  await withClient(cluster.superuser(await cluster.leader()), (client) =>
    client.query("drop table numbers; drop extension tiny, other"),
  );
  await extension("remove", "other");
  await extension("remove", "tiny");
  await allAnswer("select count(*)::int from pg_available_extensions where name in ('tiny', 'other')", 0);
  test.match(await stateOf(test, cluster), { rows: 0 });
  test.same((await stateOf(test, cluster)).files.flat(), []);
  test.notMatch(await ask(cluster, "show shared_preload_libraries"), /tiny/);
});
