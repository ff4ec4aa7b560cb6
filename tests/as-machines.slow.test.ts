// needs: postgres
/** What `npm start` makes, with one node: it survives what only a cluster's other nodes could repair, and it grows. */

import { spawn } from "node:child_process";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { asPostgres, run as runProgram } from "@quorate/common";
import { renewCertificates } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { major } from "@quorate/lab/version.ts";
import t from "tap";

t.test("a single node", async (test) => {
  const cluster = await TestCluster.prepare(test);
  const { dir, basePort } = cluster;
  const run = (line: string) => done(test, cluster, ...line.split(" "));
  const query = (sql: string) =>
    withClient({ connectionString: gatewayUrl(cluster.open) }, (client) => client.query(sql));
  process.env["QUORATE_INIT"] = "single";
  await run(`up --as-machines --nodes 1 --no-backup --set work_mem=9MB --base-port ${basePort} --detach`);
  delete process.env["QUORATE_INIT"];
  const early = await quorate("node", "add", "--dir", paths.node(dir, "n1"));
  test.match(early.stderr, /would make a second cluster .* without QUORATE_INIT/);
  await query("create table kept as select current_setting('work_mem') as value");
  test.match(
    await run("status"),
    new RegExp(String.raw`versions: sidecar \d.*gateway \d.*orchestrator \d.*postgres ${major}.*\nONE COPY`),
  );

  const bad = await quorate("cluster", "set", "shared_preload_libraries=nosuch", "--dir", dir);
  test.match(bad.stderr, /can't start: .*nosuch.*old settings are back on all/, "with no other node to lead");

  await withClient(cluster.superuser("n1", "postgres"), async (client) => {
    const rows = async () => (await client.query("select from quorate_cluster.record")).rowCount;
    test.equal(await rows(), 1, "control");
    await client.query("create role wide in role pg_read_all_data, pg_write_all_data; set role wide");
    test.equal(await rows(), 0, "only superusers see the invitations");
    await client.query("reset role; alter role wide bypassrls; set role wide");
    await test.rejects(
      client.query("update quorate_cluster.record set invitations = '[]'"),
      /check constraint/,
    );
  });

  await run("down");
  const config = paths.sidecarConfig(dir, "n1");
  const stranger = spawn("sh", ["-c", "read line", "--config", config], asPostgres({ cwd: "/" }));
  test.teardown(() => void stranger.kill());
  const socketLock = `${paths.node(dir, "n1")}/run/.s.PGSQL.${cluster.node("n1").ports.postgres}.lock`;
  for (const file of [
    paths.supervisorPid(dir),
    paths.sidecarPid(dir, "n1"),
    paths.postmasterPid(dir, "n1"),
    socketLock,
  ]) {
    writeFileSync(file, `${stranger.pid}\n`);
  }
  rmSync(nodePaths(paths.node(dir, "n1")).record);
  await run("up --detach");
  test.match(await run("cluster settings"), /work_mem = 9MB/, "the record is read from the database again");
  test.equal(stranger.signalCode, null, "it has started, and the process with its old number lives");

  const loaded = loadSidecarConfig(config);
  const before = readFileSync(loaded.tls?.cert ?? "", "utf8");
  test.equal(await renewCertificates(loaded, Date.now() + 200 * 86_400_000), 0);
  test.equal(await renewCertificates(loaded, Date.now() + 300 * 86_400_000), 3);
  test.not(readFileSync(loaded.tls?.cert ?? "", "utf8"), before);
  test.equal(await renewCertificates(loaded, Date.now() - 10 * 86_400_000), 3, "they aren't valid yet");

  await run("node add");
  const lastCopy = await quorate("node", "replace", "n2", "--dir", dir);
  test.match(lastCopy.stderr, /can't do without the data of n2/);
  const [ofN1, ofAll] = [(await run("url")).trim(), (await run("url --all-gateways")).trim()];
  test.equal(ofN1, gatewayUrl(cluster.open), "a string that node-postgres accepts");
  await run("node remove n1 --purge");
  const psql = (url: string) => runProgram(path.join(cluster.bin, "psql"), ["-XAtc", "select 42", url]);
  await test.rejects(psql(ofN1), "control: the gateway of n1 is gone");
  test.equal((await psql(ofAll)).stdout, "42\n", "the string with all gateways outlives a node");
  test.same((await query("select value, current_setting('work_mem') as now from kept")).rows, [
    { value: "9MB", now: "9MB" },
  ]);
});
