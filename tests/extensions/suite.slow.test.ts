// needs: postgres, extension-headers
// timeout: 45 minutes
/** All extensions of the catalogue are added to one running cluster of three nodes, whose leader is killed under load. */

import { catalogue } from "@quorate/config/programs/bundles/catalogue.ts";
import { gatewayUrl } from "@quorate/control/providers/local/files.ts";
import { restored, waitForBackups } from "@quorate/lab/clusters/backup-cluster.ts";
import { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import t, { type Test } from "tap";
import { addCatalogue, admin, asAdmin, buildCatalogue, sqlAt, until } from "./common.ts";
import { loadSchema, startLoad } from "./load.ts";
import { changesOf, makeSlot, nearest, type Place, trials } from "./trials.ts";

async function placeIn(cluster: TestCluster): Promise<Place> {
  await cluster.waitUntilWhole(180_000);
  const leader = await cluster.leader();
  const url = gatewayUrl(cluster.open) ?? "";
  return {
    cluster,
    url,
    app: sqlAt(url),
    admin: sqlAt(asAdmin(url)),
    followers: cluster.ids.filter((id) => id !== leader).map((id) => sqlAt(cluster.superuser(id))),
    leadersLog: () => cluster.log(leader, "postgres"),
  };
}

/** On a busy machine the killed node may be back before an election, and lead again. */
async function killLeader(cluster: TestCluster): Promise<void> {
  const first = await cluster.leader();
  for (let i = 0; i < 10; i++) {
    const { term } = await cluster.picture();
    cluster.killPostgres(first);
    const next = await cluster.waitForPicture(
      "the next leader",
      (each) => each.leader !== null && each.term > term,
      { timeoutMs: 120_000 },
    );
    if (next.leader !== first) {
      return;
    }
  }
  throw new Error(`${first} was killed ten times and leads again`);
}

async function killUnderLoad(t: Test, cluster: TestCluster): Promise<void> {
  const place = await placeIn(cluster);
  await place.app(loadSchema);
  await makeSlot(t, place, "load");
  const { acknowledged, stop } = startLoad(place.url);
  t.teardown(stop);
  const moreRows = (what: string): Promise<void> => {
    const wanted = acknowledged.length + 100;
    return until(t, what, async () => acknowledged.length >= wanted);
  };
  await moreRows("clients write");
  await killLeader(cluster);
  await moreRows("and go on with the next leader");
  await stop();

  const missingIn = (found: string): number[] => {
    const ids = new Set(found.split("\n").map(Number));
    return acknowledged.filter((id) => !ids.has(id));
  };
  const byIndex = {
    load_v: "select (select n.id from load n order by n.v <-> load.v limit 1) from load",
    load_g: "select id from load where g && st_makeenvelope(0, 0, 1e9, 2)",
  };
  for (const [index, query] of Object.entries(byIndex)) {
    const settings = "set enable_seqscan = off; set hnsw.ef_search = 200";
    t.match(await place.app(`${settings}; explain ${query}`), index);
    t.same(missingIn(await place.app(`${settings}; ${query}`)), [], `${index} has each acknowledged row`);
  }
  const changes = await place.admin(changesOf("load", "load"));
  const decoded = [...changes.matchAll(/"columnvalues":\[(\d+),/g)].map(([, id]) => id).join("\n");
  t.same(missingIn(decoded), [], "and so has the slot of wal2json");
}

t.test("extensions", async (t) => {
  t.same(
    Object.keys(trials),
    catalogue.map(({ name }) => name),
    "each extension has a trial",
  );
  await buildCatalogue(t);
  // This is the only setting that isn't the catalogue's. The worker's default is an hour.
  const settings = { "pg_partman_bgw.interval": "5" };
  const cluster = await TestCluster.start(t, { asMachines: false, gateway: true, settings, backup: true });
  await waitForBackups(cluster, "the first backup", ({ last }) => last !== null, 300_000);
  const superuser = sqlAt(cluster.superuser(await cluster.leader()));
  await superuser(`create role ${admin.name} superuser login password '${admin.password}'`);
  await addCatalogue(t, cluster.dir);

  const tryAll = async (step: "before" | "after"): Promise<void> => {
    for (const [name, trial] of Object.entries(trials)) {
      await t.test(`${name}, ${step} the kill`, async (t) => trial[step](t, await placeIn(cluster)));
    }
  };
  await tryAll("before");
  await t.test("the leader is killed under load", (t) => killUnderLoad(t, cluster));
  await tryAll("after");

  await t.test("a restore from a backup that is older than the extensions", async (t) => {
    const paused = /^Scheduled work is paused: .*pg_cron starts no jobs, pg_partman_bgw is not loaded.*\n$/;
    const copy = await restored(t, cluster, ["latest", "--check"], paused);
    const sql = sqlAt(copy.superuser(await copy.leader()));
    t.equal(await sql("show cron.launch_active_jobs"), "off", "it starts no jobs");
    for (const [table, rows] of Object.entries({ items: 501, parts: 2, places: 901, bloated: 300 })) {
      t.equal(await sql(`select count(*) from ${table}`), String(rows), `it has ${table}`);
    }
    t.equal(await sql(nearest), "0\n250", "and answers the same vector query");
  });
});
