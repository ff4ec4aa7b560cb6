/** For adoptions: a server of stock PostgreSQL, and machines on loopback on which the commands of docs/adopt.md run. */
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  dropSharedMemory,
  freePort,
  freePortRange,
  isAlive,
  killTree,
  livePid,
  makePostgresTempDirectory,
  poll,
  runAsPostgres,
} from "@quorate/common";
import type { ClientConfig } from "pg";
import { withClient } from "../checkers/contents.ts";
import { quorateBin } from "../clusters/cluster.ts";
import type { Teardown } from "../told.ts";
import { Service } from "./site.ts";

export const patience = { timeoutMs: 180_000, intervalMs: 200 };

/** Returns all values of the last statement's rows. */
export async function valuesOf(target: string | ClientConfig, text: string): Promise<unknown[]> {
  const result = await withClient(target, (client) => client.query({ text, rowMode: "array" }));
  return [result].flat().at(-1)?.rows.flat() ?? [];
}

async function killServer(data: string): Promise<void> {
  const pid = livePid(path.join(data, "postmaster.pid"));
  if (pid !== undefined) {
    killTree(pid);
    await poll(() => !isAlive(pid), { what: `the server on ${data} to end`, ...patience });
  }
  await dropSharedMemory(data);
}

/** Laid out as on Debian, with its configuration outside the data. Its superuser is admin, with the password `secret`. */
export class OldServer {
  readonly root: string;
  readonly data: string;
  readonly config: string;
  readonly port: number;
  readonly #bin: string;

  private constructor(bin: string, root: string, port: number) {
    this.#bin = bin;
    this.root = root;
    this.data = path.join(root, "main");
    this.config = path.join(root, "postgresql.conf");
    this.port = port;
  }

  /** `settings` are lines of postgresql.conf, and `hba` the first lines of pg_hba.conf. */
  static async start(
    test: Teardown,
    bin: string,
    {
      initdb = [] as readonly string[],
      settings = [] as readonly string[],
      hba = [] as readonly string[],
    } = {},
  ): Promise<OldServer> {
    const server = new OldServer(bin, await makePostgresTempDirectory("quorate-old-"), await freePort());
    const { root, data, config, port } = server;
    test.teardown(async () => {
      await killServer(data);
      rmSync(root, { recursive: true, force: true, maxRetries: 5 });
    });
    await server.program(
      "initdb",
      "-D",
      data,
      "-U",
      "admin",
      "-E",
      "UTF8",
      "--locale=C",
      "--no-sync",
      ...initdb,
    );
    await runAsPostgres("rm", ["postgresql.conf", "pg_hba.conf", "pg_ident.conf"], { cwd: data });
    const write = (file: string, lines: readonly string[]) =>
      runAsPostgres("tee", [file], { cwd: root, input: `${lines.join("\n")}\n` });
    await write(config, [
      `data_directory = '${data}'`,
      `hba_file = '${root}/access.conf'`,
      "ident_file = '/dev/null'",
      `listen_addresses = '127.0.0.1'`,
      `port = ${port}`,
      `unix_socket_directories = '${root}'`,
      ...settings,
    ]);
    const forAll = ["all", "replication"].map((database) => `host ${database} all 127.0.0.1/32 md5`);
    await write("access.conf", [...hba, "local all all trust", ...forAll]);
    await server.boot();
    await server.sql("alter role admin password 'secret'");
    return server;
  }

  program(name: string, ...args: string[]): Promise<unknown> {
    return runAsPostgres(path.join(this.#bin, name), args, { cwd: "/", timeoutMs: patience.timeoutMs });
  }

  boot(): Promise<unknown> {
    const [log, options] = [path.join(this.root, "log"), `-c config_file=${this.config}`];
    return this.program("pg_ctl", "start", "-D", this.data, "-l", log, "-t", "300", "-o", options);
  }

  stop(mode = "fast"): Promise<unknown> {
    return this.program("pg_ctl", "stop", "-D", this.data, "-m", mode, "-t", "300");
  }

  crash(): Promise<void> {
    return killServer(this.data);
  }

  url(login = "admin:secret", database = "postgres"): string {
    return `postgresql://${login}@127.0.0.1:${this.port}/${database}`;
  }

  sql(text: string, database = "postgres"): Promise<unknown[]> {
    return valuesOf({ host: this.root, port: this.port, user: "admin", database }, text);
  }
}

export class NewMachines {
  readonly root = mkdtempSync(path.join(tmpdir(), "quorate-"));
  readonly #basePort: number;
  readonly #commands: { readonly machine: number; readonly service: Service }[] = [];

  private constructor(basePort: number) {
    this.#basePort = basePort;
    chmodSync(this.root, 0o755);
  }

  static async make(test: Teardown): Promise<NewMachines> {
    const machines = new NewMachines(await freePortRange(2));
    test.teardown(async () => {
      for (const machine of new Set(machines.#commands.map((each) => each.machine))) {
        await machines.powerOff(machine);
      }
      if (process.env["QUORATE_KEEP"] === undefined) {
        rmSync(machines.root, { recursive: true, force: true, maxRetries: 5 });
      }
    });
    return machines;
  }

  /** That of its gateway, which is the first of its six. */
  port(machine: number): number {
    return this.#basePort + 10 * machine;
  }

  file(machine: number, name = ""): string {
    return path.join(this.root, `m${machine}`, name);
  }

  /** The options of `node init` and `node join` that say where the node is. */
  place(machine: number): string[] {
    return ["--address", "127.0.0.1", "--port", String(this.port(machine))];
  }

  url(machine: number, login: string, database: string): string {
    return `postgresql://${login}@127.0.0.1:${this.port(machine)}/${database}`;
  }

  start(machine: number, words: readonly string[], variables: NodeJS.ProcessEnv = {}): Service {
    const env = {
      ...process.env,
      XDG_CONFIG_HOME: path.join(this.root, `config${machine}`),
      // The option --backup takes precedence.
      QUORATE_BACKUP: "none",
      ...variables,
    };
    const service = new Service([process.execPath, quorateBin, ...words, "--dir", this.file(machine)], env);
    this.#commands.push({ machine, service });
    return service;
  }

  async run(machine: number, words: readonly string[], variables: NodeJS.ProcessEnv = {}) {
    const service = this.start(machine, words, variables);
    return { code: await service.ended, output: service.output };
  }

  async done(machine: number, words: readonly string[]): Promise<string> {
    const { code, output } = await this.run(machine, words);
    if (code !== 0) {
      throw new Error(`quorate ${words.join(" ")}\n${output}`);
    }
    return output;
  }

  /** Runs the two commands that `init` prints on the machines 2 and 3. */
  async join(init: Service, ...more: string[]): Promise<Service[]> {
    const [, ...lines] = await init.says(/quorate (node join .*)\n *quorate (node join .*)\n/);
    return lines.map((line, at) =>
      this.start(at + 2, [...line.split(" "), ...this.place(at + 2), "--id", `n${at + 2}`, ...more]),
    );
  }

  /** As the superuser, on the node's own socket. */
  sql(machine: number, text: string, database = "postgres"): Promise<unknown[]> {
    return valuesOf(
      { host: this.file(machine, "run"), port: this.port(machine) + 2, user: "postgres", database },
      text,
    );
  }

  until(what: string, holds: () => Promise<unknown>): Promise<unknown> {
    const seen = (): string =>
      this.#commands.map(({ service }) => service.output.slice(-1_500)).join("\n---\n");
    return poll(() => holds().catch(() => false), { what, ...patience, seen });
  }

  /** Returns when all three nodes count towards the quorum, and both followers stream. */
  async untilWhole(): Promise<void> {
    await this.until("three members", async () => {
      const { ruleset, nodes } = JSON.parse(await this.done(1, ["status", "--json"])) as {
        ruleset: { cohort: string[] };
        nodes: { streaming: boolean }[];
      };
      return ruleset.cohort.length === 3 && nodes.filter(({ streaming }) => streaming).length >= 2;
    });
  }

  async powerOff(machine: number): Promise<void> {
    const running = this.#commands.filter((each) => each.machine === machine && each.service.runs);
    const pids = [
      ...running.map(({ service }) => service.child.pid),
      livePid(this.file(machine, "pooler/gateway.pid")),
    ];
    for (const pid of pids.filter((each) => each !== undefined)) {
      killTree(pid);
    }
    for (const name of ["data", "adoption/copy", "adoption/moved"]) {
      await killServer(this.file(machine, name));
    }
  }
}
