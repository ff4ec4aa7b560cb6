/**
 * What bench/shards.ts measures on: raw cohorts without sidecars, a gateway that knows them as shards, and one that
 * knows only the first. The database "shards_N" spans the first N cohorts, and "plain" is an unsharded one on the first.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { descendants, run } from "@quorate/common";
import { type Cluster, makeCluster, type Server } from "@quorate/lab/servers/cluster.ts";
import type { SlowFlush } from "@quorate/lab/servers/slow-flush.ts";
import pg from "pg";
import { cpuMicroseconds } from "./gateway-measure.ts";

type GatewayProcess = { readonly pid: number; readonly port: number };

const gatewayMain = fileURLToPath(import.meta.resolve("@quorate/gateway/main.ts"));

/** A database behind a gateway. */
export type Side = {
  readonly gateway: GatewayProcess;
  readonly database: string;
  readonly cohorts: readonly Cluster[];
  /** Of its sessions, without spaces. */
  readonly options?: string;
};

/** µs of processor time for each transaction. `all`: the gateway, and all processes of all nodes of the database. */
export type Cost = { readonly gateway: number; readonly all: number; readonly tps: number };

const leaderOf = (cohort: Cluster | undefined): Server => (cohort as Cluster).node("n1");
const nameOf = (at: number): string => `s${at + 1}`;

async function lead(cohort: Cluster): Promise<void> {
  const followers = cohort.servers.slice(1).map(({ id }) => id);
  await Promise.all(cohort.servers.map((server) => server.start()));
  await cohort.lead("n1", 2, followers.length === 0 ? "n1" : `2(n1,1(${followers}))`, followers);
  await leaderOf(cohort).sql("create role app login");
}

/** Children that have ended count, too, but only in ticks of 10 ms. */
function serverMicroseconds(server: Server): number {
  const pid = server.pid();
  const fields = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1]?.split(" ") ?? [];
  let sum = (Number(fields[13]) + Number(fields[14])) * 10_000;
  for (const each of [{ pid }, ...descendants(pid)]) {
    try {
      sum += cpuMicroseconds(each.pid);
    } catch {
      // It has just ended.
    }
  }
  return sum;
}

type SiteOptions = {
  readonly flush?: SlowFlush | undefined;
  /** Each gateway leaves a profile in this directory when it is stopped. */
  readonly profile?: string | undefined;
};

export class Site {
  readonly #options: SiteOptions;
  readonly #cohorts: Cluster[] = [];
  readonly #residents: pg.Client[] = [];
  readonly #children: ChildProcess[] = [];
  readonly #gateways = new Map<"plain" | "sharded", GatewayProcess>();

  constructor(options: SiteOptions = {}) {
    this.#options = options;
  }

  /** `spans`: the numbers of shards that databases are made for. */
  async start(spans: readonly number[], nodes: number): Promise<void> {
    const settings = [
      "shared_buffers = 128MB",
      "max_prepared_transactions = 100",
      "autovacuum = off",
      "quorate_sharding.one_shard = on",
    ];
    while (this.#cohorts.length < Math.max(...spans)) {
      this.#cohorts.push(await makeCluster({ nodes, settings, flush: this.#options.flush }));
    }
    await Promise.all(this.#cohorts.map(lead));
    await this.#makeDatabase("plain", 1);
    for (const count of spans) {
      await this.#makeDatabase(`shards_${count}`, count);
    }
    const { shards, ...plain } = this.config;
    await this.#startGateway("plain", plain);
    await this.#startGateway("sharded", this.config);
  }

  /** Of a gateway that knows the shards. */
  get config() {
    const [server, ...others] = this.#cohorts.map((each) => ({
      host: leaderOf(each).socketDirectory,
      port: 5432,
    }));
    return {
      listen: { host: "127.0.0.1", port: 0 },
      server,
      shards: others.map((each, at) => ({ name: nameOf(at + 1), server: each })),
      authentication: { method: "trust" },
      pool: { size: 16 },
    };
  }

  async #startGateway(name: "plain" | "sharded", config: Record<string, unknown>): Promise<void> {
    const file = path.join(this.#cohorts[0]?.dir ?? "", `${name}.json`);
    writeFileSync(file, JSON.stringify(config));
    const { profile } = this.#options;
    const flags =
      profile === undefined
        ? []
        : ["--cpu-prof", `--cpu-prof-dir=${profile}`, `--cpu-prof-name=${name}.cpuprofile`];
    const child = spawn(process.execPath, [...flags, gatewayMain, "--config", file], {
      stdio: ["ignore", "pipe", "pipe"],
    });
    this.#children.push(child);
    const port = await new Promise<number>((resolve, reject) => {
      let last = "";
      for (const stream of [child.stdout, child.stderr]) {
        createInterface(stream).on("line", (line) => {
          last = line;
          if (line.includes('"msg":"listening"')) {
            resolve(JSON.parse(line).port);
          }
        });
      }
      child.once("close", () => reject(new Error(`the gateway has ended: ${last}`)));
    });
    this.#gateways.set(name, { pid: child.pid as number, port });
  }

  async #makeDatabase(database: string, count: number): Promise<void> {
    const leaders = this.#cohorts.slice(0, count).map(leaderOf);
    const names = leaders.map((_, at) => nameOf(at));
    const identifiers = await Promise.all(
      leaders.map((each) => each.value("select system_identifier from pg_control_system()")),
    );
    for (const [at, leader] of leaders.entries()) {
      await leader.sql(`create database ${database} owner app`, 120_000);
      const admin = await leader.connect("", database);
      await admin.query("create extension quorate");
      if (database !== "plain") {
        await admin.query("select quorate.init_shard($1, 's1', $2, $3)", [names[at], names, identifiers]);
      }
      await admin.end();
    }
  }

  /** `shards`: 0 is the unsharded database. */
  side(shards: number, gateway: "plain" | "sharded" = shards === 0 ? "plain" : "sharded"): Side {
    return {
      gateway: this.#gateways.get(gateway) as GatewayProcess,
      database: shards === 0 ? "plain" : `shards_${shards}`,
      cohorts: this.#cohorts.slice(0, Math.max(shards, 1)),
    };
  }

  /** A pool without clients closes its connections, and each round would begin with cold server processes. */
  async keepOpen(side: Side): Promise<void> {
    const client = await connect(side);
    this.#residents.push(client.on("error", () => {}));
    await client.query("SELECT count(*) FROM accounts");
  }

  async stop(): Promise<void> {
    await Promise.allSettled(this.#residents.splice(0).map((client) => client.end()));
    for (const child of this.#children) {
      if (this.#options.profile !== undefined && child.exitCode === null && child.kill("SIGTERM")) {
        await once(child, "exit", { signal: AbortSignal.timeout(60_000) }).catch(() => {});
      }
      child.kill("SIGKILL");
    }
    for (const cohort of this.#cohorts) {
      await cohort.dispose();
    }
  }
}

export async function connect({ gateway, database }: Side): Promise<pg.Client> {
  const client = new pg.Client({ host: "127.0.0.1", port: gateway.port, user: "app", database });
  await client.connect();
  return client;
}

function program(
  { cohorts, gateway, database, options: settings = "" }: Side,
  name: string,
  args: readonly string[],
  input?: string,
) {
  const where = `host=127.0.0.1 port=${gateway.port} user=app dbname=${database} sslmode=disable options='${settings}'`;
  const options = { timeoutMs: 600_000, ...(input !== undefined && { input }) };
  return run(path.join(cohorts[0]?.bin ?? "", name), [...args, where], options);
}

export async function psql(side: Side, script: string): Promise<void> {
  await program(side, "psql", ["-X", "-q", "-v", "ON_ERROR_STOP=1"], script);
}

/** `args`: those of pgbench, but for the number of clients and the `length`, in transactions or seconds. */
export async function pgbench(
  side: Side,
  args: readonly string[],
  length: number | { readonly seconds: number },
  clients = 8,
): Promise<Cost> {
  const limit =
    typeof length === "number" ? ["-t", `${Math.ceil(length / clients)}`] : ["-T", `${length.seconds}`];
  const servers = side.cohorts.flatMap((cohort) => cohort.servers);
  const used = (): [number, number] => [
    cpuMicroseconds(side.gateway.pid),
    servers.reduce((sum, server) => sum + serverMicroseconds(server), 0),
  ];
  const before = used();
  const { stdout } = await program(side, "pgbench", ["-n", ...args, "-c", `${clients}`, ...limit]);
  const [, count, wanted = count] = /actually processed: (\d+)(?:\/(\d+))?/.exec(stdout) ?? [];
  const [gateway = 0, others = 0] = used().map((now, at) => (now - (before[at] as number)) / Number(count));
  if (!(Number(count) > 0) || count !== wanted || /failed transactions: [1-9]/.test(stdout)) {
    throw new Error(`transactions have failed: ${stdout}`);
  }
  return { gateway, all: gateway + others, tps: Number(/tps = ([\d.]+)/.exec(stdout)?.[1]) };
}
