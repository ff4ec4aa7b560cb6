// needs: postgres
/** Secrets are rotated while clients log in, a node is away, the command is interrupted, and the leader changes. */
import { readFileSync } from "node:fs";
import path from "node:path";
import { guardedGet, poll, sendSignal } from "@quorate/common";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { done, quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";

const enter = (connectionString = "") =>
  withClient({ connectionString }, (client) => client.query("select 1"));

/** A client that logs in again and again. Returns what ends it, and gives its errors. */
function keepLoggingIn(url: string | undefined): () => Promise<string[]> {
  const errors: string[] = [];
  let goesOn = true;
  const loop = async (): Promise<void> => {
    while (goesOn) {
      await enter(url).catch((error: unknown) => errors.push(String(error)));
      await new Promise((resolve) => setTimeout(resolve, 150));
    }
  };
  const running = loop();
  return async () => {
    goesOn = false;
    await running;
    return errors;
  };
}

async function interrupted(test: Test, cluster: TestCluster, step: number, name: string): Promise<void> {
  process.env["QUORATE_TEST_END_AT_STEP"] = String(step);
  const run = quorate("secret", "rotate", name, "--dir", cluster.dir);
  delete process.env["QUORATE_TEST_END_AT_STEP"];
  test.not((await run).code, 0, `ended at step ${step}`);
}

await t.test("a local cluster", async (test) => {
  const cluster = await TestCluster.start(test, { asMachines: false, gateway: true });
  const run = (line: string) => done(test, cluster, ...line.split(" "));
  const [old, oldDirect] = [gatewayUrl(cluster.open), cluster.url("n2")];
  const stop = keepLoggingIn(old);
  // After the catalog has changed, and before the files have.
  await interrupted(test, cluster, 3, "app");
  await run("switchover");
  test.match(await run("secret rotate app"), /interrupted.*works until/s);
  const url = (await run("url")).trim();
  test.not(url, old);
  await enter(url);
  await enter(oldDirect);
  test.match(await run("status"), /old secret app still works/);
  test.match((await quorate("secret", "rotate", "app", "--dir", cluster.dir)).stderr, /retire app" first/);

  const { host, ports } = cluster.node("n1");
  const metrics = async (token: string) =>
    (await guardedGet({ host, port: ports.http, path: "/metrics", token, timeoutMs: 30_000 })).code;
  const [oldToken, oldReplication] = [cluster.secret("api.token"), cluster.secret("replication.password")];
  await run("secret rotate monitoring");
  test.same([await metrics(oldToken), await metrics(cluster.secret("api.token"))], [200, 200]);
  await run("secret retire monitoring");
  test.same([await metrics(oldToken), await metrics(cluster.secret("api.token"))], [401, 200]);
  await run("secret rotate replication");
  await run("secret rotate gateway --now");
  await run("switchover");
  await cluster.waitUntilWhole();
  test.same(await stop(), [], "a client with the old password has seen no error");
  const replication = { host, port: ports.postgres, user: "quorate_replication", database: "postgres" };
  await test.rejects(
    withClient({ ...replication, password: oldReplication }, async () => undefined),
    { code: "28P01" },
  );

  await run("secret retire app");
  await test.rejects(enter(old), { code: "28P01" });
  await enter(url);
  await run("role password app");
  await test.rejects(enter(url), { code: "28P01" });
  test.match(
    (await quorate("psql", "--dir", cluster.dir, "--", "-Atc", "select current_user")).stdout,
    /^app$/m,
  );
  test.match((await quorate("secret", "rotate", "backup", "--dir", cluster.dir)).stderr, /can't be changed/);
});

await t.test("machines, of which one is away", async (test) => {
  const cluster = await TestCluster.prepare(test);
  const run = (line: string) => done(test, cluster, ...line.split(" "));
  await run(`up --as-machines --no-backup --base-port ${cluster.basePort} --detach`);
  await run("node stop n3");
  const away = cluster.sidecarPid("n3");
  const fileOf = (id: string, name: string) =>
    readFileSync(path.join(paths.node(cluster.dir, id), "secrets", name), "utf8");
  const before = fileOf("n3", "replication.password");
  sendSignal(away, "SIGSTOP");
  try {
    test.match(await run("secret rotate replication"), /n3 didn't answer/);
    test.equal(fileOf("n3", "replication.password"), before, "control");
    test.not(fileOf("n1", "replication.password"), before);
  } finally {
    sendSignal(away, "SIGKILL");
  }
  const hasIt = () => fileOf("n3", "replication.password") === fileOf("n1", "replication.password");
  await poll(hasIt, { what: "n3 to get the password from the others", timeoutMs: 120_000 });
  await run("node start n3");
  await cluster.waitUntilWhole();
  await run("secret rotate gateway --now");
  await run("role password app");
  await run("switchover --to n3");
  await enter((await run("url")).trim());
});
