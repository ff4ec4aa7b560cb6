// needs: postgres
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

t.test("an upsert finds a row that has another parent", async (t) => {
  const upsert = (rows: string, set = "project_id = EXCLUDED.project_id"): string =>
    `insert into tasks (id, project_id, title) values ${rows} on conflict (id) do update set ${set} returning *`;
  const all = "select t.*, p.org from tasks t left join projects p on p.id = t.project_id order by t.id";
  const columns = `"id" = "excluded"."id", "project_id" = excluded."project_id", title = excluded.project_id || excluded.title`;
  await same(
    t,
    [
      ...[1, 3, 4, 5, 6, 6].flatMap((project) => [upsert(`(2, ${project}, 'a')`), all]),
      ...["1", "4", "5", null].flatMap((project) => [
        bound(upsert("($1, $2, $3)", columns), "3", project, "b"),
        all,
      ]),
      "begin",
      upsert("(1, 6, 'c'), (7, 2, 'c'), (4, 4, 'c'), (5, 1, 'c')", columns),
      upsert(
        "(1, 2, 'd'), (4, 3, 'd')",
        "title = excluded.title where tasks.project_id <> excluded.project_id * 3",
      ),
      "commit",
      bound(upsert("(1, $1, 'no parent')"), "99"),
      upsert("(1, true, 'no integer')"),
      upsert("(1, 99, 'keeps its parent')", "title = excluded.title"),
      all,
    ],
    2,
  );
  const twice = upsert("(1, 1, 'twice'), (2, 2, 'between'), (1, 2, 'twice')");
  t.match(await errorsOf(twice), /C21000|C0A000/, "as on one server, it can't change a row twice");
});

t.test("an upsert may name its constraint", async (t) => {
  await same(t, ["create table pets (id serial primary key, name text constraint one_name unique, n int)"]);
  t.equal(await errorsOf("select quorate.shard_table('pets', 'id')"), "");
  const upsert = (constraint: string, set: string): string =>
    `on conflict on constraint ${constraint} do update set ${set} returning *`;
  const pet = `insert into pets (name, n) values ($1, 1) ${upsert("one_name", "n = pets.n + 1")}`;
  await same(
    t,
    [
      ...[..."abababab"].map((name) => bound(pet, name)),
      ...[1, 2, 3].map(
        (project) =>
          `insert into tasks values (6, ${project}) ${upsert("tasks_pkey", "project_id = excluded.project_id")}`,
      ),
      `insert into pets (name) values ('a') ${upsert("missing", "n = 0")}`,
    ],
    1,
  );
});
