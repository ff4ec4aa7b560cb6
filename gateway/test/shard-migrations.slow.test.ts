// needs: postgres
/** The tables of a later migration get the places that their foreign keys call for. */
import { poll } from "@quorate/common";
import { test } from "tap";
import { bound, startTwins } from "./lib/twins.ts";

const placesSql = `select string_agg(c.relname || ' ' || coalesce(quorate.placing_column(quorate.place_of(c.oid)), t.kind), ', '
  order by c.relname) from quorate.tables t join pg_class c on c.oid = t.relation`;

test("migrations of an application whose tenants are a reference table", async (t) => {
  const { same, errorsOf, onEach, client, servers } = await startTwins(t);
  const places = async (): Promise<string> => [...new Set(await onEach(placesSql))].join(" | ");
  await same(t, [
    `create table orgs (id int primary key); create table features (id int primary key);
    create table projects (id int primary key, org_id int not null references orgs)`,
  ]);
  t.equal(
    await errorsOf("select quorate.reference_table('orgs'), quorate.shard_table('projects', 'org_id')"),
    "",
  );
  await same(t, [
    `insert into orgs select generate_series(1, 9); insert into features values (1);
    insert into projects select n, n from generate_series(1, 9) n`,
  ]);

  const migrations = {
    "teams org_id": `create table teams (id int primary key, org_id int not null);
      insert into teams select id + 10, id from orgs; alter table teams add foreign key (org_id) references orgs;
      alter table projects add team int references teams; update projects set team = org_id + 10`,
    "invites inviter": "create table invites (id int primary key, inviter int not null references orgs)",
    "colors reference, .* palettes reference": `create table palettes (id int primary key);
      create table colors (id int primary key, palette int references palettes);
      alter table projects add color int references colors;
      insert into palettes values (1); insert into colors values (1, 1); update projects set color = 1`,
    "lands reference":
      "create table lands (id int primary key); alter table orgs add land int references lands",
    "boards project": `create table boards (id int primary key, project int not null);
      alter table teams add board int references boards; alter table boards add foreign key (project) references projects;
      insert into boards select id + 20, id from projects; update teams set board = org_id + 20`,
    "shapes reference, stickers project": `create table shapes (id int primary key);
      create table stickers (shape int references shapes, project int not null references projects)`,
  };
  for (const [place, sql] of Object.entries(migrations)) {
    await same(t, [sql]);
    t.match(await places(), new RegExp(`^[^|]*${place}[^|]*$`), place);
  }

  const before = await places();
  await same(
    t,
    [
      "create table flags (org_id int not null references orgs, feature int references features)",
      `create table grants (org_id int not null, feature int); alter table grants add foreign key (feature) references features;
      insert into grants select id, 1 from orgs; select count(*) from grants`,
      "create table notes (id int primary key, org_id int references orgs); insert into notes values (1, null)",
      "begin; set local quorate.shard_by = ''; create table outbox (org_id int not null references orgs); commit",
      "select p.id, t.id, b.id from projects p join teams t on t.id = p.team join boards b on b.id = t.board order by 1",
      "update projects set color = 2 where id = 5",
      "insert into teams values (11, 2)",
    ],
    2,
  );
  t.equal(await places(), before, "these stay single");
  t.equal(new Set(await onEach("select quorate.definitions_digest()")).size, 1);

  await t.test("get or create in a reference table with drawn ids", async (t) => {
    await same(t, [
      "create table users (id int generated always as identity primary key, email text unique)",
    ]);
    t.equal(await errorsOf("select quorate.reference_table('users')"), "");
    const getOrCreate = (email: string): string =>
      `with new as (insert into users (email) values (${email}) on conflict do nothing returning id),
        old as (select id from users where email = ${email}) select id from new union all table old`;
    await same(t, [
      ...["'a'", "'a'"].map(getOrCreate),
      ...["b", "b"].map((email) => bound(getOrCreate("$1"), email)),
      "with new as (insert into users (email) values ('c'), ('d')) select count(*) from users",
      "select * from users order by id",
    ]);
  });

  await t.test("a migration that has waited for an unrelated one keeps its earlier work", async (t) => {
    const [first, second] = [await client(), await client()];
    t.teardown(() => Promise.all([first.end(), second.end()]));
    await first.query("begin; create index on outbox (org_id)");
    await second.query("begin; insert into features values (2); update projects set color = 1");
    const altered = second.query("alter table features add name text");
    await servers[0]?.untilValue("select count(*) from pg_locks where not granted", "1");
    await first.query("commit");
    await t.resolves(altered);
    await second.query("commit");
    t.same((await first.query("select name from features where id = 2")).rows, [{ name: null }]);
  });

  await t.test("PAUSE lets such a migration finish", async (t) => {
    const asAdmin = { user: "postgres", database: "quorate" };
    const [first, second] = [await client(), await client()];
    const [pauser, admin] = [await client(asAdmin), await client(asAdmin)];
    t.teardown(() => Promise.all([first, second, pauser, admin].map((each) => each.end())));
    const isPaused = async () => (await admin.query("show databases")).rows.some((row) => row.paused === "t");
    await first.query("begin; create index on outbox (org_id)");
    await second.query("begin; insert into features values (3)");
    const altered = second.query("alter table features add title text");
    await servers[0]?.untilValue("select count(*) from pg_locks where not granted", "1");
    const paused = pauser.query("pause");
    await poll(isPaused, { what: "the pause", timeoutMs: 60_000 });
    const committed = first.query("commit");
    await t.resolves(altered);
    await Promise.all([committed, second.query("commit"), paused.then(() => admin.query("resume"))]);
  });
});
