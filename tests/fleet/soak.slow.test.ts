// needs: postgres, other-majors, alone
// timeout: 1440 minutes
/**
 * QUORATE_CLUSTERS real clusters of three nodes on this machine. QUORATE_VISITORS clients go from one
 * to another, so they are woken and suspended at random. Three rounds have ever worse kills. A round ends
 * when it has had a wake and each of its kills, but not before QUORATE_SECONDS are over.
 * QUORATE_SOAK_DIR keeps the fleet for the next run.
 */
import { spawnSync } from "node:child_process";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { availableParallelism } from "node:os";
import path from "node:path";
import { codeOf, hasText, livePid, messageOf, poll, processFacts, sendSignal, sleep } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { Described } from "@quorate/fleet/databases.ts";
import { Random } from "@quorate/lab/random.ts";
import { percentile } from "@quorate/lab/statistics.ts";
import type pg from "pg";
import t from "tap";
import { Quotas } from "../../bench/shards-quotas.ts";
import { clientOf, hosts, query, testFleet } from "./lib.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const [count, seconds, visitors] = [setting("CLUSTERS", 12), setting("SECONDS", 30), setting("VISITORS", 3)];
const random = new Random(setting("SEED", 1));
const cpuGroups = new Quotas();
await using _cpuGroups = { [Symbol.asyncDispose]: () => cpuGroups.remove() };
await using fleet = testFleet(t, process.env["QUORATE_SOAK_DIR"]);
const { run, up, paths, postmaster } = fleet;
const shared = ["agent", "sidecars", "orchestrators"] as const;
const prefix = `${Date.now()}:`;

type Tenant = Described & {
  readonly acknowledged: string[];
  /** A connection that its last visitor left open, as a pool would. */
  kept?: pg.Client | undefined;
  visit?: "waking" | "writing" | undefined;
  leaderKilledAtMs?: number;
};

const running = (tenant: Described) => hosts.filter((host) => postmaster(host, tenant) !== undefined);
const isAsleep = (tenant: Described): boolean => running(tenant).length === 0;

/** Only a leader has a WAL writer. */
function leads(host: string, tenant: Tenant): boolean {
  const pid = postmaster(host, tenant);
  return pid !== undefined && spawnSync("pgrep", ["-P", String(pid), "-f", "walwriter"]).status === 0;
}

/** As quorate-host.service does. Outside a CPU cgroup, the lower priority of the tenants' servers has no effect. */
function giveHostsCpuGroups(): void {
  try {
    for (const host of hosts) {
      const service = processFacts(livePid(paths(host).pidFile("agent")) ?? 0)?.parentPid;
      cpuGroups.limit(service === undefined ? [] : [service], availableParallelism());
    }
  } catch (error) {
    t.comment(`the hosts run without CPU cgroups, so their sidecars may starve: ${messageOf(error)}`);
  }
}

async function makeTenants(): Promise<Tenant[]> {
  const file = path.join(fleet.dir, "soak.json");
  const made: Described[] = existsSync(file) ? JSON.parse(readFileSync(file, "utf8")) : [];
  const backups = setting("BACKUPS", 1) === 0 ? " --no-backup" : "";
  await run(made.length > 0 ? "fleet up" : `${up} --slots 5000${backups}`);
  giveHostsCpuGroups();
  while (made.length < count) {
    const tenant = await run(`fleet create db${made.length} --idle 4`);
    await query(tenant, "create table if not exists t (value text)");
    made.push(tenant);
    writeFileSync(file, JSON.stringify(made));
  }
  return made.map((each) => ({ ...each, acknowledged: [] }));
}

const tenants = await makeTenants();
const allAsleep = () =>
  poll(() => tenants.every(isAsleep), { what: "all to be suspended", timeoutMs: 300_000, intervalMs: 500 });

function isServing(host: string): boolean {
  const pid = livePid(paths(host).pidFile("sidecars"));
  return tenants.every(({ cluster }) => hasText(nodePaths(paths(host).node(cluster)).pidFile, `${pid}\n`));
}

const allServed = () =>
  poll(() => hosts.every(isServing), {
    what: "the hosts to serve all nodes",
    timeoutMs: 300_000,
    intervalMs: 500,
  });

async function showCost(): Promise<void> {
  const read = (name: (typeof shared)[number], file: string): string =>
    readFileSync(`/proc/${livePid(paths("h1").pidFile(name))}/${file}`, "utf8");
  const lines = shared.map(async (name) => {
    const ticks = () =>
      read(name, "stat")
        .split(" ")
        .slice(13, 15)
        .map(Number)
        .reduce((a, b) => a + b);
    const before = ticks();
    await sleep(10_000);
    const kb = Number(/^Pss:\s+(\d+)/m.exec(read(name, "smaps_rollup"))?.[1]);
    return `${name} ${Math.round(kb / 1024)} MB, ${(ticks() - before) / 10} %`;
  });
  t.comment(`a host with ${tenants.length} suspended nodes: ${(await Promise.all(lines)).join("; ")}`);
}

const kill = (pid: number | undefined): boolean => pid !== undefined && sendSignal(pid, "SIGKILL");

function killPostgres(host: string, tenant: Tenant): boolean {
  if (leads(host, tenant)) {
    tenant.leaderKilledAtMs = performance.now();
  }
  return kill(postmaster(host, tenant));
}

const killOne = (visit: Tenant["visit"], isLeader: boolean) => (host: string) =>
  random
    .shuffle(tenants)
    .some((each) => each.visit === visit && leads(host, each) === isLeader && killPostgres(host, each));

/** False: there is no such victim at the moment. */
type Kills = Readonly<Record<string, (host: string) => boolean>>;

const unnoticed: Kills = {
  "follower under load": killOne("writing", false),
  "waking Postgres": killOne("waking", false),
  "idle leader": killOne(undefined, true),
  ...Object.fromEntries(shared.map((name) => [name, (host) => kill(livePid(paths(host).pidFile(name)))])),
};

const duringCommits: Kills = {
  "leader under load": killOne("writing", true),
  "host, but not its gateway": (host) =>
    [
      ...shared.map((name) => kill(livePid(paths(host).pidFile(name)))),
      ...tenants.map((each) => killPostgres(host, each)),
    ].includes(true),
};

const tally = (all: readonly string[]): string =>
  [...Map.groupBy(all, String)].map(([what, each]) => `${each.length} × ${what}`).join(", ") || "nothing";

const maxOvertimeMs = 300_000;
let sent = 0;

class Round {
  readonly wakesMs: number[] = [];
  readonly errors: string[] = [];
  readonly kills: string[] = [];
  /** Nobody can tell a client whether the commit of a killed leader has happened. */
  unknown = 0;
  commits = 0;
  readonly #minimum = AbortSignal.timeout(seconds * 1_000);
  readonly #maximum = AbortSignal.timeout(seconds * 1_000 + maxOvertimeMs);
  readonly #enough = new AbortController();
  readonly #over = AbortSignal.any([this.#enough.signal, this.#maximum]);

  async run(kills: Kills): Promise<this> {
    await Promise.all([this.#killer(kills), ...Array.from({ length: visitors }, () => this.#visitor())]);
    const wakes = this.wakesMs.sort((a, b) => a - b);
    const times = [0.5, 0.9, 1].map((share) => Math.round(percentile(wakes, share))).join("/");
    t.comment(`killed: ${tally(this.kills)}`);
    t.comment(
      `${this.commits} commits, ${this.unknown} unknown; ${wakes.length} wakes, p50/p90/most ${times} ms`,
    );
    t.ok(this.#hasHadAll(kills), "it had wakes, and each kill");
    return this;
  }

  #pause(ms: number): Promise<boolean> {
    return sleep(ms, this.#over).then(
      () => true,
      () => false,
    );
  }

  #hasHadAll(kills: Kills): boolean {
    return this.wakesMs.length > 0 && Object.keys(kills).every((what) => this.kills.includes(what));
  }

  #endIfEnough(kills: Kills): void {
    if (this.#minimum.aborted && this.#hasHadAll(kills)) {
      this.#enough.abort();
    }
  }

  async #killer(kills: Kills): Promise<void> {
    while (await this.#pause(100)) {
      if (Object.keys(kills).length === 0) {
        this.#endIfEnough(kills);
      }
      for (const [what, tried] of random.shuffle(Object.entries(kills))) {
        await this.#pause(random.between(5_000, 15_000));
        await allServed(); // with two of three hosts away, no cluster can wake
        this.#endIfEnough(kills); // only now, so that the clients have met the last kill
        while (await this.#pause(50)) {
          if (tried(random.pick(hosts))) {
            this.kills.push(what);
            t.comment(`${new Date().toISOString()} killed: ${what}`);
            break;
          }
        }
      }
    }
  }

  /** Some go to a cluster that is about to be suspended, or to one that they have left a connection to. */
  async #visitor(): Promise<void> {
    while (await this.#pause(random.between(0, 4_000))) {
      const free = tenants.filter(({ visit }) => visit === undefined);
      const groups = [free, free, free.filter((each) => !isAsleep(each)), free.filter(({ kept }) => kept)];
      const tenant = random.pick(random.pick(groups.filter(({ length }) => length > 0)));
      await this.#visit(tenant).catch((error: unknown) => {
        this.errors.push(
          `${new Date().toISOString()} ${tenant.cluster} ${codeOf(error)}: ${messageOf(error)}`,
        );
      });
      tenant.visit = undefined;
    }
  }

  async #visit(tenant: Tenant): Promise<void> {
    const [{ kept }, slept, startMs] = [tenant, isAsleep(tenant), performance.now()];
    const client = kept ?? clientOf(tenant);
    tenant.kept = undefined;
    tenant.visit = "waking";
    try {
      await (kept ?? client.connect());
      await client.query("select count(*) from t");
      this.wakesMs.push(...(slept ? [performance.now() - startMs] : []));
      tenant.visit = "writing";
      for (
        let left = random.between(1, 300);
        left > 0 && (await this.#pause(random.between(0, 60)));
        left--
      ) {
        await this.#write(tenant, client);
      }
      tenant.kept = random.chance(0.3) ? client : undefined;
    } finally {
      await (tenant.kept ?? client.end());
    }
  }

  async #write(tenant: Tenant, client: pg.Client): Promise<void> {
    const [value, startMs] = [`${prefix}${tenant.name} ${sent++}`, performance.now()];
    try {
      await client.query({ name: "put", text: "insert into t values ($1)", values: [value] });
      tenant.acknowledged.push(value);
      this.commits++;
    } catch (error) {
      // A postmaster's children outlive it for a moment.
      if (
        !/^(08007|40001)$/.test(codeOf(error) ?? "") ||
        (tenant.leaderKilledAtMs ?? -Infinity) < startMs - 1_000
      ) {
        throw error;
      }
      this.unknown++;
    }
  }
}

async function check(tenant: Tenant): Promise<void> {
  await tenant.kept?.end();
  const values = await query(tenant, `select value from t where value like '${prefix}%'`);
  const found = new Set(values);
  const lost = tenant.acknowledged.filter((value) => !found.has(value));
  const foreign = values.filter((value) => !String(value).startsWith(`${prefix}${tenant.name} `));
  t.same(
    [lost, foreign, values.length],
    [[], [], found.size],
    `${tenant.name}: nothing lost, foreign or doubled`,
  );
}

await allServed();
await allAsleep();
for (const kills of [{}, unnoticed]) {
  const { errors, unknown } = await new Round().run(kills);
  t.same([errors, unknown], [[], 0], "no client sees an error");
}
t.same((await new Round().run(duringCommits)).errors, [], "only a commit on a killed leader gets an error");
for (const tenant of tenants.filter(({ acknowledged, kept }) => acknowledged.length > 0 || kept)) {
  await check(tenant);
}
await t.resolves(allAsleep(), "in the end, no tenant has a Postgres");
await showCost();
