// needs: postgres
/**
 * The gateway that `npm start` puts in front of a cluster: what its clients see while leaders die, stand still and
 * hand over. Each claim has its control: the same clients without the gateway do notice.
 */
import { execFile, spawn } from "node:child_process";
import path from "node:path";
import { promisify } from "node:util";
import { isAlive, livePid, poll, runAsPostgres, sendSignal } from "@quorate/common";
import { gatewayUrl, paths } from "@quorate/control/providers/local/files.ts";
import { gatewayMain } from "@quorate/control/providers/local/programs.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import t, { type Test } from "tap";
import { isNoMoreThanPostgres } from "./lib/no-more-than-postgres.ts";

const cluster = await TestCluster.prepare(t, { asMachines: false, gateway: true });
const started = await cluster.up();
await cluster.waitUntilWhole();
const url = gatewayUrl(cluster.open) ?? "";
const program = (name: string) => path.join(cluster.bin, name);

async function connect(to = url): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: to });
  client.on("error", () => undefined);
  await client.connect();
  t.teardown(() => client.end().catch(() => undefined));
  return client;
}

const portOf = async (client: pg.Client): Promise<number> =>
  (await client.query("select inet_server_port() as port")).rows[0].port;

async function codeOf(promise: Promise<unknown>): Promise<string | undefined> {
  try {
    await promise;
    return undefined;
  } catch (error) {
    return (error as { code?: string }).code ?? String(error);
  }
}

t.test("its connection string is the first that is printed", async (test) => {
  test.equal(/postgresql:\S+/.exec(started.stdout)?.[0], url);
  test.equal((await quorate("url", "--dir", cluster.dir)).stdout.trim(), url);
  test.equal(await portOf(await connect()), cluster.node(await cluster.leader()).ports.postgres);
});

t.test("it is no more than Postgres is, where root starts it", async (test) => {
  const [id = ""] = cluster.open.file.gateways.map((gateway) => gateway.id);
  const config = paths.gatewayConfig(cluster.dir, id);
  await isNoMoreThanPostgres(test, livePid(paths.gatewayPid(cluster.dir, id), config));
  // Or it could tell its next start, by root, to stay root.
  const mayWrite = await runAsPostgres("test", ["-w", config]).then(
    () => true,
    () => false,
  );
  test.equal(mayWrite, process.getuid?.() !== 0, `who may write ${config}`);
});

type Ended = { readonly code: number | null; readonly text: string };

/** Resolves when the load runs, with what ends it. */
async function pgbench(test: Test, to: string): Promise<() => Promise<Ended>> {
  const args = ["-n", "-M", "prepared", "-c", "8", "-P", "1", "-T", "3600", to];
  const child = spawn(program("pgbench"), args, { stdio: ["ignore", "pipe", "pipe"] });
  let text = "";
  for (const stream of [child.stdout, child.stderr]) {
    stream.on("data", (chunk) => (text += chunk));
  }
  const ended = new Promise<Ended>((resolve) => child.once("close", (code) => resolve({ code, text })));
  test.teardown(() => child.kill("SIGKILL"));
  const reports = (): number => text.split("progress: ").length - 1;
  const reported = (count: number) =>
    poll(() => reports() >= count || child.exitCode !== null, {
      what: "pgbench",
      timeoutMs: 60_000,
      seen: () => text,
    });
  await reported(1);
  return async () => {
    await reported(reports() + 1);
    child.kill("SIGALRM"); // its time is up
    return ended;
  };
}

t.test("a planned switchover under load: no error at all", async (test) => {
  await promisify(execFile)(program("pgbench"), ["-i", "-q", "-s", "2", url], { timeout: 60_000 });
  const endThrough = await pgbench(test, url);
  const first = await cluster.leader();
  const endDirect = await pgbench(test, cluster.url(first));
  const others = cluster.ids.filter((id) => id !== first);
  for (const to of [...others, first]) {
    // On a busy machine a node may be asked in vain: then again.
    await poll(
      async () => {
        const { code } = await quorate("switchover", "--to", to, "--dir", cluster.dir);
        return code === 0 || (await cluster.picture()).leader === to || undefined;
      },
      { what: `${to} to lead`, timeoutMs: 120_000 },
    );
    await cluster.waitUntilWhole();
  }
  const { code, text } = await endThrough();
  test.equal(code, 0, text);
  test.match(text, /number of failed transactions: 0 /);
  test.notMatch(text, /error|aborted/i);
  test.not((await endDirect()).code, 0, "control: without the gateway all clients lose their connections");
});

t.test(
  "a second process takes over under load, and the supervisor's takes it back: no error at all",
  async (test) => {
    const [id = ""] = cluster.open.file.gateways.map((gateway) => gateway.id);
    const config = paths.gatewayConfig(cluster.dir, id);
    const running = () => livePid(paths.gatewayPid(cluster.dir, id), config);
    const first = running();
    const idle = await connect();
    await idle.query("set work_mem = '7MB'");
    const endThrough = await pgbench(test, url);
    const second = spawn(process.execPath, [gatewayMain, "--config", config, "--take-over"], {
      stdio: "ignore",
    });
    test.equal(await new Promise((resolve) => second.once("exit", resolve)), 0);
    const { code, text } = await endThrough();
    test.equal(code, 0, text);
    test.match(text, /number of failed transactions: 0 /);
    test.notMatch(text, /error|aborted/i);
    test.notOk([first, second.pid].includes(running()), "a third one runs");
    test.equal((await idle.query("show work_mem")).rows[0].work_mem, "7MB");
  },
);

t.test("a planned switchover in the middle of a procedure: nothing is done twice", async (test) => {
  const [calling, looking] = [await connect(), await connect()];
  await looking.query("create table walked (n int)");
  await looking.query(`create procedure many() language plpgsql as $$ begin
    for i in 1..40 loop insert into walked values (i); commit; perform pg_sleep(0.2); end loop; end $$`);
  const called = codeOf(calling.query("call many()"));
  const done = async () => (await looking.query("select count(*)::int as n from walked")).rows[0].n;
  await poll(async () => (await done()) > 2, { what: "the first steps", timeoutMs: 20_000 });
  const first = await cluster.leader();
  const to = cluster.ids.find((id) => id !== first) ?? "";
  await quorate("switchover", "--to", to, "--dir", cluster.dir);
  const code = await called;
  test.ok(code === undefined || code === "08007", `the caller is told ${code ?? "nothing"}`);
  const { rows } = await looking.query(
    "select count(*)::int as n, count(distinct n)::int as once from walked",
  );
  test.equal(rows[0].n, rows[0].once);
  if (code === undefined) {
    test.equal(rows[0].n, 40);
  }
  await cluster.waitUntilWhole();
});

t.test("kill -9 of the leader: who had nothing in flight doesn't notice", async (test) => {
  await (await connect()).query("create table seen (id bigserial primary key, who text)");
  const idle = await Promise.all(Array.from({ length: 10 }, () => connect()));
  for (const [at, client] of idle.entries()) {
    await client.query(`set work_mem = '${at + 1}MB'`);
    await client.query({
      name: "count",
      text: "select count(*)::int as n from seen where who = $1",
      values: ["x"],
    });
  }
  const [open, committing, reading] = [await connect(), await connect(), await connect()];
  await open.query("begin");
  await open.query("insert into seen (who) values ('open')");
  await committing.query("begin");
  await committing.query("insert into seen (who) values ('committing')");
  const old = await cluster.leader();
  const control = await connect(cluster.url(old));
  await control.query("select 1");
  const read = reading.query("select pg_sleep(2), 'read' as answer");
  const { term } = await cluster.picture();
  const killed = cluster.killPostgres(old);
  // Its backends keep serving until it has exited, so an earlier insert could still be in flight there.
  await poll(() => !isAlive(killed), { what: "the postmaster to exit", timeoutMs: 30_000, intervalMs: 1 });

  const answers = idle.map(async (client, at) => {
    const shown = await client.query("show work_mem");
    const counted = await client.query({
      name: "count",
      text: "select count(*)::int as n from seen where who = $1",
      values: ["x"],
    });
    await client.query("insert into seen (who) values ('held')");
    return [shown.rows[0].work_mem, counted.rows[0].n, at];
  });
  test.same(
    await Promise.all(answers),
    idle.map((_, at) => [`${at + 1}MB`, 0, at]),
    "settings and prepared statements are there",
  );
  test.ok((await cluster.picture()).term > term);
  test.equal((await read).rows[0].answer, "read", "a read that was in flight is answered by the next leader");
  test.equal(await codeOf(open.query("select 1")), "40001", "an open transaction is certainly rolled back");
  test.equal(await codeOf(open.query("select 1")), "25P02");
  await open.query("rollback");
  test.equal(await codeOf(open.query("select 1")), undefined, "and the session goes on");
  test.equal(await codeOf(committing.query("commit")), "40001", "a commit that was never sent is no commit");
  const { rows } = await open.query("select who, count(*)::int as n from seen group by who");
  test.same(rows, [{ who: "held", n: 10 }], "each that was held was done once");
  test.ok(await codeOf(control.query("select 1")), "control: a direct connection is gone");
  await cluster.waitUntilWhole();
});

t.test("kill -9 under load: only requests that were in flight fail, and say what is known", async (test) => {
  await (await connect()).query("create table load (id bigint primary key)");
  const acked: number[] = [];
  const refused: string[] = [];
  let running = true;
  let next = 0;
  let killedAtMs = Number.NaN;
  const clients = await Promise.all(Array.from({ length: 8 }, () => connect()));
  const done = clients.map(async (client) => {
    while (running) {
      const id = ++next;
      const error = await client.query("insert into load values ($1)", [id]).then(
        () => undefined,
        (reason: pg.DatabaseError) => reason,
      );
      if (error === undefined) {
        acked.push(id);
      } else {
        refused.push(
          `${error.code}: ${error.message} (${error.detail}), ${Date.now() - killedAtMs} ms after the kill`,
        );
        if (error.code === undefined) {
          return; // its connection is gone: all that follows would fail at once
        }
      }
    }
  });
  try {
    await poll(() => acked.length > 200, { what: "load", timeoutMs: 30_000 });
    const old = await cluster.leader();
    killedAtMs = Date.now();
    cluster.killPostgres(old);
    await cluster.waitForLeader((id) => id !== old);
    const before = acked.length;
    await poll(() => acked.length > before + 200, { what: "load on the next leader", timeoutMs: 30_000 });
  } finally {
    running = false; // or they would go on for ever, on connections that are gone
    await Promise.all(done);
  }
  test.same(refused, [], "no error");
  const { rows } = await (clients[0] as pg.Client).query<{ id: string }>("select id from load");
  const there = new Set(rows.map(({ id }) => Number(id)));
  test.same(
    acked.filter((id) => !there.has(id)),
    [],
    "nothing acknowledged is lost",
  );
  test.same(
    [...there].filter((id) => !acked.includes(id)),
    [],
    "nothing else was done",
  );
  await cluster.waitUntilWhole();
});

t.test("a leader that stood still is asked nothing any more when it goes on", async (test) => {
  const client = await connect();
  await client.query("create table steps (n int primary key)");
  await client.query("insert into steps values (0)");
  const old = await cluster.leader();
  const { term } = await cluster.picture();
  // The postmaster and all of its children, as when the machine stands still.
  const postmaster = cluster.postmasterPid(old);
  const { stdout } = await promisify(execFile)("pgrep", ["-P", String(postmaster)]);
  const pids = [postmaster, ...stdout.trim().split("\n").map(Number)];
  for (const pid of pids) {
    sendSignal(pid, "SIGSTOP");
  }
  try {
    const next = await cluster.waitForLeader((id) => id !== old);
    test.not(next, old);
    await poll(async () => (await portOf(await connect())) === cluster.node(next).ports.postgres, {
      what: "the gateway to go to the next leader",
      timeoutMs: 20_000,
    });
    await client.query("insert into steps values (1)");
    for (const pid of pids) {
      sendSignal(pid, "SIGCONT");
    }
    for (let step = 2; step < 60; step++) {
      const fresh = step % 10 === 0 ? await connect() : client;
      await fresh.query("insert into steps values ($1)", [step]);
      const { rows } = await fresh.query("select max(n) as n, inet_server_port() as port from steps");
      if (rows[0].n !== step || rows[0].port !== cluster.node(next).ports.postgres) {
        test.same(rows, step);
      }
    }
  } finally {
    for (const pid of pids) {
      sendSignal(pid, "SIGCONT");
    }
  }
  test.ok((await cluster.picture()).term > term);
});
