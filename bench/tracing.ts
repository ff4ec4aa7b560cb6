/** Processor time of a gateway for each request, with and without traces. An argument names another gateway's main.ts. */

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { freePort, poll, run } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { Command } from "commander";

const { args } = new Command("npm run bench -- tracing")
  .description("processor time of a gateway, with and without traces")
  .argument("[main...]", "main.ts of other gateways to compare with")
  .parse();
const [clients, each, rounds] = [8, 4000, 5];
const ours = fileURLToPath(import.meta.resolve("@quorate/gateway/main.ts"));
const collectorPort = await freePort();
const collector = createServer((request, response) => {
  request.resume().on("end", () => request.url?.startsWith("/silent") || response.end());
}).listen(collectorPort, "127.0.0.1");
const endpoint = `http://127.0.0.1:${collectorPort}`;
const all = { endpoint, ratio: 1, perSecond: 1e9 };
const cases: { name: string; main?: string; tracing?: object }[] = [
  ...args.map((main) => ({ name: "other", main })),
  { name: "off" },
  { name: "on, none sampled", tracing: { endpoint, ratio: 0 } },
  { name: "all sampled", tracing: all },
  { name: "silent collector", tracing: { ...all, endpoint: `${endpoint}/silent` } },
];

const postgres = await startPostgres();
const dir = mkdtempSync(path.join(tmpdir(), "quorate-tracing-"));
writeFileSync(`${dir}/load.sql`, "select 1");
const load = (port: number, count: number) =>
  run(path.join(postgres.build.bin, "pgbench"), [
    "-n",
    "-Mprepared",
    `-f${dir}/load.sql`,
    `-c${clients}`,
    `-t${count}`,
    `postgres://postgres@127.0.0.1:${port}/postgres`,
  ]);
const usedUs = (pid = 0): number =>
  readdirSync(`/proc/${pid}/task`).reduce(
    (sum, task) =>
      sum + Number.parseInt(readFileSync(`/proc/${pid}/task/${task}/schedstat`, "utf8"), 10) / 1000,
    0,
  );

const running = [];
try {
  for (const { name, main = ours, tracing } of cases) {
    const [host, port, metrics] = ["127.0.0.1", await freePort(), await freePort()] as const;
    const file = `${mkdtempSync(`${dir}/g`)}/gateway.json`;
    const server = { host, port: postgres.port };
    writeFileSync(
      file,
      JSON.stringify({
        listen: { host, port },
        server,
        metrics: { port: metrics },
        workers: 1,
        authentication: { method: "trust" },
        tracing,
      }),
    );
    const child = spawn(process.execPath, [main, "--config", file], {
      stdio: ["ignore", "ignore", "inherit"],
    });
    running.push({ name, port, metrics, child, ended: once(child, "exit"), us: [] as number[] });
    await poll(() => load(port, each).catch(() => false), { what: name, timeoutMs: 30_000 });
  }
  for (let round = 0; round < rounds; round++) {
    for (const { port, child, us } of running) {
      const before = usedUs(child.pid);
      await load(port, each);
      us.push((usedUs(child.pid) - before) / clients / each);
    }
  }
  for (const { name, us, child, metrics } of running) {
    const memory = readFileSync(`/proc/${child.pid}/status`, "utf8").match(/VmRSS:\s*(.*)/)?.[1];
    const spans = (await (await fetch(`http://127.0.0.1:${metrics}/metrics`)).text()).match(/outcome=.*/g);
    console.log(
      `${name}: ${us.sort((a, b) => a - b).map((one) => one.toFixed(1))} µs, ${memory} ${spans ?? ""}`,
    );
  }
} finally {
  await Promise.all(running.map(({ child, ended }) => child.kill("SIGKILL") && ended));
  collector.close();
  await postgres.stop();
  rmSync(dir, { recursive: true });
}
