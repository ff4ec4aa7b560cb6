// needs: postgres
/** Two workers on threads of their own: to clients and to the operator they are one gateway. */
import { createLogger, poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { cancelRequest, startup } from "@quorate/wire/build.ts";
import pg from "pg";
import t from "tap";
import { mergeMetrics } from "../src/admin/merge.ts";
import { Counters } from "../src/budget/counters.ts";
import { parseConfig } from "../src/config/config.ts";
import { aboveProcessIds, numberBits } from "../src/session/process-ids.ts";
import { startGateway } from "../src/start.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create role trusted login");
await postgres.sql("create role few login password 'secret'; create role many login password 'secret'");
const parameters = { user: "postgres", database: "postgres" };

type Known = { readonly client: RawClient; readonly key: Buffer; readonly worker: number };

async function open(port: number, user = "postgres"): Promise<Known> {
  const client = await RawClient.open(port);
  client.send(startup(Object.entries({ ...parameters, user })));
  const greeting = await client.until(1);
  const key = greeting.find((each) => each.type === "K")?.body;
  if (key === undefined) {
    throw new Error(readable(greeting).join());
  }
  return { client, key, worker: (key.readInt32BE(0) - aboveProcessIds) >> numberBits };
}

/** As many as it takes for both workers to have one: the kernel chooses. */
async function ofBoth(port: number, most: number): Promise<Known[]> {
  const clients: Known[] = [];
  while (clients.length < most && new Set(clients.map((each) => each.worker)).size < 2) {
    clients.push(await open(port));
  }
  return clients;
}

async function consoleRows(port: number, command: string): Promise<string[]> {
  const client = await RawClient.login(port, { user: "postgres", database: "quorate" });
  const answer = readable(await client.query(command));
  client.close();
  return answer.filter((line) => !/^[TSZ] /.test(line));
}

t.test("a busy worker doesn't keep all of pool.total from another one", async (t) => {
  const config = parseConfig({
    listen: { port: 0 },
    server: { host: "127.0.0.1", port: postgres.port },
    authentication: { method: "trust" },
    workers: 2,
    pool: { size: 4, total: 1, waitMs: 15_000 },
  });
  const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
  t.teardown(() => gateway.close());
  const clients: Known[] = [];
  const at = (worker: number) => clients.filter((each) => each.worker === worker).map(({ client }) => client);
  while (at(0).length < 6 || at(1).length === 0) {
    clients.push(await open(gateway.port));
  }
  const answers: string[] = [];
  let isOver = false;
  const load = at(0).map(async (client) => {
    while (!isOver) {
      answers.push(readable(await client.query("select 'busy', pg_sleep(0.02)")).join());
    }
  });
  await poll(() => answers.length > 10, { what: "the load", timeoutMs: 60_000 });
  const answer = await at(1)[0]?.query("select 'served'").then(readable, String);
  isOver = true;
  await Promise.all(load);
  t.match(String(answer), /served/);
  t.same(
    answers.filter((each) => !each.includes("busy")),
    [],
  );
  for (const { client } of clients) {
    client.close();
  }
});

for (const transport of ["native", "net"]) {
  t.test(`${transport}: two workers`, async (t) => {
    const config = parseConfig({
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      authentication: { method: "trust" },
      workers: 2,
      transport,
      pool: { size: 4, total: 1 },
      limits: { clients: 40 },
      overrides: [{ user: "trusted", clients: 3 }],
      metrics: { port: 0 },
    });
    const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
    t.teardown(() => gateway.close());
    const clients = await ofBoth(gateway.port, 40);
    const [one, other] = [0, 1].map((worker) => clients.find((each) => each.worker === worker)?.client);
    if (one === undefined || other === undefined) {
      throw new Error("40 connections went to one worker");
    }

    for (let round = 0; round < 3; round++) {
      t.match(readable(await one.query("select 'one'")).join(), /one/);
      t.match(
        readable(await other.query("select 'other'")).join(),
        /other/,
        "the one connection goes from worker to worker",
      );
    }

    const shown = await consoleRows(gateway.port, "show clients");
    t.equal(shown.filter((line) => line.startsWith("D ")).length, clients.length, "SHOW CLIENTS shows all");
    t.match((await consoleRows(gateway.port, "show stats")).join(), new RegExp(`clients.*${clients.length}`));
    t.match((await consoleRows(gateway.port, "show nonsense")).join(), /42601/);

    const target = clients[0] as Known;
    for (let round = 0; round < 6; round++) {
      target.client.send(wire.query("select pg_sleep(30)"));
      const running =
        "select count(*) from pg_stat_activity where query ~ 'sleep\\(30' and state = 'active' and pid <> pg_backend_pid()";
      while ((await postgres.sql(running)) !== "1") {
        await new Promise((resolve) => setTimeout(resolve, 10));
      }
      const canceller = await RawClient.open(gateway.port); // either worker may get it
      canceller.send(cancelRequest(target.key));
      t.match(readable(await target.client.until(1)).join(), /57014/);
      canceller.close();
    }

    t.same(await consoleRows(gateway.port, "pause"), ["C PAUSE\0"]);
    one.send(wire.query("select 'held'"));
    other.send(wire.query("select 'held'"));
    const waiting = /waiting/g;
    while (((await consoleRows(gateway.port, "show clients")).join().match(waiting) ?? []).length < 2) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    await consoleRows(gateway.port, "resume");
    for (const each of [one, other]) {
      t.match(readable(await each.until(1)).join(), /held/);
    }

    const own = [
      await open(gateway.port, "trusted"),
      await open(gateway.port, "trusted"),
      await open(gateway.port, "trusted"),
    ];
    for (let attempt = 0; attempt < 6; attempt++) {
      await t.rejects(
        open(gateway.port, "trusted"),
        /53300.*"trusted" already has 3 clients/,
        "nor has each worker its own",
      );
    }
    for (const each of own) {
      each.client.close();
    }
    const shownOfOwn = async () =>
      (await consoleRows(gateway.port, "show clients")).join().includes("trusted");
    while (await shownOfOwn()) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }

    while (clients.length < 40) {
      clients.push(await open(gateway.port));
    }
    for (let attempt = 0; attempt < 4; attempt++) {
      await t.rejects(open(gateway.port), /53300/, "the limit of clients is the gateway's");
    }

    const metrics = await (await fetch(`http://127.0.0.1:${gateway.metricsPort}/metrics`)).text();
    t.match(metrics, /clients\{worker="0"\}/);
    t.match(metrics, /clients\{worker="1"\}/);
    t.equal(metrics.match(/# TYPE quorate_gateway_clients /g)?.length, 1);
    for (const each of clients) {
      each.client.close();
    }
  });
}

for (const workers of [1, 2]) {
  t.test(`${workers} workers: a burst of logins gets no more places than there are`, async (t) => {
    const config = parseConfig({
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      workers,
      limits: { clients: 8 },
      overrides: [{ user: "few", clients: 2 }],
      admin: { users: ["many"] },
    });
    const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
    t.teardown(() => gateway.close());
    const clientOf = (user: string, database = "postgres") => {
      const { port } = gateway;
      const client = new pg.Client({ host: "127.0.0.1", port, user, password: "secret", database });
      client.on("error", () => {});
      return client;
    };
    const burst = async (user: string) => {
      const clients = Array.from({ length: 8 }, () => clientOf(user));
      const logins = await Promise.allSettled(clients.map((each) => each.connect()));
      const refused = logins.flatMap((each) => (each.status === "rejected" ? [each.reason.code] : []));
      return { clients, refused };
    };
    const few = await burst("few");
    t.same(few.refused, Array(6).fill("53300"), "of one user");
    const many = await burst("many");
    t.same(many.refused, Array(2).fill("53300"), "of all: two are there already");
    const console = clientOf("many", "quorate");
    await console.connect();
    t.equal((await console.query("show clients")).rows.length, 8, "the console always has a place");
    await Promise.all([console, ...few.clients, ...many.clients].map((each) => each.end()));
  });
}

t.test("another number of workers waits for a restart: pools keep their sizes", async (t) => {
  const config = (workers: number, size: number) =>
    parseConfig({
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      authentication: { method: "trust" },
      workers,
      pool: { size },
    });
  let file = config(2, 20);
  const gateway = await startGateway({
    config: file,
    log: createLogger({ name: "gateway", level: "silent" }),
    readConfig: () => file,
  });
  t.teardown(() => gateway.close());
  const clients = await ofBoth(gateway.port, 40);
  const client = new pg.Client({
    port: gateway.port,
    host: "127.0.0.1",
    user: "postgres",
    database: "quorate",
  });
  await client.connect();
  const size = async () =>
    (await client.query("show pools")).rows.find(({ database }) => database === "postgres")?.size;
  t.equal(await size(), "20");
  for (const workers of [8, 1]) {
    file = config(workers, 20);
    await client.query("reload");
    t.equal(await size(), "20", `${workers} workers`);
  }
  file = config(8, 30);
  await client.query("reload");
  t.equal(await size(), "30", "control: another size counts at once");
  await client.end();
  for (const each of clients) {
    each.client.close();
  }
});

t.test("a port that is taken is an error, not a hang", async (t) => {
  const config = parseConfig({
    listen: { port: postgres.port },
    server: { host: "127.0.0.1", port: postgres.port },
    workers: 2,
  });
  await t.rejects(
    startGateway({ config, log: createLogger({ name: "gateway", level: "silent" }) }),
    /in use|EADDRINUSE/i,
  );
});

t.test("the last place is for one", (t) => {
  const buffer = Counters.bufferFor(2);
  const [left, right] = [new Counters(buffer, 0), new Counters(buffer, 1)];
  t.ok(left.reserve("servers", 0, 2));
  t.ok(right.reserve("servers", 0, 2));
  t.notOk(left.reserve("servers", 1, 2));
  t.equal(right.total("servers"), 2);
  left.clear();
  t.ok(right.reserve("servers", 1, 2));
  t.equal(right.total("clients"), 0);
  t.end();
});

t.test("metrics of several workers", (t) => {
  const text = (worker: number) =>
    `# HELP a A.\n# TYPE a gauge\na{worker="${worker}"} 1\n# HELP b B.\n# TYPE b counter\nb{worker="${worker}"} 2\n`;
  t.same(mergeMetrics([text(0), text(1)]).split("\n"), [
    "# HELP a A.",
    "# TYPE a gauge",
    'a{worker="0"} 1',
    'a{worker="1"} 1',
    "# HELP b B.",
    "# TYPE b counter",
    'b{worker="0"} 2',
    'b{worker="1"} 2',
    "",
  ]);
  t.end();
});

t.test("the size of an override is divided among the workers", async (t) => {
  const config = parseConfig({
    listen: { port: 0 },
    server: { host: "127.0.0.1", port: postgres.port },
    authentication: { method: "trust" },
    workers: 2,
    overrides: [{ user: "postgres", size: 6 }],
  });
  const gateway = await startGateway({ config, log: createLogger({ name: "gateway", level: "warn" }) });
  t.teardown(() => gateway.close());
  t.match((await consoleRows(gateway.port, "show config")).join(), /"size":3/);
});
