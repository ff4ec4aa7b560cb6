/** What each extension of docs/extensions.md needs, and what it must do before and after the leader is killed. */
import { poll } from "@quorate/common";
import type { Test } from "tap";

export type Server = {
  /** As superuser. The first column of the last statement, one line per row. */
  readonly sql: (text: string) => Promise<string>;
  readonly log: () => string;
};

type Step = (t: Test, leader: Server, followers: readonly Server[]) => Promise<void>;

type Trial = {
  readonly packages: readonly string[];
  readonly library?: string;
  readonly settings?: Readonly<Record<string, string>>;
  readonly before: Step;
  readonly after: Step;
};

async function until(t: Test, what: string, check: () => Promise<boolean>): Promise<void> {
  await poll(check, { what, timeoutMs: 180_000, intervalMs: 1000 });
  t.pass(what);
}

async function byIndex(
  t: Test,
  { sql }: Server,
  index: string,
  query: string,
  expected: string,
): Promise<void> {
  t.match(await sql(`set enable_seqscan = off; explain ${query}`), index, `the plan uses ${index}`);
  t.equal(await sql(`set enable_seqscan = off; ${query}`), expected, "the index has the rows");
}

const nearest = "select id from items order by v <-> '[250.2,1]' limit 2";
const inBox = "select count(*) from places where g && st_makeenvelope(9.5, 9.5, 12.5, 12.5, 4326)";
const changes =
  "select data from pg_logical_slot_get_changes('json', null, null, 'add-tables', 'public.sent')";

const audits: Step = async (t, { sql, log }) => {
  await sql("create table audited (); drop table audited");
  await until(t, "DDL is in the leader's log", async () => /AUDIT: SESSION.*public\.audited/.test(log()));
};

const ticks: Step = (t, { sql }) =>
  until(
    t,
    "the job runs on the leader",
    async () => (await sql("select 1 from ticks where node = current_setting('quorate.node_id')")) !== "",
  );

const partitions =
  (id: number, made: string): Step =>
  async (t, { sql }) => {
    t.equal(await sql(`select 1 from pg_class where relname = '${made}'`), "", `there is no ${made} yet`);
    await sql(`insert into parts values (${id})`);
    await until(
      t,
      "the worker makes it",
      async () => (await sql(`select 1 from pg_class where relname = '${made}'`)) !== "",
    );
  };

export const trials: Readonly<Record<string, Trial>> = {
  pgvector: {
    packages: ["pgvector"],
    async before(t, leader) {
      await leader.sql(`create extension vector; create table items (id int, v vector(2));
        create index items_v on items using hnsw (v vector_l2_ops);
        insert into items select i, array[i, 1] from generate_series(1, 500) i`);
      await byIndex(t, leader, "items_v", nearest, "250\n251");
    },
    async after(t, leader, followers) {
      await leader.sql("insert into items values (0, '[250.2,1]')");
      await byIndex(t, leader, "items_v", nearest, "0\n250");
      for (const { sql } of followers) {
        await until(t, "a follower finds them", async () => (await sql(nearest)) === "0\n250");
      }
    },
  },
  pgaudit: {
    packages: ["pgaudit"],
    library: "pgaudit",
    settings: { "pgaudit.log": "ddl" },
    async before(t, leader, followers) {
      await leader.sql("create extension pgaudit");
      await audits(t, leader, followers);
    },
    after: audits,
  },
  pg_cron: {
    packages: ["cron"],
    library: "pg_cron",
    settings: { "cron.database_name": "app", "cron.use_background_workers": "on" },
    async before(t, leader, followers) {
      await leader.sql(`create extension pg_cron; create table ticks (node text);
        select cron.schedule('tick', '5 seconds', $$insert into ticks select current_setting('quorate.node_id')$$)`);
      await ticks(t, leader, followers);
    },
    after: ticks,
  },
  pg_partman: {
    packages: ["partman"],
    library: "pg_partman_bgw",
    settings: {
      "pg_partman_bgw.dbname": "app",
      "pg_partman_bgw.role": "postgres",
      "pg_partman_bgw.interval": "5",
    },
    async before(t, leader, followers) {
      await leader.sql(`create schema partman; create extension pg_partman schema partman;
        create table parts (id int not null) partition by range (id);
        select partman.create_parent('public.parts', 'id', '10')`);
      await partitions(35, "parts_p70")(t, leader, followers);
    },
    after: partitions(75, "parts_p110"),
  },
  PostGIS: {
    packages: ["postgis-3", "postgis-3-scripts"],
    async before(t, leader) {
      await leader.sql(`set pgaudit.log = none; create extension postgis; create table places (g geometry(point, 4326));
        create index places_g on places using gist (g);
        insert into places select st_point(x, y, 4326) from generate_series(1, 30) x, generate_series(1, 30) y`);
      await byIndex(t, leader, "places_g", inBox, "9");
    },
    async after(t, leader) {
      await leader.sql("insert into places values (st_point(10.5, 10.5, 4326))");
      await byIndex(t, leader, "places_g", inBox, "10");
      t.equal(await leader.sql("select st_area(st_convexhull(st_collect(g))) from places"), "841", "GEOS");
      t.equal(
        await leader.sql("select st_x(st_transform(st_point(1, 0, 4326), 3857))::int"),
        "111319",
        "PROJ",
      );
    },
  },
  TimescaleDB: {
    packages: ["timescaledb"],
    library: "timescaledb",
    async before(t, { sql }) {
      await sql("create extension timescaledb");
      await sql(`create table readings (at timestamptz not null); select create_hypertable('readings', by_range('at', interval '1 day'));
        insert into readings select generate_series('2026-01-01'::timestamptz, '2026-01-03 23:00', '1 hour')`);
      t.equal(await sql("select count(*) from show_chunks('readings')"), "3", "a chunk per day");
      t.comment(`licence: ${await sql("show timescaledb.license")}`);
    },
    async after(t, { sql }) {
      await sql("insert into readings values ('2026-01-04')");
      await sql("select drop_chunks('readings', '2026-01-02'::timestamptz)");
      const days = "select count(*), time_bucket('1 day', at) from readings group by 2 order by 2";
      t.equal(await sql(days), "24\n24\n1", "chunks are kept, made and dropped");
    },
  },
  wal2json: {
    packages: ["wal2json"],
    settings: { output_plugin_libraries: "pgoutput,test_decoding,wal2json" },
    async before(t, { sql }, followers) {
      await sql("create table sent (what text)");
      await sql("select pg_create_logical_replication_slot('json', 'wal2json', failover => true)");
      const copied =
        "select 1 from pg_replication_slots where slot_name = 'json' and synced and not temporary";
      for (const follower of followers) {
        await until(t, "a follower has the slot", async () => {
          await sql("insert into sent values ('traffic'); select pg_log_standby_snapshot()");
          await sql(changes);
          return (await follower.sql(copied)) !== "";
        });
      }
      await sql("insert into sent values ('before the kill')");
    },
    async after(t, { sql }) {
      await sql("insert into sent values ('after the kill')");
      t.match(await sql(changes), /"before the kill".*"after the kill"/s, "no change is missing");
    },
  },
};
