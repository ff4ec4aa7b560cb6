/** Shards of one machine each, on loopback addresses, behind a gateway of their own. Commands get only --at and --cert. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import {
  chmodSync,
  existsSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange, poll, writeCheckedJson } from "@quorate/common";
import { machineFiles, type Secrets, secretFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { shardSettings } from "@quorate/config/postgres-settings.ts";
import { type InitRequest, initNode } from "@quorate/control/providers/machines/init.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, quorateBin, type Run } from "@quorate/lab/clusters/cluster.ts";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { oneShard } from "@quorate/lab/servers/shards.ts";
import { type Teardown, tellIfFailed } from "@quorate/lab/told.ts";
import type pg from "pg";

export const limits = { timeoutMs: 240_000, intervalMs: 300 };

const hostOf = (shard: string): string => `127.0.0.${10 + Number(shard.slice(1))}`;

export class ShardMachines {
  readonly dir = mkdtempSync(path.join(tmpdir(), "quorate-"));
  readonly #port: number;
  readonly #nodes = new Map<string, ChildProcess>();
  readonly #gateways = new GatewayProcesses();
  readonly #major: number | undefined;
  #secrets: Secrets = {};
  /** Of the gateway, once there is one. */
  url = "";

  private constructor(port: number, major: number | undefined) {
    this.#port = port;
    this.#major = major;
    chmodSync(this.dir, 0o755);
  }

  static async prepare(test: Teardown, major?: number): Promise<ShardMachines> {
    const site = new ShardMachines(await freePortRange(), major);
    test.teardown(async () => {
      await tellIfFailed(test, async () => (await site.try("logs", "--postgres")).stdout);
      await site.#gateways.end();
      await site.stop(...site.#nodes.keys());
      rmSync(site.dir, { recursive: true, force: true });
    });
    return site;
  }

  /** By a new link, as Kubernetes changes a mounted file. */
  list(...names: string[]): void {
    const file = path.join(this.dir, `${names.join("-")}.json`);
    const sidecarsOf = (name: string) => [{ id: `${name}n1`, host: hostOf(name), grpcPort: this.#port + 3 }];
    writeFileSync(file, JSON.stringify(names.map((name) => ({ name, sidecars: sidecarsOf(name) }))));
    symlinkSync(file, `${file}.link`);
    renameSync(`${file}.link`, path.join(this.dir, "shards.json"));
  }

  /** Returns when it leads. */
  async found(name: string, more: Partial<InitRequest> = {}): Promise<void> {
    const dir = path.join(this.dir, name);
    const repository = { type: "posix", path: path.join(this.dir, "backup") };
    const backup = { repository, stanza: `test-${name}`, cipherKeyFile: secretFiles.cipherKey };
    const { shared, node, record } = await initNode({
      machine: { dir, address: hostOf(name), port: this.#port },
      wish: { id: `${name}n1` as InitRequest["wish"]["id"] },
      cluster: name,
      shared: {
        secrets: this.#secrets,
        major: this.#major,
        ...(more.fromBackup === undefined && { backup }),
      },
      settings: shardSettings({}),
      tokens: [],
      ...more,
    });
    this.#secrets = shared.secrets;
    const { pooler: _any, poolerRead: _read, ...ports } = node.ports;
    const file = path.join(dir, machineFiles.config);
    writeFileSync(
      file,
      JSON.stringify({ ...JSON.parse(readFileSync(file, "utf8")), ports, shardsFile: "../shards.json" }),
    );
    await writeCheckedJson(nodePaths(dir).record, { ...record, nodes: [{ ...node, ports }] });
    this.#nodes.set(
      name,
      spawn(process.execPath, [quorateBin, "node", "run", "--dir", dir], { stdio: "ignore" }),
    );
    await poll(() => !existsSync(nodePaths(dir).founding), { what: `${name} to be founded`, ...limits });
  }

  async stop(...names: string[]): Promise<void> {
    const nodes = names.flatMap((name) => this.#nodes.get(name) ?? []);
    await Promise.all(nodes.map((node) => node.kill() && once(node, "exit")));
  }

  /** Later commands know it. Returns what runs a statement there. */
  async gateway(...others: string[]): Promise<(sql: string) => Promise<unknown[]>> {
    const at = (file: string): string => path.join(this.dir, "s1", file);
    const sidecarsOf = (name: string) => [{ host: hostOf(name), grpcPort: this.#port + 3 }];
    const { ca, cert, key } = machineFiles.tls;
    this.#gateways.configure({
      listen: { port: this.#port + 10 },
      authentication: { user: "quorate_gateway", passwordFile: at(secretFiles.gateway) },
      tls: { certFile: at(cert), keyFile: at(key) },
      sidecarTls: { ca: at(ca), cert: at(cert), key: at(key) },
      sidecars: sidecarsOf("s1"),
      shards: others.map((name) => ({ name, sidecars: sidecarsOf(name) })),
    });
    const { port } = await this.#gateways.start();
    Object.assign(process.env, { QUORATE_GATEWAY: `127.0.0.1:${port}`, XDG_CONFIG_HOME: this.dir });
    this.url = `postgresql://app:${this.#secrets.app}@127.0.0.1:${port}/app`;
    return async (sql) => (await withClient(this.url, (client) => client.query(sql))).rows;
  }

  /** Not home's address: any node will do. */
  get address(): string[] {
    return [
      "--at",
      `${hostOf("s2")}:${this.#port}`,
      "--cert",
      path.join(this.dir, "s1", machineFiles.operator),
    ];
  }

  try(...words: string[]): Promise<Run> {
    return quorate(...this.address, ...words);
  }

  /** A verb that must succeed. */
  async json(...words: string[]) {
    const { code, stdout, stderr } = await this.try(...words, "--json");
    if (code !== 0) {
      throw new Error(`quorate ${words.join(" ")} failed:\n${stdout}\n${stderr}`);
    }
    return JSON.parse(stdout);
  }

  superuser(shard: string, database = "app"): pg.ClientConfig {
    return {
      host: nodePaths(path.join(this.dir, shard)).run,
      port: this.#port + 2,
      user: "postgres",
      database,
      options: oneShard,
    };
  }

  async query<Row = Record<string, unknown>>(shard: string, sql: string, database = "app"): Promise<Row[]> {
    return (await withClient(this.superuser(shard, database), (client) => client.query(sql))).rows;
  }
}
