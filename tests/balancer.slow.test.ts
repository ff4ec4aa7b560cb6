// needs: postgres, root, haproxy
/** Clients behind the printed HAProxy configuration, while passwords change, and machines stop or lose their power. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { freePort, guardedGet, poll, sleep } from "@quorate/common";
import { accessOf, findNode } from "@quorate/control/deployment/deployment.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { LabCluster } from "@quorate/lab/clusters/lab-cluster.ts";
import { whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { Service } from "@quorate/lab/machines/site.ts";
import pg from "pg";
import t, { type Test } from "tap";

const whyNot = await whyNoLab();
if (whyNot !== undefined) {
  t.plan(0, whyNot);
  process.exit(0);
}

const cluster = await LabCluster.start(t, { asMachines: true, strain: true });
const { dir } = cluster.open;

async function run(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await quorate(...args, "--dir", dir);
  if (code !== 0) {
    throw new Error(`${args.join(" ")}: ${stderr}`);
  }
  return stdout;
}

const ca = await run("secret", "authority");
writeFileSync(path.join(dir, "lab-ca.pem"), ca);
const password = (await run("secret", "app")).trim();

/** The certificates don't have the balancer's name. */
const at = (port: number, more: pg.ClientConfig = {}): pg.ClientConfig => ({
  ...{ host: "127.0.0.1", port, user: "app", password, database: "app" },
  ssl: { ca, checkServerIdentity: () => undefined },
  ...more,
});

const ask = (login: pg.ClientConfig, sql = "select 1"): Promise<unknown> =>
  withClient(login, async (client) => Object.values((await client.query(sql)).rows[0] ?? {})[0]);

async function open(test: Test, login: pg.ClientConfig): Promise<pg.Client> {
  const client = new pg.Client(login).on("error", () => undefined);
  await client.connect();
  test.teardown(() => void client.connection.stream.destroy());
  return client;
}

/** One for each gateway, because HAProxy chooses the one with the fewest connections. */
async function openThree(test: Test, port: number): Promise<pg.Client[]> {
  return [await open(test, at(port)), await open(test, at(port)), await open(test, at(port))];
}

/** It listens only on loopback, and needs no account of its own. */
async function startHaproxy(test: Test, edit = (text: string): string => text) {
  const [writes, reads] = [await freePort(), await freePort()];
  const file = path.join(dir, `haproxy-${writes}.cfg`);
  const text = (await run("url", "--haproxy"))
    .replace("bind :5432", `bind 127.0.0.1:${writes}`)
    .replace("bind :5433", `bind 127.0.0.1:${reads}`)
    .replace(/^ +(user|group) haproxy\n/gm, "");
  writeFileSync(file, edit(text));
  const service = new Service(["haproxy", "-db", "-f", file], process.env);
  test.teardown(async () => {
    service.child.kill("SIGKILL");
    await service.ended;
  });
  const answers = () => ask(at(writes)).catch(() => undefined);
  await poll(answers, { what: "HAProxy to answer", timeoutMs: 30_000, seen: () => service.output });
  test.notMatch(service.output, /ALERT|config/, "HAProxy has no complaint");
  return { writes, reads, service };
}

await t.test("the read port reads on followers at every gateway", async (test) => {
  const { reads } = await startHaproxy(test);
  for (const client of await openThree(test, reads)) {
    test.same((await client.query("select pg_is_in_recovery() as follows")).rows, [{ follows: true }]);
  }
});

await t.test("each node tells Prometheus of all nodes", async (test) => {
  const { nodes } = cluster.open.file;
  const targets = nodes.map(({ host, ports }) => `${host}:${ports.http}`);
  for (const { host, ports } of nodes) {
    const { tls } = accessOf(cluster.open);
    const { body } = await guardedGet({ host, port: ports.http, path: "/targets", tls, timeoutMs: 30_000 });
    test.same(JSON.parse(body), [{ targets, labels: { cluster: "lab" } }]);
  }
});

await t.test("a role has two passwords until the old one is retired", async (test) => {
  const { writes } = await startHaproxy(test);
  const user = "sh'op$$";
  const shown = async (...args: string[]): Promise<pg.ClientConfig> =>
    at(writes, { user, password: JSON.parse(await run(...args, user, "--json")).password });
  const old = await shown("role", "create");
  const session = await open(test, old);
  const fresh = await shown("secret", "rotate");
  const works = async (login: pg.ClientConfig, what: string): Promise<void> => {
    for (const { host } of cluster.open.file.nodes) {
      // The second port is PostgreSQL's own, where no open connection of a pool can hide a refusal.
      test.same(
        [await ask({ ...login, host, port: 5432 }), await ask({ ...login, host, port: 5434 })],
        [1, 1],
        what,
      );
    }
  };
  await run(
    "secret",
    "rotate",
    "app",
    "--now",
    "--password-file",
    path.join(dir, cluster.open.file.app.passwordFile),
  );
  await run("switchover");
  await cluster.waitUntilWhole();
  await test.resolves(session.query("select 1"), "a session from before outlasts the leader change");
  await works(old, "the old password");
  await works(fresh, "the new password");
  test.match(await run("status"), /old password of the role "sh'op\$\$" still works/);
  await test.rejects(run("secret", "rotate", user), /retire .* first/);
  await test.rejects(run("secret", "rotate", "nobody"), /no secret or role "nobody"/);

  const lines = path.join(dir, "lines.conf");
  writeFileSync(lines, "hostssl all all all scram-sha-256\n");
  await run("login", "rules", "--hba", lines);
  await works(old, "under an operator's lines");
  const direct = { host: findNode(cluster.open, await cluster.leader()).host, port: 5434 };
  await test.rejects(ask({ ...old, ...direct, password: "wrong" }), { code: "28P01" });

  await run("secret", "retire", user);
  await test.rejects(ask(old), { code: "28P01" });
  await works(fresh, "after the rotation");
  test.equal(
    await ask(fresh, "select count(*)::int from pg_roles where rolname ~ '^quorate_(former|rotating)'"),
    0,
  );
  test.match(await run("role", "password", user), /can fail .* leader change/);
});

for (const role of ["leader", "follower"]) {
  await t.test(`stopping the ${role}'s service cuts no transaction`, async (test) => {
    const { leader } = await cluster.waitUntilWhole();
    const id = cluster.ids.find((each) => (each === leader) === (role === "leader")) ?? "";
    const { writes, reads, service } = await startHaproxy(test);
    await ask(at(writes), `create table ${role} (n int)`);
    const [writers, readers] = [await openThree(test, writes), await openThree(test, reads)];
    const pinned = await open(test, at(5432, { host: findNode(cluster.open, id).host }));
    await pinned.query("select pg_advisory_lock(1)");
    for (const client of [...writers, ...readers]) {
      await client.query("begin");
      await client.query(writers.includes(client) ? `insert into ${role} values (1)` : "select 1");
    }
    const pid = cluster.pid(id);
    const hasStopped = (): boolean => !cluster.net.pids(id).includes(pid);
    const other = cluster.ids.find((each) => each !== id) ?? "";
    const worker = await open(test, at(5432, { host: findNode(cluster.open, other).host }));
    const sinceMs = performance.now();
    const goesOn = (): boolean => !hasStopped() && performance.now() - sinceMs < 120_000;
    const work = async (): Promise<void> => {
      while (goesOn()) {
        for (const sql of ["begin", `insert into ${role} values (0)`, "select pg_sleep(4)", "commit"]) {
          await worker.query(sql);
        }
      }
    };
    const worked = work().catch(String);
    cluster.signal([pid], "SIGTERM");
    // This is longer than the wait for the balancer and `drainMs` together.
    const finished = Promise.allSettled(
      [...writers, ...readers].map((client) => client.query("select pg_sleep(13); commit")),
    );
    const errors: string[] = [];
    while (goesOn()) {
      await ask(at(writes), `insert into ${role} values (0)`).catch((error) => errors.push(String(error)));
      await sleep(100);
    }
    test.comment(`it has stopped after ${Math.round(performance.now() - sinceMs)} ms`);
    test.ok(hasStopped());
    test.same(
      (await finished).filter(({ status }) => status === "rejected"),
      [],
    );
    test.equal(await worked, undefined, "a worker always has a transaction open");
    test.same(errors, [], "new clients go elsewhere");
    test.match(
      service.output,
      new RegExp(`lab/${id} is DOWN.*code: 503`),
      "the check fails before the port closes",
    );
    test.equal(await ask(at(writes), `select sum(n)::int from ${role}`), 3);
    test.equal((await cluster.waitUntilWhole()).leader === leader, role === "follower");
  });
}

await t.test("gateways that trust the balancer get the PROXY protocol", async (test) => {
  await run("cluster", "set", `gateway.proxyFrom=${JSON.stringify([cluster.net.address("host")])}`);
  for (const { host } of cluster.open.file.nodes) {
    const wantsHeader = () =>
      ask(at(5432, { host, ssl: false })).then(
        () => false,
        (error) => /PROXY/.test(String(error)),
      );
    await poll(wantsHeader, { what: `${host} to demand the header`, timeoutMs: 120_000, intervalMs: 500 });
  }
  const { writes, reads } = await startHaproxy(test);
  await test.resolves(Promise.all([openThree(test, writes), openThree(test, reads)]));
});

await t.test("a machine that loses its power hangs no client", async (test) => {
  const { leader } = await cluster.waitUntilWhole();
  const id = cluster.ids.find((each) => each !== leader) ?? "";
  const only = (text: string): string => text.replace(new RegExp(`^ +server (?!${id} ).*$`, "gm"), "");
  const [whole, one] = [await startHaproxy(test), await startHaproxy(test, only)];
  const control = await startHaproxy(test, (text) => only(text).replace(/^.*srvtcpka.*$|tcp-ut 10s/gm, ""));
  const [waits, sends, hangs] = [
    await open(test, at(one.writes)),
    await open(test, at(one.writes)),
    await open(test, at(control.writes)),
  ];
  const failed = new Set<pg.Client>();
  const send = (client: pg.Client): void =>
    void client.query("select pg_sleep(100)").catch(() => failed.add(client));
  send(waits);
  send(hangs);
  const sleepers = "select count(*) = 2 from pg_stat_activity where wait_event = 'PgSleep'";
  await poll(() => ask(at(whole.writes), sleepers), { what: "both statements to run", timeoutMs: 30_000 });
  await cluster.powerOff(id);
  const sinceMs = performance.now();
  send(sends);
  await test.resolves(openThree(test, whole.writes), "new clients get another gateway at once");
  await poll(() => failed.has(waits) && failed.has(sends), {
    what: "both clients to fail",
    timeoutMs: 30_000,
  });
  test.comment(`they have failed after ${Math.round(performance.now() - sinceMs)} ms`);
  test.notOk(failed.has(hangs), "control: without keepalives, the client still hangs");
});
