// needs: postgres
/** A cluster in a directory whose name means something to libpq, PostgreSQL, the shell and URLs. */
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange, run } from "@quorate/common";
import { done, quorate, quorateBin, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";

test("it runs, is backed up, and is restored to a microsecond", async (t) => {
  const top = mkdtempSync(path.join(tmpdir(), "quorate-"));
  chmodSync(top, 0o755);
  const cluster = TestCluster.at(path.join(top, "a, b's 5%p é&"), await freePortRange());
  const copy = TestCluster.at(path.join(top, "c, $d's 5%f"), await freePortRange());
  t.teardown(async () => {
    await Promise.all([cluster.clean(), copy.clean()]);
    rmSync(top, { recursive: true, force: true });
  });
  await done(
    t,
    cluster,
    "up",
    "--as-machines",
    "--nodes",
    "1",
    "--base-port",
    `${cluster.basePort}`,
    "--detach",
  );
  const psql = async (url: string, sql: string, env = {}) =>
    (
      await run(path.join(cluster.open.file.binDir, "psql"), ["-XqAtw", "-c", sql, url], { env })
    ).stdout.trim();
  const url = (await done(t, cluster, "url", "--all")).trim();
  await psql(url, "create table kept (id int)");
  await done(t, cluster, "backup", "now");

  const passwordFile = path.join(top, "password");
  writeFileSync(passwordFile, "\ufeffpäss\u00adword\r\n");
  await done(t, cluster, "role", "create", "alice", "--password-file", passwordFile);
  const atGateway = (await done(t, cluster, "url")).trim().replace(/\/\/[^@]+@/, "//alice@");
  t.equal(await psql(atGateway, "select current_user", { PGPASSWORD: "päss\u00adword" }), "alice");

  const moment = await psql(
    url,
    "begin; insert into kept values (1); commit; set timezone = 'Asia/Kolkata'; select clock_timestamp()",
  );
  await psql(url, "insert into kept values (2)");
  const said = await done(
    t,
    cluster,
    "restore",
    "--to-time",
    moment,
    "--into",
    copy.dir,
    "--nodes",
    "1",
    "--base-port",
    `${copy.basePort}`,
  );
  await done(t, cluster, "down");
  const [printed = ""] = /quorate up .*/.exec(said) ?? [];
  await run("sh", ["-c", `quorate() { "$node" "$bin" "$@"; }; ${printed} --detach`], {
    env: { node: process.execPath, bin: quorateBin },
  });
  const asSuperuser = ["psql", "--superuser", "--dir", copy.dir, "--", "-Atc", "table kept"];
  t.equal((await quorate(...asSuperuser)).stdout, "1\n");
});
