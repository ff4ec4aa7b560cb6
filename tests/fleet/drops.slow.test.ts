// needs: postgres, other-majors, strace
// timeout: 60 minutes
/** A dropped database comes back with every acknowledged row, and its kept data goes only when backups can replace it. */
import { existsSync, renameSync, rmSync } from "node:fs";
import path from "node:path";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Described } from "@quorate/fleet/databases.ts";
import { openFleet } from "@quorate/fleet/fleet-file.ts";
import type { Kept } from "@quorate/fleet/kept.ts";
import { withRegister } from "@quorate/fleet/register.ts";
import t from "tap";
import { clientOf, hosts, query, testFleet, until } from "./lib.ts";

await using fleet = testFleet(t);
const { run, paths, dir } = fleet;
await run(fleet.up);

const drop = async (name: string) => (await run<{ kept: Kept }>(`fleet drop ${name} --yes`)).kept;
const keptOn = ({ cluster }: Described) =>
  hosts.filter((host) => existsSync(path.join(dir, "hosts", host, "dropped", cluster)));
const repositoryOf = ({ cluster, seats }: Described): string =>
  loadSidecarConfig(paths(seats[0]?.host ?? "").nodeConfig(cluster)).backup?.repository.path ?? "";

/** Past the gateway, as a client of one that is cut off from the map would write. Ends with its connection. */
async function insertUntilRefused(tenant: Described, acknowledged: number[]): Promise<void> {
  const { leader } = await run<{ leader: string }>(`status --tenant ${tenant.name}`);
  const { host, ports } = loadSidecarConfig(paths(leader).nodeConfig(tenant.cluster));
  const client = clientOf({ url: tenant.url.replace(/@[^?]+/, `@${host}:${ports.postgres}/app`) });
  await client.connect();
  try {
    for (;;) {
      acknowledged.push((await client.query("insert into t default values returning i")).rows[0].i);
    }
  } catch {
    await client.end();
  }
}

async function lost(tenant: Described, acknowledged: readonly number[]): Promise<number[]> {
  const has = new Set(await query(tenant, "table t"));
  return acknowledged.filter((i) => !has.has(i));
}

const expireNow = ({ cluster }: Described, kept: Kept) =>
  withRegister(openFleet({ dir }), (register) => register.putKept(cluster, { ...kept, untilMs: 1 }));

await t.test("a drop under load loses nothing, from the kept data and from the backups", async (test) => {
  const shop = await run("fleet create shop");
  const repository = repositoryOf(shop);
  await query(shop, "create table t (i serial)");
  const acknowledged: number[] = [];
  const load = insertUntilRefused(shop, acknowledged);
  await until("rows", () => acknowledged.length > 10);
  const kept = await drop("shop");
  await load;
  test.match(kept, { isWhole: true, segment: /^[0-9A-F]{24}$/ });
  test.same(keptOn(shop), kept.hosts);
  await run("fleet tend");
  test.same(keptOn(shop), kept.hosts, "its time isn't over");

  renameSync(repository, `${repository}.away`);
  test.same(await lost(await run("fleet restore shop copied --nodes 1"), acknowledged), []);
  await expireNow(shop, kept);
  await test.rejects(run("fleet tend"), /stays for another day/);
  test.same(keptOn(shop), kept.hosts, "the backups are gone, so it is the last copy");

  rmSync(repository, { recursive: true, force: true }); // the trial has made an empty one
  renameSync(`${repository}.away`, repository);
  await expireNow(shop, kept);
  await run("fleet tend");
  test.same(keptOn(shop), []);
  test.same(await lost(await run("fleet restore shop --nodes 1"), acknowledged), []);
});

await t.test("tend finishes an interrupted drop in the same way", async (test) => {
  await query(await run("fleet url copied"), "insert into t values (-1)");
  test.ok(await fleet.endedAt(1, "fleet drop copied --yes"));
  await run("fleet tend");
  test.same(await lost(await run("fleet restore copied --at now"), [-1]), []);
});

await t.test("without a leader all copies stay, and the newest is restored", async (test) => {
  const blog = await run("fleet create blog");
  await query(blog, "create table t as select 1 as i");
  const { leader } = await run<{ leader: string }>("status --tenant blog");
  for (const host of [...hosts.filter((each) => each !== leader).slice(1), leader]) {
    await run(`node stop ${host} --force --tenant blog`);
    if (host !== leader) {
      await query(blog, "insert into t values (2)");
    }
  }
  const kept = await drop("blog");
  test.match(kept, { untilMs: null, problem: /no node leads|quorum/ });
  test.same(keptOn(blog), hosts);
  test.same(await lost(await run("fleet restore blog --nodes 1"), hosts.length > 2 ? [1, 2] : [1]), []);
});
