// needs: postgres, extension-headers
// timeout: 45 minutes
/** pg_partman, as Debian ships it, manages a single and a sharded table. It needs its library only for its background worker. */
import { chmod, mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import path from "node:path";
import { run } from "@quorate/common";
import { withPrivateApt } from "@quorate/config/programs/apt.ts";
import { chosenMajor } from "@quorate/config/programs/postgres/release.ts";
import { test } from "tap";
import { startTwins } from "./lib/twins.ts";

const major = chosenMajor();
const skip = String(major) === "17" && "PostgreSQL 17 has no extension_control_path";

const partitionsOf = (table: string): string =>
  `select relname, pg_get_expr(relpartbound, oid) from pg_class
   where oid in (select inhrelid from pg_inherits where inhparent = '${table}'::regclass) order by 1`;

test("pg_partman in a sharded database", { skip }, async (t) => {
  const directory = await mkdtemp(path.join(tmpdir(), "partman-"));
  t.teardown(() => rm(directory, { recursive: true, force: true }));
  await chmod(directory, 0o755);
  await withPrivateApt("deb", ["sid"], (apt) =>
    apt.aptGet(["download", `postgresql-${major}-partman`], directory),
  );
  const [deb = ""] = await readdir(directory);
  await run("dpkg-deb", ["-x", path.join(directory, deb), directory]);
  const settings = [`extension_control_path = '$system:${directory}/usr/share/postgresql/${major}'`];
  const { same, errorsOf } = await startTwins(t, { settings });

  await same(t, ["create schema partman", "create extension pg_partman schema partman"]);
  for (const table of ["logs", "events"]) {
    await t.test(table === "logs" ? "a single table" : "a sharded table", async (t) => {
      await same(t, [
        `create table ${table} (tenant int not null, id int not null, primary key (tenant, id)) partition by range (id)`,
        `create table daily_${table} (tenant int not null, at timestamptz not null) partition by range (at)`,
      ]);
      for (const name of table === "logs" ? [] : [table, `daily_${table}`]) {
        t.equal(await errorsOf(`select quorate.shard_table('${name}', 'tenant')`), "");
      }
      const rows = `select * from ${table}_p70 order by id`;
      await same(t, [
        `select partman.create_parent('public.${table}', 'id', '10')`,
        `select partman.create_parent('public.daily_${table}', 'at', '1 day', p_start_partition := (current_date - 9)::text)`,
        partitionsOf(table),
        `insert into ${table} select n % 7, n from generate_series(1, 45) n`,
        `insert into daily_${table} select n, current_date - 2 + n from generate_series(1, 5) n`,
        `update partman.part_config set retention = '3 days', retention_keep_table = false where parent_table = 'public.daily_${table}'`,
        "select partman.run_maintenance()",
        partitionsOf(table),
        partitionsOf(`daily_${table}`),
        `insert into ${table} select n % 7, n from generate_series(46, 85) n`,
        `select partman.run_maintenance('public.${table}', p_analyze := true)`,
        partitionsOf(table),
        rows,
        `insert into ${table} select n % 7, n from generate_series(300, 305) n`,
        "select * from partman.check_default() order by 1",
      ]);
      const emptiesDefault = `select partman.partition_data_id('public.${table}')`;
      if (table === "logs") {
        await same(t, [emptiesDefault, "select * from logs_p300 order by id"]);
      } else {
        t.match(await errorsOf(emptiesDefault), /C0A000/, "it can't move rows out of the default partition");
      }
    });
  }
});
