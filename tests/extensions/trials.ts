/** What each extension of the catalogue must do through a gateway, before and after the leader is killed. */
import { withClient } from "@quorate/lab/checkers/contents.ts";
import type { TestCluster } from "@quorate/lab/clusters/cluster.ts";
import type { Test } from "tap";
import { pgRepack, type Sql, until } from "./common.ts";

export type Place = {
  readonly cluster: TestCluster;
  /** Of the gateway, for the role "app". */
  readonly url: string;
  /** Through the gateway. */
  readonly app: Sql;
  readonly admin: Sql;
  /** As the superuser, directly. */
  readonly followers: readonly Sql[];
  readonly leadersLog: () => string;
};

type Step = (t: Test, place: Place) => Promise<void>;

async function byIndex(t: Test, sql: Sql, index: string, query: string, expected: string): Promise<void> {
  t.match(await sql(`set enable_seqscan = off; explain ${query}`), index, `the plan uses ${index}`);
  t.equal(await sql(`set enable_seqscan = off; ${query}`), expected, "the index has the rows");
}

export const nearest = "select id from items order by v <-> '[250.2,1]' limit 2";
const inBox = "select count(*) from places where g && st_makeenvelope(9.5, 9.5, 12.5, 12.5, 4326)";
export const changesOf = (slot: string, table: string): string =>
  `select data from pg_logical_slot_get_changes('${slot}', null, null, 'add-tables', 'public.${table}')`;

/** Makes a slot of wal2json, and waits until it would survive a failover. The table "sent" must exist. */
export async function makeSlot(t: Test, { admin, followers }: Place, slot: string): Promise<void> {
  await admin(`select pg_create_logical_replication_slot('${slot}', 'wal2json', failover => true)`);
  const copied = `select 1 from pg_replication_slots where slot_name = '${slot}' and synced and not temporary`;
  for (const follower of followers) {
    await until(t, "a follower has the slot", async () => {
      await admin("insert into sent values ('traffic'); select pg_log_standby_snapshot()");
      await admin(changesOf(slot, "sent"));
      return (await follower(copied)) !== "";
    });
  }
}

const audits =
  (table: string): Step =>
  async (t, { app, leadersLog }) => {
    await app(`create table ${table} ()`);
    const entry = new RegExp(`AUDIT: SESSION.*public\\.${table}`);
    await until(t, "DDL is in the leader's log", async () => entry.test(leadersLog()));
  };

const ticks: Step = (t, { app }) =>
  until(
    t,
    "the job runs on the leader",
    async () => (await app("select 1 from ticks where node = current_setting('quorate.node_id')")) !== "",
  );

const partitions =
  (id: number, made: string): Step =>
  async (t, { app }) => {
    const owner = `select relowner::regrole from pg_class where relname = '${made}'`;
    t.equal(await app(owner), "", `there is no ${made} yet`);
    await app(`insert into parts values (${id})`);
    await until(t, "the worker makes it, for the table's owner", async () => (await app(owner)) === "app");
  };

const repacks: Step = async (t, { app, cluster, url }) => {
  const size = async (): Promise<number> => Number(await app("select pg_relation_size('bloated')"));
  await app(`truncate bloated; insert into bloated select n, repeat('x', 100) from generate_series(1, 3000) n;
    delete from bloated where id % 10 <> 0`);
  const before = await size();
  const { code, stderr } = await pgRepack(cluster, url, "--table", "bloated");
  t.equal(code, 0, stderr);
  t.ok((await size()) < before / 5, "the table has shrunk");
  t.equal(await app("select count(*) from bloated"), "300", "and has its rows");
};

const imagines: Step = async (t, { app, url }) => {
  const explain = "explain select * from wide where id = 7";
  await withClient(url, async (client) => {
    await client.query("select * from hypopg_create_index('create index on wide (id)')");
    // This takes the server connection that the pool would lend next.
    await withClient(url, async (other) => {
      await other.query("begin");
      t.notMatch(
        JSON.stringify((await other.query(explain)).rows),
        "btree_wide_id",
        "another session doesn't get it",
      );
      t.match(
        JSON.stringify((await client.query(explain)).rows),
        "btree_wide_id",
        "a later EXPLAIN uses the index",
      );
    });
  });
  t.notMatch(await app(explain), "btree_wide_id", "it ends with its session");
};

/** By the names of the catalogue. */
export const trials: Readonly<Record<string, { readonly before: Step; readonly after: Step }>> = {
  pgvector: {
    async before(t, { admin, app }) {
      await admin("create extension vector");
      await app(`create table items (id int, v vector(2));
        create index items_v on items using hnsw (v vector_l2_ops);
        insert into items select i, array[i, 1] from generate_series(1, 500) i`);
      await byIndex(t, app, "items_v", nearest, "250\n251");
    },
    async after(t, { app, followers }) {
      await app("insert into items values (0, '[250.2,1]')");
      await byIndex(t, app, "items_v", nearest, "0\n250");
      for (const follower of followers) {
        await until(t, "a follower finds them", async () => (await follower(nearest)) === "0\n250");
      }
    },
  },
  postgis: {
    async before(t, { admin, app }) {
      await admin("create extension postgis");
      await app(`create table places (g geometry(point, 4326)); create index places_g on places using gist (g);
        insert into places select st_point(x, y, 4326) from generate_series(1, 30) x, generate_series(1, 30) y`);
      await byIndex(t, app, "places_g", inBox, "9");
    },
    async after(t, { app }) {
      await app("insert into places values (st_point(10.5, 10.5, 4326))");
      await byIndex(t, app, "places_g", inBox, "10");
      t.equal(await app("select st_area(st_convexhull(st_collect(g))) from places"), "841", "GEOS");
      t.equal(await app("select st_x(st_transform(st_point(1, 0, 4326), 3857))::int"), "111319", "PROJ");
    },
  },
  pg_cron: {
    async before(t, place) {
      await place.admin("create extension pg_cron; grant usage on schema cron to app");
      await place.app(`create table ticks (node text);
        select cron.schedule('tick', '5 seconds', $$insert into ticks select current_setting('quorate.node_id')$$)`);
      await ticks(t, place);
    },
    after: ticks,
  },
  pg_partman: {
    async before(t, place) {
      await place.app(`create schema partman; create extension pg_partman schema partman;
        create table parts (id int not null) partition by range (id);
        select partman.create_parent('public.parts', 'id', '10')`);
      await partitions(35, "parts_p70")(t, place);
    },
    after: partitions(75, "parts_p110"),
  },
  pgaudit: {
    async before(t, place) {
      await place.admin("create extension pgaudit");
      await audits("audited_before")(t, place);
    },
    after: audits("audited_after"),
  },
  pg_repack: {
    async before(t, place) {
      await place.admin("create extension pg_repack");
      await place.app(
        "create table bloated (id int primary key, filler text) with (autovacuum_enabled = off)",
      );
      await repacks(t, place);
    },
    after: repacks,
  },
  hypopg: {
    async before(t, place) {
      await place.admin("create extension hypopg");
      await place.app("create table wide as select generate_series(1, 5000) id; analyze wide");
      await imagines(t, place);
    },
    after: imagines,
  },
  wal2json: {
    async before(t, place) {
      await place.app("create table sent (what text)");
      await makeSlot(t, place, "json");
      await place.app("insert into sent values ('before the kill')");
    },
    async after(t, { app, admin }) {
      await app("insert into sent values ('after the kill')");
      t.match(
        await admin(changesOf("json", "sent")),
        /"before the kill".*"after the kill"/s,
        "no change is missing",
      );
    },
  },
};
