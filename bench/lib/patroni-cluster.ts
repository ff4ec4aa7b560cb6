/** Patroni in synchronous mode with one etcd, all on loopback. It runs our build of PostgreSQL without the extension. */
import { chownSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import {
  dropSharedMemory,
  freePortRange,
  killTree,
  poll,
  postgresUser,
  sendSignal,
  spawnAsPostgres,
} from "@quorate/common";
import { livePid } from "@quorate/control/providers/local/processes.ts";
import type { Teardown } from "@quorate/lab/told.ts";
import type { PatroniPrograms } from "./patroni-programs.ts";

/** `fastest`: the lowest values that Patroni's manual allows, and a failover instead of a restart after a crash. */
export const patroniProfiles = {
  defaults: {},
  fastest: { ttl: 20, loop_wait: 1, retry_timeout: 3, primary_start_timeout: 0 },
} as const;

export type PatroniOptions = {
  readonly programs: PatroniPrograms;
  readonly bin: string;
  readonly nodes: number;
  readonly profile: keyof typeof patroniProfiles;
};

type Member = { readonly name: string; readonly role: string; readonly state: string };

const host = "127.0.0.1";
const login = { username: "postgres", password: "bench" };
const patience = { timeoutMs: 600_000, intervalMs: 100 };

export class PatroniCluster {
  readonly bin: string;
  readonly ids: readonly string[];
  readonly #dir = mkdtempSync(path.join(tmpdir(), "quorate-patroni-"));
  readonly #basePort: number;
  readonly #pids: number[] = [];

  private constructor({ bin, nodes }: PatroniOptions, basePort: number) {
    this.bin = bin;
    this.ids = Array.from({ length: nodes }, (_, at) => `n${at + 1}`);
    this.#basePort = basePort;
  }

  static async start(test: Teardown, options: PatroniOptions): Promise<PatroniCluster> {
    const cluster = new PatroniCluster(options, await freePortRange());
    test.teardown(() => cluster.#end());
    const owner = postgresUser();
    if (owner !== undefined) {
      chownSync(cluster.#dir, owner.uid, owner.gid);
    }
    const [clients, peers] = [0, 1].map((at) => `http://${host}:${cluster.#basePort + at}`);
    cluster.#spawn("etcd", options.programs.etcd, [
      ...["--data-dir=etcd", `--listen-client-urls=${clients}`, `--advertise-client-urls=${clients}`],
      ...[`--listen-peer-urls=${peers}`, `--initial-advertise-peer-urls=${peers}`],
      `--initial-cluster=default=${peers}`,
    ]);
    for (const id of cluster.ids) {
      const file = path.join(cluster.#dir, `${id}.yml`);
      writeFileSync(file, JSON.stringify(cluster.#configOf(id, options)));
      cluster.#spawn(id, options.programs.patroni, [file]);
    }
    await cluster.untilWhole();
    return cluster;
  }

  get urls(): string[] {
    return this.ids.map((id) => this.#urlOf([id]));
  }

  get urlOfAll(): string {
    return `${this.#urlOf(this.ids)}?target_session_attrs=read-write&connect_timeout=2`;
  }

  /** All others stream, and one of them is synchronous. Returns the leader. */
  untilWhole(): Promise<string> {
    const leaderOfWhole = async (): Promise<string | undefined> => {
      const members = await this.#members().catch((): Member[] => []);
      const isWhole =
        members.filter(({ state }) => state === "streaming").length === this.ids.length - 1 &&
        members.some(({ role }) => role === "sync_standby");
      const leader = members.find(({ role, state }) => role === "leader" && state === "running");
      return isWhole ? leader?.name : undefined;
    };
    const seen = (): string => readFileSync(path.join(this.#dir, "n1.log"), "utf8").slice(-2_000);
    return poll(leaderOfWhole, { what: "Patroni's cluster to be whole", ...patience, seen });
  }

  url(id: string): string {
    return this.#urlOf([id]);
  }

  killPostgres(id: string): void {
    const [pid] = readFileSync(path.join(this.#dir, id, "postmaster.pid"), "utf8").split("\n");
    sendSignal(Number(pid), "SIGKILL");
  }

  #address(id: string, what: "postgres" | "rest"): string {
    return `${host}:${this.#basePort + 2 * (this.ids.indexOf(id) + 1) + (what === "rest" ? 1 : 0)}`;
  }

  #urlOf(ids: readonly string[]): string {
    const hosts = ids.map((id) => this.#address(id, "postgres")).join(",");
    return `postgresql://${login.username}:${login.password}@${hosts}/postgres`;
  }

  async #members(): Promise<Member[]> {
    const answer = await fetch(`http://${this.#address("n1", "rest")}/cluster`);
    return ((await answer.json()) as { members: Member[] }).members;
  }

  #configOf(id: string, { profile }: PatroniOptions): object {
    const listening = (address: string) => ({ listen: address, connect_address: address });
    return {
      scope: "bench",
      name: id,
      restapi: listening(this.#address(id, "rest")),
      etcd3: { host: `${host}:${this.#basePort}` },
      watchdog: { mode: "off" },
      bootstrap: {
        dcs: { synchronous_mode: true, postgresql: { use_pg_rewind: true }, ...patroniProfiles[profile] },
      },
      postgresql: {
        ...listening(this.#address(id, "postgres")),
        data_dir: path.join(this.#dir, id),
        bin_dir: this.bin,
        pgpass: path.join(this.#dir, `${id}.pgpass`),
        authentication: { superuser: login, replication: { ...login, username: "replicator" } },
        parameters: { unix_socket_directories: this.#dir },
        pg_hba: ["all", "replication"].map((database) => `host ${database} all ${host}/32 scram-sha-256`),
      },
    };
  }

  #spawn(name: string, program: string, args: readonly string[]): void {
    const log = openSync(path.join(this.#dir, `${name}.log`), "a");
    const { pid } = spawnAsPostgres(program, args, { cwd: this.#dir, stdio: ["ignore", log, log] });
    this.#pids.push(...(pid === undefined ? [] : [pid]));
  }

  /** Patroni detaches Postgres from itself. */
  #end(): void {
    for (const pid of this.#pids) {
      killTree(pid);
    }
    for (const id of this.ids) {
      const pid = livePid(path.join(this.#dir, id, "postmaster.pid"));
      if (pid !== undefined) {
        killTree(pid);
      }
      dropSharedMemory(path.join(this.#dir, id));
    }
    rmSync(this.#dir, { recursive: true, force: true, maxRetries: 5 });
  }
}
