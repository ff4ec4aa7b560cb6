// needs: postgres
/** One gateway process takes the place of another: nobody is refused, and nobody loses his connection. */
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, symlinkSync } from "node:fs";
import { createServer } from "node:net";
import path from "node:path";
import { freePort, poll } from "@quorate/common";
import { rest } from "@quorate/lab/load/pace.ts";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { cancelRequest } from "@quorate/wire/build.ts";
import pg from "pg";
import t from "tap";
import { RawClient, readable, wire } from "./lib/raw-client.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create role alice login password 'wonderland'; create table notes (who text, what text)");
await postgres.sql("grant all on notes to alice");

const transports = process.env["GATEWAY_TRANSPORT"]?.split(",") ?? ["native", "net"];

function gateways(
  test: { teardown(end: () => Promise<void>): void },
  transport: string,
  more: Record<string, unknown> = {},
): GatewayProcesses {
  const processes = new GatewayProcesses();
  test.teardown(() => processes.end());
  processes.configure({
    listen: { port: 0 },
    server: { host: "127.0.0.1", port: postgres.port },
    transport,
    ...more,
  });
  return processes;
}

async function connect(port: number, options: pg.ClientConfig = {}): Promise<pg.Client> {
  const client = new pg.Client({
    host: "127.0.0.1",
    port,
    user: "alice",
    password: "wonderland",
    database: "postgres",
    ...options,
  });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

/** What it is doing ends by a cancel request that comes to this port. */
async function isCancelled(client: pg.Client, port: number): Promise<boolean> {
  const { processID, secretKey } = client as unknown as { processID: number; secretKey: number };
  const text = `select pg_sleep(60) /* of ${processID} */`;
  const query = client.query(text).then(
    () => false,
    ({ code }) => code === "57014",
  );
  const running = `select count(*) from pg_stat_activity where query = '${text}' and state = 'active'`;
  await poll(async () => (await postgres.sql(running)) === "1", { what: "it to run", timeoutMs: 60_000 });
  const key = Buffer.alloc(8);
  key.writeInt32BE(processID);
  key.writeInt32BE(secretKey, 4);
  const canceller = await RawClient.open(port);
  canceller.send(cancelRequest(key));
  await canceller.until(1);
  return query;
}

/** A client that never rests for long: its setting and its prepared statement must be there each time. */
class Busy {
  readonly errors: string[] = [];
  requests = 0;
  #running = true;
  #done: Promise<void> = Promise.resolve();

  static async begin(port: number, name: string): Promise<Busy> {
    const client = await connect(port, { application_name: name });
    await client.query(`set search_path = "${name}", public`);
    const busy = new Busy();
    busy.#done = busy.#work(client, name);
    return busy;
  }

  async #work(client: pg.Client, name: string): Promise<void> {
    const text = "select $1::int + 1 as n, current_setting('search_path') as path, current_user as who";
    while (this.#running) {
      try {
        const { rows } = await client.query({ name: "next", text, values: [this.requests] });
        const wanted = { n: this.requests + 1, path: `${name}, public`, who: "alice" };
        if (JSON.stringify(rows[0]) !== JSON.stringify(wanted)) {
          this.errors.push(JSON.stringify(rows[0]));
        }
        this.requests++;
        await rest(5);
      } catch (error) {
        this.errors.push(String(error));
        return;
      }
    }
    await client.end();
  }

  async end(): Promise<number> {
    this.#running = false;
    await this.#done;
    return this.requests;
  }
}

/** Connects again and again. */
async function come(port: number, until: () => boolean, errors: string[]): Promise<number> {
  let count = 0;
  while (!until()) {
    try {
      const client = await connect(port);
      await client.query("select 1");
      await client.end();
      count++;
      await rest(20);
    } catch (error) {
      errors.push(String(error));
    }
  }
  return count;
}

for (const transport of transports) {
  t.test(`${transport}: a restart cuts nobody`, async (t) => {
    const [readPort, metricsPort] = [await freePort(), await freePort()];
    const processes = gateways(t, transport, {
      listen: { port: 0, readPort },
      metrics: { port: metricsPort },
    });
    const old = await processes.start();
    const { port } = old;

    const errors: string[] = [];
    let over = false;
    const newcomers = come(port, () => over, errors);
    const busy = await Promise.all([1, 2, 3, 4].map((each) => Busy.begin(port, `b${each}`)));
    const idle = await connect(port);
    const reader = await connect(readPort);
    await idle.query("set work_mem = '7MB'");
    await idle.query({ name: "kept", text: "select $1::text as kept", values: ["before"] });
    const writer = await connect(port);
    await writer.query("begin");
    await writer.query("insert into notes values ('writer', 'first')");

    const next = await processes.start("--take-over");
    t.equal(next.port, port);
    const before = busy.map((each) => each.requests);
    await poll(() => busy.every((each, at) => each.requests > (before[at] as number) + 20), {
      what: "all to go on",
      timeoutMs: 60_000,
    });
    t.equal(old.child.exitCode, null, "the old process waits for the open transaction");
    await writer.query("insert into notes values ('writer', 'second')");
    await writer.query("commit");
    t.equal(await old.ended, 0, "then nothing keeps it");

    t.equal((await idle.query("show work_mem")).rows[0].work_mem, "7MB");
    const prepared = await idle.query({ name: "kept", text: "select $1::text as kept", values: ["after"] });
    t.equal(prepared.rows[0].kept, "after");
    t.equal((await writer.query("select count(*)::int as n from notes where who = 'writer'")).rows[0].n, 2);
    await writer.query("delete from notes");
    t.equal((await reader.query("show transaction_read_only")).rows[0].transaction_read_only, "on");
    await (await connect(readPort)).end();
    t.match(await (await fetch(`http://127.0.0.1:${metricsPort}/metrics`)).text(), /gateway_clients\{/);
    over = true;
    t.ok((await newcomers) > 0);
    await Promise.all(busy.map((each) => each.end()));
    t.same([...errors, ...busy.flatMap((each) => each.errors)], []);
    await Promise.all([idle, reader, writer].map((each) => each.end()));
    next.child.kill("SIGTERM");
    t.equal(await next.ended, 0);
  });

  t.test(`${transport}: control: SIGTERM and a new start cut the clients`, async (t) => {
    const processes = gateways(t, transport);
    const old = await processes.start();
    const idle = await connect(old.port);
    old.child.kill("SIGTERM");
    await old.ended;
    await t.rejects(connect(old.port), /ECONNREFUSED/);
    await t.rejects(idle.query("select 1"));
  });

  t.test(`${transport}: who can't go stays, also over a second restart`, async (t) => {
    const processes = new GatewayProcesses();
    t.teardown(() => processes.end());
    const [certFile, keyFile] = ["cert.pem", "key.pem"].map((name) => path.join(processes.directory, name));
    const request =
      "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 -subj /CN=localhost";
    const files = ["-keyout", keyFile as string, "-out", certFile as string];
    execFileSync("openssl", [...request.split(" "), ...files], { stdio: "ignore" });
    processes.configure({
      listen: { port: 0 },
      server: { host: "127.0.0.1", port: postgres.port },
      tls: { certFile, keyFile },
      transport,
      drainMs: 600_000,
    });

    const first = await processes.start();
    const { port } = first;
    const secure = await connect(port, { ssl: { rejectUnauthorized: false } });
    await secure.query("set work_mem = '7MB'");
    await secure.query("listen pinned");
    const pinned = await connect(port);
    await pinned.query("create temp table mine as select 42 as n");
    const idle = await connect(port);
    await idle.query("set work_mem = '8MB'");

    const second = await processes.start("--take-over");
    t.ok(await isCancelled(pinned, port), "a cancel request finds its client in the other process");
    t.ok(await isCancelled(idle, port), "and here");

    const third = processes.start("--take-over");
    await poll(() => second.lines.some((line) => line.includes("a successor waits")), {
      what: "the third process to be at the door",
      timeoutMs: 60_000,
    });
    t.ok(await isCancelled(secure, port), "two processes away");
    t.equal((await secure.query("show work_mem")).rows[0].work_mem, "7MB");
    t.equal((await pinned.query("select n from mine")).rows[0].n, 42);
    t.same([first.child.exitCode, second.child.exitCode], [null, null]);
    await Promise.all([secure.end(), pinned.end()]);
    t.equal(await first.ended, 0);
    await third;
    t.equal(await second.ended, 0);
    t.equal((await idle.query("show work_mem")).rows[0].work_mem, "8MB", "it has moved twice");
    t.ok(await isCancelled(idle, port));
    await idle.end();
  });

  t.test(`${transport}: several workers, and another number of them`, async (t) => {
    const processes = gateways(t, transport, { workers: 2 });
    let before = await processes.start();
    const { port } = before;
    const clients = await Promise.all(Array.from({ length: 12 }, () => connect(port)));
    const last = clients.at(-1) as pg.Client;
    for (const [at, client] of clients.entries()) {
      await client.query(`set work_mem = '${at + 1}MB'`);
    }
    const server = { host: "127.0.0.1", port: postgres.port };
    const isEveryStep = transport === transports[0] || process.env["QUORATE_EVERY_STEP"] !== undefined;
    for (const workers of isEveryStep ? [3, 1, 2] : [3]) {
      processes.configure({ listen: { port: 0 }, server, transport, workers });
      const errors: string[] = [];
      let over = false;
      const newcomers = come(port, () => over, errors);
      const next = await processes.start("--take-over");
      t.equal(next.port, port);
      t.equal(await before.ended, 0);
      before = next;
      const found = await Promise.all(
        clients.map(async (client) => (await client.query("show work_mem")).rows[0].work_mem),
      );
      t.same(
        found,
        clients.map((_, at) => `${at + 1}MB`),
      );
      over = true;
      t.ok((await newcomers) > 0);
      t.same(errors, []);
      t.ok(await isCancelled(last, port), `${workers} workers`);
    }
    await Promise.all(clients.map((each) => each.end()));
  });
}

t.test("a successor that can't start does no harm", async (t) => {
  const processes = gateways(t, "net");
  const old = await processes.start();
  const client = await connect(old.port);
  await t.rejects(processes.start("--port", String(old.port)), /EADDRINUSE/, "without --take-over");
  processes.configure({
    listen: { port: postgres.port },
    server: { host: "127.0.0.1", port: postgres.port },
  });
  await t.rejects(processes.start("--take-over"), /EADDRINUSE|in use/i, "the port is somebody else's");
  t.equal((await client.query("select 1 as one")).rows[0].one, 1);
  t.equal(old.child.exitCode, null);
  await (await connect(old.port)).end();
  processes.configure({ listen: { port: 0 }, server: { host: "127.0.0.1", port: postgres.port } });
  const next = await processes.start("--take-over");
  t.equal(await old.ended, 0, "the next one may try again");
  t.equal((await client.query("select 1 as one")).rows[0].one, 1);
  await client.end();
  next.child.kill("SIGTERM");
  await next.ended;
});

t.test("a second gateway doesn't run beside the first", async (t) => {
  for (const workers of [1, 2]) {
    const [port, readPort] = [await freePort(), await freePort()];
    const processes = gateways(t, "net", { listen: { port, readPort }, workers });
    const first = await processes.start();
    await t.rejects(processes.start(), /EADDRINUSE/, `${workers} workers`);
    const others = gateways(t, "net", { listen: { port: await freePort(), readPort }, workers });
    await t.rejects(
      others.start(),
      /EADDRINUSE/,
      "nor one with another configuration, on the port for reads",
    );
    first.child.kill("SIGTERM");
    t.equal(await first.ended, 0);
    t.equal((await processes.start()).port, port, "control: the port is free again");
  }
});

t.test("what a successor can't serve stays with the process that can", async (t) => {
  const [port, metricsPort] = [await freePort(), await freePort()];
  const server = { host: "127.0.0.1", port: postgres.port };
  const config = { listen: { port }, server };
  const processes = gateways(t, "net", config);
  const old = await processes.start();
  const client = await connect(port);
  const others = createServer().listen(metricsPort, "127.0.0.1");
  t.teardown(() => others.close());
  const stillServes = async (what: string) => {
    t.equal(old.child.exitCode, null, what);
    t.equal((await client.query("select 1 as one")).rows[0].one, 1, what);
    await (await connect(port)).end();
  };

  const file = path.join(processes.directory, "successor.log");
  processes.configure({ ...config, metrics: { port: metricsPort }, log: { file } });
  await t.rejects(processes.start("--take-over"), /EADDRINUSE/);
  t.match(readFileSync(file, "utf8"), /EADDRINUSE.*could not start/, "its log has the reason");
  await stillServes("the port for metrics is somebody else's");

  processes.configure({ ...config, server: { host: "127.0.0.1", port: await freePort() } });
  const refused = processes.start("--take-over").catch(String);
  const errors: string[] = [];
  let over = false;
  const newcomers = come(port, () => over, errors);
  t.match(await refused, /reaches no server/);
  over = true;
  t.ok((await newcomers) > 0);
  t.same(errors, [], "nor does it take newcomers");
  await stillServes("its server doesn't answer");

  processes.configure(config);
  await processes.start("--take-over");
  t.equal(await old.ended, 0, "control: nothing is wrong");
  t.equal((await client.query("select 1 as one")).rows[0].one, 1);
  await client.end();
});

t.test("without a server on either side, clients go and wait there", async (t) => {
  const server = { host: "127.0.0.1", port: await freePort() };
  const processes = gateways(t, "net", { server, authentication: { method: "trust" } });
  const old = await processes.start();
  await processes.start("--take-over");
  t.equal(await old.ended, 0);
});

t.test("the file with the process id may be on a full disk", async (t) => {
  const processes = gateways(t, "net");
  const file = path.join(processes.directory, "gateway.pid");
  const first = await processes.start();
  t.equal(readFileSync(file, "utf8"), `${first.pid}\n`);
  first.child.kill("SIGTERM");
  t.equal(await first.ended, 0);
  t.notOk(existsSync(file), "control: otherwise it is written, and removed");

  symlinkSync("/dev/full", file);
  const old = await processes.start();
  t.match(old.lines.join("\n"), /the process id can't be written.*ENOSPC|ENOSPC.*the process id can't/);
  const client = await connect(old.port);
  const next = await processes.start("--take-over");
  t.equal(await old.ended, 0);
  t.equal((await client.query("select 1 as one")).rows[0].one, 1);
  await client.end();
  next.child.kill("SIGTERM");
  t.equal(await next.ended, 0);
});

t.test("who can't go is cut when the time is over", async (t) => {
  const processes = gateways(t, "net", { drainMs: 1_000 });
  const old = await processes.start();
  const client = await connect(old.port);
  await client.query("create temp table mine ()");
  await processes.start("--take-over");
  t.equal(await old.ended, 0);
  await t.rejects(client.query("select 1"));
});

for (const workers of [1, 2]) {
  t.test(`${workers} workers: a second SIGTERM ends open transactions, with a message`, async (t) => {
    const processes = gateways(t, "net", { drainMs: 600_000, workers });
    const { port, child, ended, lines } = await processes.start();
    const client = await connect(port);
    let told = "";
    client.on("error", (error: Error & { code?: string }) => {
      told ||= error.code ?? "";
    });
    await client.query("begin");
    child.kill("SIGTERM");
    await poll(() => lines.some((line) => line.includes('"draining"')), {
      what: "the drain",
      timeoutMs: 20_000,
    });
    t.equal((await client.query("select 1")).rowCount, 1, "the first one lets it go on");
    child.kill("SIGTERM");
    t.equal(await ended, 0);
    t.equal(told, "57P01");
  });
}

t.test("what a client was told of its statements holds in the next process", async (t) => {
  const processes = gateways(t, "net", { authentication: { method: "trust" } });
  await postgres.sql("create table shapes as select 1 as n");
  const old = await processes.start();
  const client = await RawClient.login(old.port, { user: "postgres", database: "postgres" });
  client.send(wire.parse("s", "select * from shapes"), wire.describe("S", "s"), wire.sync());
  t.match(readable(await client.until(1)).join(), /T n:23/);
  await processes.start("--take-over");
  await old.ended;
  client.send(wire.bind("", "s"), wire.execute(""), wire.sync());
  t.match(readable(await client.until(1)).join(), /SELECT 1/);
  await postgres.sql("alter table shapes add column more int");
  client.send(wire.bind("", "s"), wire.execute(""), wire.sync());
  t.match(readable(await client.until(1)).join(), /C0A000/, "other rows than it was told of are an error");
  client.close();
});

t.test("a gateway without clients hands over, too", async (t) => {
  const processes = gateways(t, "net");
  const old = await processes.start();
  const next = await processes.start("--take-over");
  t.equal(await old.ended, 0);
  t.equal(next.port, old.port);
  await (await connect(next.port)).end();
  const isTold = () => next.lines.some((line) => line.includes("has ended"));
  await poll(isTold, { what: "the log to tell its end", timeoutMs: 20_000 });
  const twice = next.lines.filter((line) => line.split('"pid":').length > 2);
  t.same(twice, [], "each line has one process id");
});
