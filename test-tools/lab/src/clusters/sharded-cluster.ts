/** What `quorate up --shards` starts, in a temporary directory. Each shard is a TestCluster. */
import { chmodSync, mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange } from "@quorate/common";
import { loadClusterFile } from "@quorate/config/cluster-file.ts";
import {
  clusterExists,
  gatewayUrl,
  openCluster,
  paths,
  shardDir,
} from "@quorate/control/providers/local/files.ts";
import { shardStride } from "@quorate/control/providers/local/plan.ts";
import { withClient } from "../checkers/contents.ts";
import { oneShard } from "../servers/shards.ts";
import { type Teardown, tellIfFailed } from "../told.ts";
import { quorate, type Run, TestCluster } from "./cluster.ts";

export type ShardedClusterOptions = {
  readonly shards?: number;
  /** Of each shard; fewer than ten. */
  readonly nodes?: number;
  readonly backup?: boolean;
  /** How many shards it gets ports for, if some are added later. */
  readonly most?: number;
  /** Of PostgreSQL. 0: the default one. */
  readonly major?: number;
};

const namesUpTo = (count: number): string[] => Array.from({ length: count }, (_, at) => `s${at + 1}`);

export class ShardedCluster {
  readonly dir: string;
  readonly basePort: number;
  readonly #options: Required<ShardedClusterOptions>;

  private constructor(dir: string, basePort: number, options: Required<ShardedClusterOptions>) {
    this.dir = dir;
    this.basePort = basePort;
    this.#options = options;
  }

  /** As they are now. */
  get names(): readonly string[] {
    const listed = clusterExists(this.dir) ? loadClusterFile(paths.clusterFile(this.dir)).shards : undefined;
    return listed ?? namesUpTo(this.#options.shards);
  }

  static async start(test: Teardown, options: ShardedClusterOptions = {}): Promise<ShardedCluster> {
    const cluster = await ShardedCluster.prepare(test, options);
    await cluster.up();
    return cluster;
  }

  /** An empty directory and free ports; nothing runs yet. */
  static async prepare(
    test: Teardown,
    { shards = 2, nodes = 1, backup = false, most = shards, major = 0 }: ShardedClusterOptions = {},
  ): Promise<ShardedCluster> {
    const dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
    chmodSync(dir, 0o755);
    const cluster = new ShardedCluster(dir, await freePortRange(most), {
      shards,
      nodes,
      backup,
      most,
      major,
    });
    test.teardown(async () => {
      await tellIfFailed(test, () => cluster.shard("s1").story());
      await cluster.#clean();
    });
    return cluster;
  }

  /** Never rejects for the exit code. */
  try(...args: string[]): Promise<Run> {
    const own = args.includes("--") ? args.indexOf("--") : args.length;
    return quorate(...args.toSpliced(own, 0, "--dir", this.dir));
  }

  /** A verb that must succeed. Returns what it said. */
  async run(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.try(...args);
    if (code !== 0) {
      throw new Error(`quorate ${args.join(" ")} failed:\n${stdout}\n${stderr}`);
    }
    return stdout;
  }

  up(): Promise<string> {
    const { shards, nodes, backup, major } = this.#options;
    const size = ["--shards", shards, "--nodes", nodes, "--base-port", this.basePort].map(String);
    return this.run(
      "up",
      ...size,
      ...(major === 0 ? [] : [`--major=${major}`]),
      "--detach",
      ...(backup ? [] : ["--no-backup"]),
    );
  }

  shard(name: string): TestCluster {
    const basePort = this.basePort + (Number(name.slice(1)) - 1) * shardStride(this.#options.nodes);
    return TestCluster.at(shardDir(this.dir, this.names, name), basePort, { asMachines: false });
  }

  /** Of the gateway. */
  get url(): string {
    return gatewayUrl(openCluster(this.dir)) ?? "";
  }

  /** Through the gateway. */
  async sql(text: string): Promise<void> {
    await withClient(this.url, (client) => client.query(text));
  }

  /** As the superuser, on that shard's leader, even while that hands over. */
  async query<Row = Record<string, unknown>>(name: string, sql: string, database = "app"): Promise<Row[]> {
    const shard = this.shard(name);
    const results = await withClient(
      { ...shard.superuser(await shard.leader(), database), options: `-c quorate.control=on ${oneShard}` },
      (client) => client.query(sql),
    );
    return [results].flat().at(-1)?.rows ?? [];
  }

  /** The names of the prepared transactions of all shards. */
  async prepared(): Promise<string[]> {
    const each = this.names.map((name) =>
      this.query<{ gid: string }>(name, "select gid from pg_prepared_xacts"),
    );
    return (await Promise.all(each)).flat().map(({ gid }) => gid);
  }

  async waitUntilWhole(timeoutMs = 120_000): Promise<void> {
    await Promise.all(this.names.map((name) => this.shard(name).waitUntilWhole(timeoutMs)));
  }

  gatewayPid(): Promise<number> {
    return TestCluster.at(this.dir, this.basePort).gatewayPid();
  }

  /** Home comes last, because its directory holds the others. */
  async #clean(): Promise<void> {
    const stopped = clusterExists(this.dir) && (await this.try("down")).code === 0 ? this.names : [];
    for (const name of namesUpTo(this.#options.most).toReversed()) {
      await this.shard(name).clean({ isDown: stopped.includes(name) });
    }
  }
}
