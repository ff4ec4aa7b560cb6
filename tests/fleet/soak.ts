/**
 * `npm run fleet`: QUORATE_CLUSTERS real clusters of three nodes on this machine, for QUORATE_SECONDS. Clients come in
 * bursts, so the clusters are suspended and woken at random. In the second half, processes are killed.
 */
import { readFileSync } from "node:fs";
import type { Described } from "@quorate/cli/fleet/databases.ts";
import { livePid, messageOf, poll, sendSignal, sleep } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { median } from "@quorate/lab/statistics.ts";
import t from "tap";
import { hosts, query, testFleet } from "./lib.ts";

const setting = (name: string, usual: number): number => Number(process.env[`QUORATE_${name}`] ?? usual);
const [count, seconds] = [setting("CLUSTERS", 6), setting("SECONDS", 240)];
const random = new Random(setting("SEED", 1));
await using fleet = testFleet(t);
const { run, up, paths, postmaster } = fleet;

type Tenant = Described & { readonly acknowledged: string[] };
const tenants: Tenant[] = [];
const isAsleep = (tenant: Tenant): boolean => hosts.every((host) => postmaster(host, tenant) === undefined);
let sent = 0;

function showMemory(when: string): void {
  const each = (["agent", "sidecars", "orchestrators"] as const).map((name) => {
    const text = readFileSync(`/proc/${livePid(paths("h1").pidFile(name))}/smaps_rollup`, "utf8");
    return `${name} ${Math.round(Number(/^Pss:\s+(\d+)/m.exec(text)?.[1]) / 1024)} MB`;
  });
  t.comment(`h1 ${when}: ${each.join(", ")}`);
}

async function half(withKills: boolean) {
  const over = AbortSignal.timeout(seconds * 500);
  const pause = (ms: number) =>
    sleep(ms, over).then(
      () => true,
      () => false,
    );
  const seen = { commits: 0, wakesMs: [] as number[], errors: [] as string[], kills: [] as string[] };
  const write = async (tenant: Tenant): Promise<void> => {
    const [value, slept, startMs] = [`${tenant.name} ${sent++}`, isAsleep(tenant), performance.now()];
    await query(tenant, `insert into t values ('${value}')`);
    tenant.acknowledged.push(value);
    seen.commits++;
    seen.wakesMs.push(...(slept ? [performance.now() - startMs] : []));
  };
  const client = async (tenant: Tenant): Promise<void> => {
    while (await pause(random.chance(0.05) ? random.between(1_000, 25_000) : random.between(0, 100))) {
      await write(tenant).catch((error) => seen.errors.push(`${error.code}: ${messageOf(error)}`));
    }
  };
  const killer = async (): Promise<void> => {
    while (withKills && (await pause(random.between(3_000, 12_000)))) {
      const what = random.pick([
        "postgres",
        "postgres",
        "postgres",
        "sidecars",
        "orchestrators",
        "agent",
      ] as const);
      const host = random.pick(hosts);
      const pids =
        what === "postgres"
          ? tenants.map((each) => postmaster(host, each))
          : [livePid(paths(host).pidFile(what))];
      const pid = random.shuffle(pids).find((each) => each !== undefined);
      if (pid !== undefined && sendSignal(pid, "SIGKILL")) {
        seen.kills.push(what);
      }
    }
  };
  await Promise.all([killer(), ...tenants.map(client)]);
  t.comment(
    `${seen.commits} commits, ${seen.wakesMs.length} wakes (median ${Math.round(median(seen.wakesMs))} ms), ${seen.errors.length} client errors; killed: ${seen.kills.join(" ") || "nothing"}`,
  );
  for (const [text, all] of Map.groupBy(seen.errors, String)) {
    t.comment(`  ${all.length} × ${text}`);
  }
  return seen;
}

await run(`${up} --slots ${count + 1}${setting("BACKUPS", 1) === 0 ? " --no-backup" : ""}`);
showMemory("without tenants");
for (let at = 0; at < count; at++) {
  const tenant = await run(`fleet create db${at} --idle 3`);
  await query(tenant, "create table t (value text)");
  tenants.push({ ...tenant, acknowledged: [] });
}
showMemory(`with ${count} tenants`);

const calm = await half(false);
t.same(calm.errors, [], "without kills, no client sees an error");
const rough = await half(true);
t.ok(
  calm.wakesMs.length > 0 && rough.wakesMs.length > 0 && rough.kills.length > 0,
  "there were wakes and kills",
);
for (const tenant of tenants) {
  const read = () => query(tenant, "select value from t").catch(() => undefined);
  const values = await poll(read, { what: `${tenant.name} to answer`, timeoutMs: 120_000 });
  const found = new Set(values);
  const lost = tenant.acknowledged.filter((value) => !found.has(value));
  const foreign = values.filter((value) => !String(value).startsWith(`${tenant.name} `));
  t.same(
    [lost, foreign, values.length],
    [[], [], found.size],
    `${tenant.name}: nothing lost, foreign or doubled`,
  );
}
await t.resolves(
  poll(() => tenants.every(isAsleep), { what: "all to be suspended", timeoutMs: 180_000 }),
  "in the end, no tenant has a Postgres",
);
