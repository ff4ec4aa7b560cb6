// needs: postgres, stock
/** A stock standby follows 20 leader changes under load, and then takes over (docs/leave.md). */
import { existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { hostname } from "node:os";
import path from "node:path";
import { poll } from "@quorate/common";
import { grpcAddress } from "@quorate/control/deployment/observe.ts";
import { paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done } from "@quorate/lab/clusters/cluster.ts";
import { StockServer } from "@quorate/lab/servers/stock-server.ts";
import { manage } from "@quorate/proto/management.ts";
import { test } from "tap";
import {
  asSuperuser,
  bin,
  checkStock,
  failElection,
  lacking,
  leave,
  patience,
  refuses,
  startCluster,
  Writer,
} from "./lib.ts";

const changes = 20;

test("a running cluster leaves by a stock standby", async (t) => {
  const cluster = await startCluster(t);
  const at = ["--dir", cluster.dir];
  const standby = await StockServer.prepare(t, bin);
  const writer = new Writer(t, cluster);
  await asSuperuser(cluster, "create role standby login replication password 'follows'");
  const { nodes } = cluster.open.file;
  const authority = path.join(standby.dir, "ca.pem");
  writeFileSync(authority, cluster.authority, { mode: 0o644 });
  const conninfo = `host=${nodes.map(({ host }) => host)} port=${nodes.map(({ ports }) => ports.postgres)} user=standby password=follows target_session_attrs=primary connect_timeout=3 sslmode=verify-full sslrootcert=${authority}`;
  const copy = () =>
    standby.run(
      "pg_basebackup",
      "-D",
      standby.data,
      "-d",
      conninfo,
      "--write-recovery-conf",
      "--checkpoint=fast",
    );
  await t.rejects(
    copy(),
    /pg_hba.conf rejects replication connection/,
    "control: nobody may replicate without a line",
  );
  const lines = path.join(standby.dir, "hba.conf");
  writeFileSync(lines, "hostssl replication standby 127.0.0.1/32 scram-sha-256\n");
  await done(t, cluster, "login", "rules", "--hba", lines);
  await copy();

  const own = { data: path.join(paths.node(cluster.dir, "n1"), "data") };
  refuses(t, await leave(t, own, "--standby", ...at), /belongs to a cluster/, "a node's own data");
  refuses(t, await leave(t, standby, ...at), /no stock standby runs/, "before it is prepared");
  t.equal((await leave(t, standby, "--standby", ...at)).code, 0);
  await standby.start();

  const follows = async (after: string): Promise<void> => {
    await writer.progress();
    const ids = [...writer.acknowledged];
    await poll(async () => (await lacking(standby, ids)).length === 0, {
      what: `the standby after ${after}`,
      ...patience,
    });
    t.pass(`${ids.length} rows after ${after}`);
  };
  await follows("its start");
  const logIn = (user: string, password: string) =>
    withClient({ host: "127.0.0.1", port: standby.port, user, password, database: "app" }, async () => true);
  await t.resolves(logIn("app", cluster.secret("app.password")));
  await t.rejects(logIn("ada", "unused"), /pg_hba.conf rejects/, "the password of a company login");
  for (let change = 1; change <= changes; change++) {
    const { leader, term } = await cluster.waitUntilWhole(patience.timeoutMs);
    const how = change % 5 === 0 ? "a switchover" : change % 3 === 0 ? "a failed election" : "a crash";
    if (how === "a switchover") {
      await done(t, cluster, "switchover");
    } else {
      await (how === "a crash" ? cluster.killPostgres(leader ?? "") : failElection(cluster));
    }
    await cluster.waitForPicture("a new term", (now) => now.leader !== null && now.term > term, patience);
    await follows(`${how} (${change})`);
  }
  const wal = path.join(standby.data, "pg_wal");
  const skipped = readdirSync(wal).filter(
    (name) => name.endsWith(".history") && readFileSync(path.join(wal, name), "utf8").startsWith("#"),
  );
  t.ok(skipped.length > 0, `the timelines have skipped ${skipped.length} numbers`);
  await cluster.waitUntilWhole(patience.timeoutMs);

  await asSuperuser(cluster, "create view terms as select quorate.term()");
  await follows("a view");
  refuses(
    t,
    await leave(t, standby, ...at),
    /view public.terms needs function quorate.term/,
    "a user's object is never dropped",
  );
  await asSuperuser(cluster, "drop view terms");
  await follows("the refusal");

  // A command has died after the leader's shutdown, and the standby lacks the last commits.
  await standby.column("select pg_wal_replay_pause()");
  await writer.progress();
  writeFileSync(path.join(standby.data, "quorate.attempt"), "id 1");
  const killed = { into: `${hostname()}:${standby.data} (id)`, attempt: 1 };
  const leader = cluster.node(await cluster.leader());
  await Promise.all(nodes.map((node) => manage(grpcAddress(node), "leave", { step: "hold", ...killed })));
  await manage(grpcAddress(leader), "leave", { step: "stop", ...killed });
  await t.rejects(
    manage(grpcAddress(leader), "leave", { step: "hold", into: "elsewhere", attempt: 1 }),
    /already given/,
  );
  refuses(
    t,
    await leave(t, standby, ...at),
    /standby to replay.*The cluster continues/s,
    "a standby that lacks commits",
  );
  t.same(await standby.column("select pg_is_in_recovery()"), ["true"]);
  await standby.column("select pg_wal_replay_resume()");
  await follows("the cluster has continued");
  await cluster.waitUntilWhole(patience.timeoutMs);

  // A command has died just before the promotion, and somebody has gone back to the cluster.
  const released = path.join(standby.data, "quorate.released");
  writeFileSync(released, "");
  refuses(t, await leave(t, standby, ...at), /was started again on n1, n2, n3/, "a cluster that runs again");
  rmSync(released);

  const runs = await Promise.all([leave(t, standby, ...at), leave(t, standby, ...at)]);
  const [left, second] = runs.toSorted((a, b) => a.code - b.code);
  t.equal(left?.code, 0);
  t.match(left?.stderr, /company logins.*: ada\./);
  t.match(second?.stderr, /another "quorate leave" is working/, "two commands at once");
  await t.rejects(manage(grpcAddress(leader), "leave", { step: "undo", ...killed }), /has ended/);
  for (const connectionString of cluster.gatewayUrls) {
    await t.rejects(
      withClient({ connectionString }, async () => true),
      { code: "ECONNREFUSED" },
      "no gateway holds clients",
    );
  }
  await t.resolves(logIn("boss", "counts"), "the standby's own lines are gone");
  await writer.stop();
  t.same(
    await lacking(standby, writer.acknowledged),
    [],
    `all ${writer.acknowledged.length} acknowledged rows`,
  );
  await standby.stop();
  await standby.start();
  await checkStock(t, standby, cluster.secret("app.password"), "5MB");

  const pid = cluster.killSidecar("n1");
  await cluster.waitForPicture(
    "the next sidecar of n1",
    (now) => now.nodes.every(({ problem }) => problem === null) && cluster.sidecarPid("n1") !== pid,
    patience,
  );
  t.same(
    (await cluster.picture()).nodes.map(({ postgres }) => postgres),
    ["stopped", "stopped", "stopped"],
  );
  t.ok(existsSync(path.join(own.data, "quorate.conf")), "the nodes keep their data");
});
