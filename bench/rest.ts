/**
 * REST on the gateway beside servers that were written by hand with node-postgres, on one PostgreSQL without fsync.
 * Processor time is that of the process that serves HTTP.
 */
import { fork } from "node:child_process";
import { once } from "node:events";
import { Agent, request } from "node:http";
import { startRest } from "@quorate/lab/servers/rest.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import { median } from "@quorate/lab/statistics.ts";
import { Command } from "commander";
import { SignJWT } from "jose";
import { cpuMicroseconds } from "./gateway-measure.ts";

const { seconds, rounds } = new Command("npm run bench -- rest")
  .description("measures REST beside node-postgres by hand")
  .option("--seconds <count>", "of each measurement", Number, 5)
  .option("--rounds <count>", "measurements of each kind", Number, 3)
  .parse()
  .opts<{ seconds: number; rounds: number }>();
const clients = 16;
const jwtSecret = "the benchmark's secret has 32 bytes";
const token = await new SignJWT({ role: "member" })
  .setProtectedHeader({ alg: "HS256" })
  .sign(Buffer.from(jwtSecret));
const headers = { authorization: `Bearer ${token}`, "content-type": "application/json" };

type Load = (id: number) => [target: string, body?: string];
type Target = { name: string; url: string; pid: number };

const loads: Record<string, Load> = {
  "one row": (id) => [`/items?id=eq.${id}`],
  "100 rows": (id) => [`/items?id=gte.${id}&order=id&limit=100`],
  insert: (id) => ["/marks", `{"id":${id}}`],
};

async function measure({ url, pid }: Target, load: Load): Promise<{ rate: number; cpuUs: number }> {
  const agent = new Agent({ keepAlive: true });
  const [sinceMs, cpuBefore] = [performance.now(), cpuMicroseconds(pid)];
  let count = 0;
  const client = async (): Promise<void> => {
    while (performance.now() - sinceMs < seconds * 1_000) {
      const [target, body] = load(1 + (count++ % 9_000));
      const [response] = await once(
        request(url + target, { agent, headers, method: body ? "POST" : "GET" }).end(body),
        "response",
      );
      if (response.statusCode >= 300) {
        throw new Error(`${target}: ${await response.toArray()}`);
      }
      await once(response.resume(), "end");
    }
  };
  await Promise.all(Array.from({ length: clients }, client));
  agent.destroy();
  return {
    rate: (count * 1_000) / (performance.now() - sinceMs),
    cpuUs: (cpuMicroseconds(pid) - cpuBefore) / count,
  };
}

const ends: (() => unknown)[] = [];
const scope = { teardown: (end: () => unknown) => void ends.unshift(end) };
try {
  const { servers, addresses } = await startRawShards(scope, 1, ["max_connections = 100"]);
  const { server } = addresses;
  await servers[0]?.sql(`create role authenticator login; create role member role authenticator;
    create table items (id int primary key, name text, price int); create table marks (id int);
    insert into items select n, md5(n::text), n from generate_series(1, 10000) n; analyze items;
    grant all on items, marks to member`);
  const rest = await startRest(scope, { server }, { database: "postgres", jwtSecret });
  const byHand = fork(new URL("./rest-by-hand.ts", import.meta.url), [server.host, jwtSecret]);
  scope.teardown(() => byHand.kill());
  const [port] = await once(byHand, "message");
  const targets: Target[] = [
    { name: "by hand, with role", url: `http://127.0.0.1:${port}/role`, pid: byHand.pid ?? 0 },
    { name: "by hand, bare", url: `http://127.0.0.1:${port}/bare`, pid: byHand.pid ?? 0 },
    { name: "Quorate", url: rest.url, pid: rest.gateway.pid },
  ];
  console.log("| request | server | per second | ratio | µs of processor each |\n|---|---|---|---|---|");
  for (const [name, load] of Object.entries(loads)) {
    const samples: { target: Target; rate: number; cpuUs: number }[] = [];
    for (const target of Array.from({ length: rounds + 1 }, () => targets).flat()) {
      samples.push({ target, ...(await measure(target, load)) });
    }
    samples.splice(0, targets.length); // the first round warms up
    const of = (target: Target | undefined, what: "rate" | "cpuUs") =>
      median(samples.filter((each) => each.target === target).map((each) => each[what]));
    for (const each of targets) {
      const rate = of(each, "rate");
      console.log(
        `| ${name} | ${each.name} | ${rate.toFixed(0)} | ${(rate / of(targets[0], "rate")).toFixed(2)} | ${of(each, "cpuUs").toFixed(0)} |`,
      );
    }
  }
} finally {
  for (const end of ends) {
    await end();
  }
}
