/** Patroni in synchronous mode with etcd, all on loopback. */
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
  /** It does the work of the defaults, but keeps its leader while a benchmark freezes it. */
  frozen: { ttl: 900, retry_timeout: 400 },
} as const;

export type PatroniOptions = {
  readonly programs: PatroniPrograms;
  readonly bin: string;
  readonly nodes: number;
  readonly profile: keyof typeof patroniProfiles;
  /** Default: one. */
  readonly etcdMembers?: number;
  /** For a benchmark that saturates the disk. If etcd waited for it, Patroni would demote its leader. */
  readonly etcdSkipsFsync?: boolean;
  /** Commits wait for any one follower, instead of one that Patroni has chosen. */
  readonly quorum?: boolean;
  /** Options of initdb, like `--locale=C`. */
  readonly initdb?: readonly string[];
  /** Settings of PostgreSQL. */
  readonly parameters?: Readonly<Record<string, string>>;
  /** Called for each Patroni and etcd as soon as it runs. */
  readonly onSpawn?: (pid: number) => void;
};

type Member = { readonly name: string; readonly role: string; readonly state: string };

const host = "127.0.0.1";
const login = { username: "postgres", password: "bench" };
const defaultLoopWaitSeconds = 10;
const patience = { timeoutMs: 600_000, intervalMs: 100 };

export class PatroniCluster {
  readonly bin: string;
  readonly ids: readonly string[];
  readonly #dir = mkdtempSync(path.join(tmpdir(), "quorate-patroni-"));
  readonly #basePort: number;
  readonly #pids: number[] = [];
  readonly #onSpawn: PatroniOptions["onSpawn"];

  private constructor({ bin, nodes, onSpawn }: PatroniOptions, basePort: number) {
    this.bin = bin;
    this.#onSpawn = onSpawn;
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
    const members = cluster.#etcdMembers(options);
    const all = members.map(({ name, peers }) => `${name}=http://${peers}`).join(",");
    for (const { name, clients, peers } of members) {
      cluster.#spawn(name, options.programs.etcd, [
        ...[`--name=${name}`, `--data-dir=${name}`, `--initial-cluster=${all}`],
        ...[`--listen-client-urls=http://${clients}`, `--advertise-client-urls=http://${clients}`],
        ...[`--listen-peer-urls=http://${peers}`, `--initial-advertise-peer-urls=http://${peers}`],
        ...(options.etcdSkipsFsync === true ? ["--unsafe-no-fsync"] : []),
      ]);
    }
    // A Patroni that finds no etcd sleeps for seconds.
    const isHealthy = () =>
      fetch(`http://${members[0]?.clients}/health`).then(
        ({ ok }) => ok,
        () => false,
      );
    await poll(isHealthy, { what: "etcd to have a leader", ...patience });
    for (const id of cluster.ids) {
      const file = path.join(cluster.#dir, `${id}.yml`);
      writeFileSync(file, JSON.stringify(cluster.#configOf(id, options)));
      cluster.#spawn(id, options.programs.patroni, [file]);
    }
    await cluster.untilWhole();
    const { loop_wait = defaultLoopWaitSeconds }: { loop_wait?: number; ttl?: number } =
      patroniProfiles[options.profile];
    await cluster.#configure({ loop_wait });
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
        members.some(({ role }) => role === "sync_standby" || role === "quorum_standby");
      const leader = members.find(({ role, state }) => role === "leader" && state === "running");
      return isWhole ? leader?.name : undefined;
    };
    const seen = (): string => readFileSync(path.join(this.#dir, "n1.log"), "utf8").slice(-2_000);
    return poll(leaderOfWhole, { what: "Patroni's cluster to be whole", ...patience, seen });
  }

  url(id: string): string {
    return this.#urlOf([id]);
  }

  /** The node's data directory and its Unix socket. */
  placeOf(id: string): { readonly data: string; readonly host: string; readonly port: number } {
    const port = Number(this.#address(id, "postgres").split(":")[1]);
    return { data: path.join(this.#dir, id), host: this.#dir, port };
  }

  killPostgres(id: string): void {
    const [pid] = readFileSync(path.join(this.#dir, id, "postmaster.pid"), "utf8").split("\n");
    sendSignal(Number(pid), "SIGKILL");
  }

  async #configure(change: object): Promise<void> {
    const request = { method: "PATCH", body: JSON.stringify(change) };
    const answer = await fetch(`http://${this.#address("n1", "rest")}/config`, request);
    if (!answer.ok) {
      throw new Error(`Patroni refused ${request.body}: ${await answer.text()}`);
    }
  }

  /** Their ports lie above those of the nodes. */
  #etcdMembers({ etcdMembers = 1 }: PatroniOptions): { name: string; clients: string; peers: string }[] {
    return Array.from({ length: etcdMembers }, (_, at) => {
      const port = this.#basePort + 2 * (this.ids.length + 1 + at);
      return { name: `etcd${at + 1}`, clients: `${host}:${port}`, peers: `${host}:${port + 1}` };
    });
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

  #configOf(id: string, options: PatroniOptions): object {
    const { profile, quorum = false, initdb = [], parameters = {} } = options;
    const listening = (address: string) => ({ listen: address, connect_address: address });
    return {
      scope: "bench",
      name: id,
      restapi: listening(this.#address(id, "rest")),
      etcd3: { hosts: this.#etcdMembers(options).map(({ clients }) => clients) },
      watchdog: { mode: "off" },
      bootstrap: {
        initdb: initdb.map((option) => {
          const [name = "", value] = option.slice("--".length).split("=");
          return value === undefined ? name : { [name]: value };
        }),
        dcs: {
          synchronous_mode: quorum ? "quorum" : true,
          postgresql: { use_pg_rewind: true, parameters },
          ...patroniProfiles[profile],
          // Only until the cluster is whole, which takes several of Patroni's loops.
          loop_wait: 1,
        },
      },
      postgresql: {
        ...listening(this.#address(id, "postgres")),
        data_dir: path.join(this.#dir, id),
        bin_dir: this.bin,
        pgpass: path.join(this.#dir, `${id}.pgpass`),
        authentication: { superuser: login, replication: { ...login, username: "replicator" } },
        parameters: { unix_socket_directories: this.#dir },
        basebackup: { checkpoint: "fast" },
        pg_hba: [
          "local all all trust",
          ...["all", "replication"].map((database) => `host ${database} all ${host}/32 scram-sha-256`),
        ],
      },
    };
  }

  #spawn(name: string, program: string, args: readonly string[]): void {
    const log = openSync(path.join(this.#dir, `${name}.log`), "a");
    const { pid } = spawnAsPostgres(program, args, { cwd: this.#dir, stdio: ["ignore", log, log] });
    if (pid !== undefined) {
      this.#pids.push(pid);
      this.#onSpawn?.(pid);
    }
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
