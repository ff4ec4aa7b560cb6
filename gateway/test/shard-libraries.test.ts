/** The forms of statements that query builders and ORMs generate, and that their users can't change. */
import t from "tap";
import { bound, startTwins } from "./lib/twins.ts";

t.setTimeout(600_000);
const { same, errorsOf } = await startTwins(t);

t.test("projects are sharded by their tenant, and tasks follow them", async (t) => {
  await same(t, [
    `create table projects (id int primary key, org int not null);
     create table tasks (id int primary key, project_id int references projects, title text)`,
  ]);
  const place = "select quorate.shard_table('projects', 'org'), quorate.shard_table('tasks', 'project_id')";
  t.equal(await errorsOf(place), "");
  await same(t, [
    "insert into projects select n, n from generate_series(1, 6) n",
    "insert into tasks select n, n, 'old' from generate_series(1, 6) n",
  ]);
});

t.test("a query that needs home may change a setting, as Kysely's lock for migrations does", async (t) => {
  const lock = (value: string, isLocal: boolean): string =>
    `with patience as (select set_config('lock_timeout', '${value}', ${isLocal}))
     select pg_advisory_xact_lock(7) from patience`;
  const onEach = [1, 2, 3, 4, 5, 6].map(
    (org) => `select current_setting('lock_timeout') from projects where org = ${org}`,
  );
  await same(t, [lock("1h", true), ...onEach]);
  await same(t, [
    "begin",
    "select count(*) from projects",
    bound(lock("2h", true)),
    ...onEach,
    "commit",
    ...onEach,
  ]);
  await same(t, [lock("3h", false), ...onEach, "begin", lock("4h", false), "rollback", ...onEach]);
  await same(t, [
    "select set_config('lock_timeout', max(org) || 'h', false) from projects",
    ...onEach,
    "reset lock_timeout",
    ...onEach,
  ]);
});

t.test("an upsert on several shards may move rows in both directions", async (t) => {
  const mirror = `insert into tasks values (1, 1), (5, 5), (2, 2), (4, 4)
    on conflict (id) do update set project_id = 7 - tasks.project_id returning *`;
  await same(t, ["begin", mirror, "select * from tasks order by id", "rollback"]);
});
