/**
 * What the benchmarks of shards measure on: the cluster that `npm start` makes, grown by `quorate shard add`. Clients
 * enter with TLS at the gateway of home's leader. The database "shards_N" has its rows on the first N shards, and "app"
 * is an unsharded one at home.
 */
import {
  chmodSync,
  copyFileSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { paths, shardsOf } from "@quorate/control/providers/local/files.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { type GatewayProcess, GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { type SlowFlush, slowFlushEnvironment } from "@quorate/lab/servers/slow-flush.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import pg from "pg";
import { command, gatewayPidOf, gatewayUrlOf, startProduction, untilFirstBackup } from "./lib/production.ts";
import { cpuMicroseconds, treeMicroseconds } from "./lib/usage.ts";

/** A database that gets a load. */
export type Target = {
  readonly url: string;
  /** The directory of psql and pgbench. */
  readonly bin: string;
  /** The µs of processor time so far, as in `Cost`. */
  readonly used: () => readonly [gateway: number, all: number];
  /** Of its sessions, as in PGOPTIONS. */
  readonly options?: string;
};

/** A database behind a gateway. */
export type Side = Target & {
  readonly gatewayPid: number;
  /** Those that have its rows. */
  readonly shards: readonly TestCluster[];
};

/** µs of processor time for each transaction. `all`: every process of the nodes of its shards, gateways included. */
export type Cost = { readonly gateway: number; readonly all: number; readonly tps: number };

type SiteOptions = {
  /** Of each shard. */
  readonly nodes: number;
  readonly mostShards: number;
  readonly flush?: SlowFlush | undefined;
};

export class Site {
  readonly #test: Teardown;
  readonly #home: TestCluster;
  readonly #scratch: string;

  private constructor(test: Teardown, home: TestCluster, scratch: string) {
    this.#test = test;
    this.#home = home;
    this.#scratch = scratch;
  }

  /** It has no shards yet. */
  static async start(test: Teardown, { nodes, mostShards, flush }: SiteOptions): Promise<Site> {
    const scratch = mkdtempSync(path.join(tmpdir(), "quorate-site-"));
    test.teardown(() => rmSync(scratch, { recursive: true }));
    chmodSync(scratch, 0o755);
    const neverHeld = { QUORATE_FLUSH_HOLD: path.join(scratch, "hold") };
    console.error("starting a cluster");
    const home = await startProduction(test, {
      args: ["--nodes", String(nodes)],
      shards: mostShards,
      env: flush === undefined ? {} : { ...(await slowFlushEnvironment(scratch, flush)), ...neverHeld },
    });
    await untilFirstBackup(home);
    return new Site(test, home, scratch);
  }

  get shards(): TestCluster[] {
    return shardsOf(this.#home.open).map(({ dir }) => TestCluster.at(dir, 0));
  }

  /** Adds shards as needed, and makes a database for each of these numbers of shards. */
  async grow(spans: readonly number[], shards = Math.max(...spans)): Promise<void> {
    const create = (count: number) => command(this.#home, ["database", "create", `shards_${count}`]);
    // A database gets equal ranges on the shards that exist when it is made.
    if (spans.includes(1)) {
      await create(1);
      await command(this.#home, ["database", "shard", "shards_1", "--accept-limits"]);
    }
    for (let count = this.shards.length + 1; count <= shards; count++) {
      console.error(`adding shard ${count}`);
      await command(this.#home, ["shard", "add", "--accept-limits"]);
      if (spans.includes(count)) {
        await create(count);
      }
    }
    await untilFirstBackup(this.#home);
    await Promise.all(this.shards.map((shard) => shard.waitUntilWhole()));
    const leader = await this.#home.leader();
    for (const count of spans) {
      const { rowCount } = await withClient(this.#home.superuser(leader, `shards_${count}`), (client) =>
        client.query("select from quorate.shards where low is not null"),
      );
      if (rowCount !== count) {
        throw new Error(`the database shards_${count} has its rows on ${rowCount} shards`);
      }
    }
  }

  /** `shards`: 0 is the unsharded database. */
  async side(shards: number): Promise<Side> {
    const leader = await this.#home.leader();
    const url = new URL(gatewayUrlOf(this.#home, leader));
    url.pathname = shards === 0 ? "app" : `shards_${shards}`;
    const gatewayPid = await gatewayPidOf(this.#home, leader);
    const own = this.shards.slice(0, Math.max(shards, 1));
    const sidecars = () => own.flatMap((shard) => shard.ids.map((id) => shard.sidecarPid(id)));
    const used = () => [cpuMicroseconds(gatewayPid), treeMicroseconds(sidecars())] as const;
    return { url: url.href, bin: this.#home.bin, used, gatewayPid, shards: own };
  }

  /** Runs the command line on the cluster. */
  command(...words: string[]): Promise<string> {
    return command(this.#home, words);
  }

  /** Starts a standalone gateway with the settings of home's own. It reaches all shards by TCP, as from another machine. */
  async startGateway(): Promise<GatewayProcess> {
    const directory = path.dirname(paths.poolerPid(this.#home.dir, await this.#home.leader()));
    const { home, localServer, ...own } = JSON.parse(
      readFileSync(path.join(directory, "gateway.json"), "utf8"),
    );
    const gateways = new GatewayProcesses();
    this.#test.teardown(() => gateways.end());
    for (const file of readdirSync(directory).filter((name) => /^(token|password|.*\.pem)$/.test(name))) {
      copyFileSync(path.join(directory, file), path.join(gateways.directory, file));
    }
    gateways.configure({ ...own, workers: 1, listen: { host: own.listen.host, port: 0 } });
    return gateways.start();
  }

  /** Writes a script of pgbench, and returns its path. */
  fileOf(name: string, script: string): string {
    const file = path.join(this.#scratch, `${name}.sql`);
    writeFileSync(file, script);
    return file;
  }

  /** A pool without clients closes its connections, and each round would begin with cold server processes. */
  async keepOpen(side: Pick<Target, "url">, table = "accounts"): Promise<void> {
    const client = await connect(side);
    this.#test.teardown(() => client.end());
    await client.on("error", () => {}).query(`SELECT count(*) FROM ${table}`);
  }
}

export async function connect({ url }: Pick<Target, "url">): Promise<pg.Client> {
  const client = new pg.Client({ connectionString: url });
  await client.connect();
  return client;
}

function program({ bin, url, options }: Target, name: string, args: readonly string[], input?: string) {
  return run(path.join(bin, name), [...args, url], {
    timeoutMs: 600_000,
    env: { PGOPTIONS: options },
    ...(input !== undefined && { input }),
  });
}

export async function psql(side: Target, script: string): Promise<void> {
  await program(side, "psql", ["-X", "-q", "-v", "ON_ERROR_STOP=1"], script);
}

/** `args`: those of pgbench, but for the number of clients and the `length`, in transactions or seconds. */
export async function pgbench(
  side: Target,
  args: readonly string[],
  length: number | { readonly seconds: number },
  clients = 8,
): Promise<Cost> {
  const limit =
    typeof length === "number" ? ["-t", `${Math.ceil(length / clients)}`] : ["-T", `${length.seconds}`];
  const { used } = side;
  const before = used();
  // A thread of pgbench stops while it prepares, and its other clients would keep the connections that it waits for.
  const threads = ["-c", `${clients}`, "-j", `${clients}`];
  const { stdout } = await program(side, "pgbench", ["-n", ...args, ...threads, ...limit]);
  const [, count, wanted = count] = /actually processed: (\d+)(?:\/(\d+))?/.exec(stdout) ?? [];
  const [gateway = 0, all = 0] = used().map((now, at) => (now - (before[at] as number)) / Number(count));
  if (!(Number(count) > 0) || count !== wanted || /failed transactions: [1-9]/.test(stdout)) {
    throw new Error(`transactions have failed: ${stdout}`);
  }
  return { gateway, all, tps: Number(/tps = ([\d.]+)/.exec(stdout)?.[1]) };
}
