// needs: postgres, alone
/** Machines leave the network without a word. With the default settings their locks go within 30 s; slow readers stay. */
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { appendFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { freePorts, poll } from "@quorate/common";
import { defaultSettings } from "@quorate/config/postgres-settings.ts";
import { NetLab, whyNoLab } from "@quorate/lab/clusters/netlab.ts";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import t from "tap";
import { assertWithin } from "../../scripts/lib/time-bound.ts";

const main = fileURLToPath(import.meta.resolve("@quorate/gateway/main.ts"));
const rows = 100_000;
const copy = `copy (select repeat('x', 500) from generate_series(1, ${rows})) to stdout;`;

/** What a client does after it has taken its lock. Nobody reads what psql prints. */
const doings: Readonly<Record<string, string>> = {
  "is idle": "",
  runs: "select pg_sleep(600);",
  waits: "select pg_advisory_xact_lock(0);",
  "is answered after 17 s of silence": "select pg_advisory_xact_lock_shared(-1);",
  "has stopped reading": copy,
};

t.test("lost peers", { skip: (await whyNoLab()) ?? false, timeout: 280_000 }, async (t) => {
  const lab = await NetLab.create(t, [
    { name: "lost", zone: 1 },
    { name: "slow", zone: 2 },
  ]);
  const host = lab.address("host");
  const ours = Object.entries(defaultSettings).filter(([name]) => /^(tcp_|client_connection)/.test(name));
  const settings = [`listen_addresses = '${host}'`, ...ours.map(([name, value]) => `${name} = '${value}'`)];
  const cluster = await makeCluster({ nodes: 1, settings });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  appendFileSync(path.join(server.data, "pg_hba.conf"), "host all all 10.0.0.0/8 trust\n");
  await server.start();
  await cluster.lead("n1", 2, "n1");

  function start(machine: string, ...command: string[]) {
    const [program = "", ...args] = [...(machine === "host" ? [] : lab.on(machine)), ...command];
    const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"] });
    t.teardown(() => void child.kill("SIGKILL"));
    return child;
  }
  const tls = { certFile: path.join(cluster.dir, "cert.pem"), keyFile: path.join(cluster.dir, "key.pem") };
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=gateway";
  execFileSync("openssl", [...request.split(" "), "-keyout", tls.keyFile, "-out", tls.certFile], {
    stdio: "ignore",
  });
  const ports = await freePorts(3, host);
  async function gateway(machine: string, transport: string): Promise<string> {
    const listen = { host: lab.address(machine), port: ports.pop() };
    const file = path.join(cluster.dir, `gateway-${listen.port}.json`);
    const config = {
      listen,
      server: { host, port: 5432 },
      authentication: { method: "trust" },
      transport,
      tls,
    };
    writeFileSync(file, JSON.stringify(config));
    let said = "";
    start(machine, process.execPath, main, "--config", file).stdout.on("data", (chunk) => {
      said += chunk;
    });
    await poll(() => said.includes('"listening"'), { what: "a gateway", timeoutMs: 60_000 });
    return `host=${listen.host} port=${listen.port}`;
  }
  const [native, net, behind] = await Promise.all([
    gateway("host", "native"),
    gateway("host", "net"),
    gateway("lost", "native"),
  ]);
  const ways = {
    PostgreSQL: `host=${host} port=5432 sslmode=disable`,
    native: `${native} sslmode=disable`,
    "native with TLS": `${native} sslmode=require`,
    net: `${net} sslmode=disable`,
    "net with TLS": `${net} sslmode=require`,
  };

  const [holder, answerer] = [await server.connect(), await server.connect()];
  await holder.query("select pg_advisory_lock(0)");
  await answerer.query("select pg_advisory_lock(-1)");
  const names: string[] = [];
  function client(name: string, machine: string, way: string, sql: string) {
    const psql = start(
      machine,
      path.join(cluster.bin, "psql"),
      "-XAtq",
      `${way} user=postgres dbname=postgres`,
    );
    psql.stdin.write(
      `begin; do $$ begin perform pg_advisory_xact_lock(1, ${names.push(name)}); end $$;\n${sql}\n`,
    );
    return psql;
  }
  for (const [doing, sql] of Object.entries(doings)) {
    for (const [name, way] of Object.entries(ways)) {
      client(`${name}: a client that ${doing}`, "lost", way, sql);
    }
    client(`a lost gateway whose client ${doing}`, "host", `${behind} sslmode=disable`, sql);
  }
  const vanishing = [...names];
  const readers = Object.entries(ways).map(([name, way]) => client(`${name}: slow`, "slow", way, copy));
  const held = async (): Promise<string[]> =>
    (await holder.query("select objid from pg_locks where locktype = 'advisory' and classid = 1")).rows.map(
      ({ objid }) => names[objid - 1] ?? "",
    );
  await poll(async () => (await held()).length === names.length, { what: "all locks", timeoutMs: 60_000 });
  const blocked = "select count(*) from pg_stat_activity where wait_event = 'ClientWrite'";
  await server.untilValue(blocked, String(2 * readers.length + 1));

  await lab.block({ from: "lost", to: "*" }, { from: "*", to: "lost" });
  const sinceMs = performance.now();
  const answered = sleep(17_000).then(() => answerer.query("select pg_advisory_unlock(-1)"));
  const lastSeenMs = new Map<string, number>();
  // The promise is one of time. Slow readers must outlast it.
  while (performance.now() - sinceMs < 40_000) {
    for (const name of await held()) {
      lastSeenMs.set(name, performance.now() - sinceMs);
    }
    await sleep(500);
  }
  await answered;
  for (const name of vanishing) {
    const seconds = (lastSeenMs.get(name) ?? 0) / 1000;
    t.ok(seconds > 5, `${name}: the lock stayed for ${seconds.toFixed(0)} s`);
    assertWithin(t, seconds * 1_000, 30_000, `${name}: until the lock went`);
  }
  for (const [at, psql] of readers.entries()) {
    let bytes = 0;
    psql.stdout.on("data", (chunk: Buffer) => {
      bytes += chunk.length;
    });
    psql.stdin.end();
    await once(psql, "close");
    t.equal(bytes, rows * 501, `${Object.keys(ways)[at]}: a client that didn't read for 40 s gets all rows`);
  }
});
