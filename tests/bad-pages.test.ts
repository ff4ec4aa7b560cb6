// needs: postgres
/** A page that fails its checksum: the alarm, the leader's handover, the rebuild, and when nothing must be done. */
import { poll } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { metricsOf } from "@quorate/lab/clusters/backup-cluster.ts";
import { quorate, TestCluster } from "@quorate/lab/clusters/cluster.ts";
import { makeColdTable, spoilPage } from "@quorate/lab/clusters/spoil.ts";
import { test } from "tap";

const limits = { timeoutMs: 180_000, intervalMs: 200 };

test("bad pages", async (t) => {
  const cluster = await TestCluster.start(t);
  const first = await cluster.leader();
  const sql = (id: string, text: string) => withClient(cluster.url(id), (client) => client.query(text));
  const said = async (verb: string): Promise<string> => (await quorate(verb, "--dir", cluster.dir)).stdout;
  const damaged = async (): Promise<string[]> =>
    (await cluster.picture()).nodes.filter(({ pages }) => pages?.bad.length).map(({ id }) => id);
  const until = (what: string, isSo: () => Promise<boolean>) => poll(isSo, { what, ...limits });
  await makeColdTable(cluster.superuser(first), "cold");
  await makeColdTable(cluster.superuser(first), "sound");
  const identities = cluster.ids.map((id) => cluster.dataIdentity(id));

  const [{ file }] = (await sql(first, "select pg_relation_filepath('sound') as file")).rows;
  await sql(first, `do $$ begin raise warning 'invalid page in block 1 of relation "${file}"'; end $$`);
  const mends = new Map<string, () => void>();
  for (const id of cluster.ids) {
    mends.set(id, await spoilPage(cluster.superuser(id), "cold"));
  }
  await t.rejects(sql(first, "select count(*) from cold"), /invalid page in block 1/);
  await until("the other nodes to find their own damage", async () => (await damaged()).length === 3);
  const { pages } = await cluster.pictureOf(first);
  t.match(pages?.bad, { length: 1, 0: { block: 1, table: "public.cold" } }, "a user's message is no damage");
  const status = await said("status");
  t.match(status, `BAD PAGE on ${first}: table public.cold in database app (base/`);
  t.match(status, "No running node has an undamaged copy");
  t.match(await said("explain"), /table public\.cold.*no node with sound pages can take over/);
  t.match(await metricsOf(cluster, first), /quorate_bad_pages\{database="app",table="public.cold".*\} 1/);

  const others = cluster.ids.filter((id) => id !== first);
  const [restarted = ""] = others;
  const killed = cluster.killSidecar(restarted);
  await until("the sidecar to be back", async () => (await cluster.pictureOf(restarted)).problem === null);
  t.not(cluster.sidecarPid(restarted), killed);
  t.same(await damaged(), cluster.ids, "a restart forgets nothing");
  t.equal(await cluster.leader(), first, "while all have damage, the leader stays");
  t.same(
    cluster.ids.map((id) => cluster.dataIdentity(id)),
    identities,
    "and all keep their data",
  );

  for (const id of others) {
    mends.get(id)?.();
  }
  const second = await cluster.waitForLeader((id) => id !== first, limits.timeoutMs);
  t.same((await sql(second, "select count(*)::int from cold")).rows, [{ count: 2000 }], "a sound node leads");
  const asideOf = async (): Promise<number> => (await cluster.pictureOf(first)).aside.length;
  await until("the damaged data to be put aside", async () => (await asideOf()) === 1);
  await sql(second, "create table meanwhile as select 1 as n");
  await until("the damaged data to be removed", async () => (await asideOf()) === 0);
  t.match(await cluster.pictureOf(first), { streaming: true, counts: true }, "only after the new copy works");
  t.same((await sql(first, "select count(*)::int from cold, meanwhile")).rows, [{ count: 2000 }]);
  t.notMatch(await said("status"), "BAD PAGE");
  t.same(
    cluster.ids.filter((id, at) => cluster.dataIdentity(id) !== identities[at]),
    [first],
    "a page that is right again costs no copy",
  );
});
