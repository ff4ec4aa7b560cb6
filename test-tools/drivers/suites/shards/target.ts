/** A new database for each run of a suite: on one plain server, or on real shards behind their gateway. */
import { randomBytes } from "node:crypto";
import path from "node:path";
import { run } from "@quorate/common";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import { ShardedCluster } from "@quorate/lab/clusters/sharded-cluster.ts";
import { startPostgres, type TestPostgres } from "@quorate/lab/servers/plain.ts";
import type { Given, Way } from "../context.ts";
import type { Results, TestResult } from "../verdict.ts";

export type Database = {
  readonly way: Way;
  readonly url: URL;
  /** Runs one of PostgreSQL's programs on it, and returns what that prints. */
  client(
    program: string,
    args: readonly string[],
    env?: Record<string, string>,
    input?: string,
  ): Promise<string>;
  sql(text: string): Promise<string>;
  /** Only on shards. */
  place(text: string): Promise<void>;
};

const cleaners: (() => Promise<void> | void)[] = [];
let given: Given = {};
let plain: Promise<TestPostgres> | undefined;
let gatewayUrl: string | undefined;
let directory: Promise<string> | undefined;

export function useShards(options: Given): void {
  given = options;
}

export async function stopShards(): Promise<void> {
  for (const clean of cleaners.splice(0)) {
    await clean();
  }
}

async function startPlain(): Promise<TestPostgres> {
  const server = await startPostgres({});
  cleaners.push(() => server.stop());
  await server.sql("create role app login password 'app'");
  return server;
}

async function startCluster(): Promise<string> {
  const owner = { teardown: (clean: () => Promise<void> | void) => void cleaners.push(clean) };
  return given.cluster ?? (await ShardedCluster.start(owner, { shards: Number(given.shards) })).dir;
}

async function command(...args: string[]): Promise<string> {
  directory ??= startCluster();
  const own = args.includes("--") ? args.indexOf("--") : args.length;
  const { code, stdout, stderr } = await quorate(...args.toSpliced(own, 0, "--dir", await directory));
  if (code !== 0) {
    throw new Error(`quorate ${args.join(" ")} failed: ${stderr}`);
  }
  return stdout.trim();
}

async function dropOnShards(sql: string): Promise<void> {
  const { shards } = JSON.parse(await command("status", "--json")) as { shards: { cluster: string }[] };
  for (const { cluster: shard } of shards) {
    await command("psql", "--superuser", "--shard", shard, "--", "-d", "postgres", "-c", sql);
  }
}

/** It belongs to the user app, who is no superuser. One with a `fixedName` replaces that of an earlier run. */
export async function newDatabase(way: Way, fixedName?: string): Promise<Database> {
  plain ??= startPlain();
  const server = await plain;
  const name = fixedName ?? `judge_${randomBytes(4).toString("hex")}`;
  if (fixedName !== undefined) {
    const drop = `drop database if exists ${name} with (force)`;
    await (way === "direct" ? server.sql(drop) : dropOnShards(drop));
  }
  await (way === "direct"
    ? server.sql(`create database ${name} owner app`)
    : command("database", "create", name, "--owner", "app"));
  if (way === "through") {
    gatewayUrl ??= await command("url");
  }
  const url = new URL(
    way === "direct" ? `postgresql://app:app@127.0.0.1:${server.port}` : (gatewayUrl ?? ""),
  );
  url.pathname = `/${name}`;
  const client: Database["client"] = async (program, args, env = {}, input = "") => {
    const options = { timeoutMs: 900_000, env, input };
    return (await run(path.join(server.build.bin, program), [...args, url.href], options)).stdout;
  };
  const sql = (text: string) => client("psql", ["-XqAt", "-v", "ON_ERROR_STOP=1"], {}, text);
  const place = async (text: string) =>
    void (way === "through" && (await sql(text.replace("$database", name))));
  return { way, url, client, sql, place };
}

/** The rows of a table, sorted. */
export const linesOf = async (database: Database, table: string): Promise<string[]> =>
  (await database.sql(`copy ${table} to stdout`)).split("\n").filter(Boolean).sort();

/** For suites whose tests have no expectations of their own: shards must say what the plain server has said. */
export class Answers {
  readonly #direct = new Map<string, string>();
  readonly #results = { direct: new Map<string, TestResult>(), through: new Map<string, TestResult>() };

  async note(way: Way, test: string, answer: Promise<string> | string): Promise<void> {
    try {
      const [found, wanted] = [await answer, this.#direct.get(test)];
      if (way === "direct") {
        this.#direct.set(test, found);
      } else if (found !== wanted) {
        throw new Error(`on one server: ${wanted?.slice(0, 2_000)}\non shards:     ${found.slice(0, 2_000)}`);
      }
      this.#results[way].set(test, { outcome: "ok" });
    } catch (error) {
      this.#results[way].set(test, { outcome: "failed", detail: String(error) });
    }
  }

  of(way: Way): Results {
    return this.#results[way];
  }
}
