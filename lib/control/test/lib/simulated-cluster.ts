/**
 * A local cluster for the real operations. Its directory is real, and its nodes and databases are in memory. So its
 * whole state can be saved at any instant, and restored as often as a test likes.
 */
import childProcess, { type ChildProcess, type SpawnOptions } from "node:child_process";
import * as fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import { tmpdir } from "node:os";
import path from "node:path";
import { freePortRange } from "@quorate/common";
import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { rulesetFor } from "@quorate/config/policy-text.ts";
import type { LocalShard } from "../../src/deployment/deployment.ts";
import { withSession } from "../../src/nodes/cohort.ts";
import { cohortNodeOf } from "../../src/nodes/member-goal.ts";
import { changePolicy } from "../../src/nodes/membership.ts";
import { openCluster, paths, shardsOf, writeCluster } from "../../src/providers/local/files.ts";
import { planCluster, type UpOptions } from "../../src/providers/local/plan.ts";
import { planShards } from "../../src/providers/local/plan-shards.ts";
import { supervisorMain } from "../../src/providers/local/programs.ts";
import { deployLocally } from "../../src/providers/local/provider.ts";
import { introduce, writeShard } from "../../src/providers/local/shard-files.ts";
import { reportingTo } from "../../src/report.ts";
import { newCatalog } from "./simulated-catalog.ts";
import { SimulatedPostgres } from "./simulated-postgres.ts";
import { binDir, type SavedShard, SimulatedShard } from "./simulated-shard.ts";

export type Saved = {
  /** By their paths in the directory. Null stands for a directory. */
  readonly files: Readonly<Record<string, string | null>>;
  readonly shards: readonly SavedShard[];
};

const electionMs = 120_000;

/** Without gateways, and with room for the ports of one more shard. */
async function writeFiles(dir: string, options: UpOptions): Promise<LocalShard[]> {
  const basePort = await freePortRange(options.shards === undefined ? 1 : options.shards + 1);
  if (options.shards === undefined) {
    return [
      writeCluster(dir, planCluster({ ...options, cluster: "main", binDir, basePort, gateway: false })),
    ];
  }
  for (const [at, plan] of planShards({ ...options, basePort, gateway: false }, binDir).entries()) {
    const own = at === 0 ? dir : path.join(paths.shards(dir), plan.cluster);
    writeShard(own, plan, at === 0 ? undefined : dir, {}, undefined);
  }
  const shards = shardsOf(openCluster(dir));
  introduce(shards);
  return shards;
}

export class SimulatedCluster {
  readonly dir = fs.mkdtempSync(path.join(tmpdir(), "quorate-simulated-"));
  /** Those whose supervisors run. Home comes first. */
  shards: SimulatedShard[] = [];
  /** Is called after each change that a command has asked of a node or of a database. */
  changed: () => void = () => undefined;
  readonly postgres = new SimulatedPostgres(
    () => this.shards,
    () => this.changed(),
  );
  readonly #releaseProcesses = this.#takeProcesses();

  static async start(options: UpOptions = {}): Promise<SimulatedCluster> {
    const cluster = new SimulatedCluster();
    for (const local of await writeFiles(cluster.dir, options)) {
      const { cluster: name, nodes, policy } = local.file;
      const shard = cluster.#supervise(local.dir);
      await shard.reload();
      await withSession(local, async (session) => {
        const first = nodes.slice(0, 1).map(cohortNodeOf);
        await Promise.all(first.map(({ id }) => session.client(id)?.bootstrap({ cluster: name })));
        const newRuleset = rulesetFor("majority", first, 1);
        await session.changeLeader({ reason: "a new cluster", bootstrap: true, newRuleset }, electionMs);
      });
      await reportingTo({ event: () => undefined }, () => changePolicy(deployLocally(local), policy, {}));
      await shard.waitUntilWhole();
    }
    return cluster;
  }

  /** Without shards, it is the whole cluster. */
  get home(): SimulatedShard {
    return this.shards[0] as SimulatedShard;
  }

  save(): Saved {
    const files = this.#entries().map((entry) => {
      const name = path.join(entry.parentPath, entry.name);
      return [path.relative(this.dir, name), entry.isDirectory() ? null : fs.readFileSync(name, "utf8")];
    });
    return { files: Object.fromEntries(files), shards: this.shards.map((shard) => shard.save()) };
  }

  async restore(saved: Saved): Promise<void> {
    const { files, shards } = structuredClone(saved);
    await this.#stopShards();
    for (const entry of this.#entries()) {
      const name = path.join(entry.parentPath, entry.name);
      if (!Object.hasOwn(files, path.relative(this.dir, name))) {
        fs.rmSync(name, { recursive: true, force: true });
      }
    }
    for (const [name, text] of Object.entries(files)) {
      const file = path.join(this.dir, name);
      if (text === null) {
        fs.mkdirSync(file, { recursive: true });
      } else {
        fs.writeFileSync(file, text, { mode: 0o600 });
      }
    }
    for (const { dir, shared, nodes } of shards) {
      await this.#supervise(dir, shared).resume(nodes);
    }
  }

  async stop(): Promise<void> {
    this.#releaseProcesses();
    this.postgres.stop();
    await this.#stopShards();
    fs.rmSync(this.dir, { recursive: true });
  }

  async #stopShards(): Promise<void> {
    await Promise.all(this.shards.splice(0).map((shard) => shard.stop()));
  }

  #entries(): fs.Dirent[] {
    return fs
      .readdirSync(this.dir, { recursive: true, withFileTypes: true })
      .filter(({ name }) => name !== path.basename(paths.supervisorPid(this.dir)));
  }

  #supervise(dir: string, saved?: SavedShard["shared"]): SimulatedShard {
    const name = openCluster(dir).file.cluster;
    const shared = saved ?? { name, record: emptyRecord, silentEpoch: undefined, catalog: newCatalog() };
    const shard = new SimulatedShard(dir, shared, () => this.changed());
    this.shards.push(shard);
    return shard;
  }

  /** Takes the signals for supervisors, and the starts of supervisors and of PostgreSQL's programs. Returns what ends that. */
  #takeProcesses(): () => void {
    const [{ kill }, { spawn }] = [process, childProcess];
    process.kill = (pid, signal) => {
      const shard = this.shards.find(({ supervisor }) => supervisor.pid === pid);
      if (shard !== undefined && signal === "SIGHUP") {
        void shard.reload();
      } else if (shard !== undefined && signal === "SIGTERM") {
        this.shards = this.shards.filter((each) => each !== shard);
        void shard.stop();
      } else {
        kill(pid, signal);
      }
      return true;
    };
    const simulated = (command: string, args: readonly string[], options: SpawnOptions): ChildProcess => {
      if (args[0] === supervisorMain) {
        const shard = this.#supervise(String(args[2]));
        void shard.reload();
        return shard.supervisor;
      }
      return path.dirname(command) === binDir
        ? this.postgres.startProgram(path.basename(command), args, options)
        : spawn(command, args, options);
    };
    const use = (next: unknown): void => {
      Object.assign(childProcess, { spawn: next });
      syncBuiltinESMExports();
    };
    use(simulated);
    return () => {
      process.kill = kill;
      use(spawn);
    };
  }
}
