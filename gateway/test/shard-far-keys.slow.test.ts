// needs: postgres
/** Foreign keys whose rows are on different shards. Compared with one server. */
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

test("far foreign keys", async (t) => {
  const { same, answersTo, sharded, plain, errorsOf, client, servers } = await startTwins(t);
  const own = await client();
  t.teardown(() => own.end());

  const place = async (...calls: string[]): Promise<void> =>
    void t.equal(await errorsOf(`select ${calls.map((call) => `quorate.${call}`)}`), "");
  const farKeysOf = async (table: string): Promise<string[]> => {
    const sql = `select name from quorate.far_foreign_keys() where "table" = '${table}'::regclass`;
    return (await own.query(sql)).rows.map(({ name }) => name);
  };
  const all = (...tables: string[]): string[] =>
    tables.map((table) => `select x::text collate "C" from ${table} x order by 1`);
  const undone = (...steps: string[]): string[] => ["begin", ...steps, "rollback"];
  const copy = (table: string, lines: string) => [
    wire.query(`copy ${table} from stdin`),
    wire.copyData(lines),
    wire.copyDone(),
  ];
  const execute = (sql: string) => [wire.parse("", sql), wire.bind("", "", []), wire.execute("")];
  const joined = (table: string): string =>
    `select c.org, p.org from ${table} c join projects p on p.id = c.project order by 1, 2`;
  const keys = [1, 2, 3, 4, 5, 6];
  const everyPair = "select o, p from generate_series(1, 6) o, generate_series(1, 6) p";

  await same(t, [
    `create table orgs (id int primary key);
     create table users (id int primary key, seen int);
     create table projects (id bigint primary key, org int not null references orgs on delete cascade, code text, unique (code, id))`,
  ]);
  await place("reference_table('orgs')", "reference_table('users')", "shard_table('projects', 'org')");
  await same(t, [
    "insert into orgs select generate_series(1, 6)",
    "insert into users select generate_series(1, 6)",
    "insert into projects select n, n, 'it''s, ' || n from generate_series(1, 6) n",
  ]);

  await t.test("the first crossing row makes a key far", async (t) => {
    await same(
      t,
      [
        "create table guests (org int not null, project int references projects, seat int, unique (project, seat))",
        "insert into guests select n, n, 0 from generate_series(1, 6) n",
        "insert into guests values (1, 99, 1)",
        ...[2, 3].flatMap((n) => undone(`insert into guests values (${n}, 1, 1)`, joined("guests"))),
        ...keys.map((n) => `insert into guests values (${n}, 1, 0)`),
      ],
      7,
    );
    t.same(await farKeysOf("guests"), [], "not a violation, nor a row that is rolled back");
    await own.query("set quorate.auto_far_keys = off");
    await t.rejects(own.query("insert into guests values (2, 1, 1)"), { code: "23503" });
    await same(
      t,
      [
        ...keys.map((n) => bound("insert into guests values ($1, 1, $1)", `${n}`)),
        ...keys.map((n) => `insert into guests values (1, 1, ${n})`),
        "insert into guests values (1, 99, 1)",
        ...undone("insert into guests values (1, 2, 9)", "update guests set seat = 8 where seat = 9"),
        copy("guests", "1\t2\t11\n2\t3\t12\n3\t1\t13\n4\t\\N\t14\n"),
        copy("guests", "1\t2\t21\n2\t98\t22\n"),
        joined("guests"),
        "select org from guests where project = 1 order by 1",
        "select project, count(*) from guests group by 1 order by 1",
        "update guests set org = org % 6 + 1",
        "update projects set org = org % 6 + 1",
        joined("guests"),
        "update projects set org = id",
        "delete from projects where id = 5",
        "truncate projects",
        ...undone("truncate projects cascade", ...all("guests")),
      ],
      10,
    );
    t.same(await farKeysOf("guests"), ["guests_project_fkey"]);
    await same(t, ["drop table guests"]);
  });

  for (const action of ["no action", "restrict", "cascade", "set null", "set default"]) {
    await t.test(action, async (t) => {
      const column = `project int default 6 references projects on delete ${action} on update ${action}`;
      const refuses = /no action|restrict/.test(action);
      const state = refuses ? [] : all("shares");
      await same(
        t,
        [
          `create table shares (org int not null, ${column})`,
          `insert into shares ${everyPair} where o <> p`,
          ...undone("delete from projects where id = 1", ...state),
          ...undone("update projects set id = 12 where id = 2", ...state),
          ...undone("delete from orgs where id = 3", ...state),
          ...(refuses ? [] : undone("delete from projects where id < 6", ...state)),
          ...undone("delete from projects where id = 6"),
          "drop table shares",
          `alter table users add ${column}`,
          "update users set project = id",
          "update users set project = 99 where id = 1",
          "insert into projects values (7, 2), (8, 3)",
          "insert into users values (7, 0, 7), (8, 0, 8)",
          "delete from projects where id = 7",
          "update projects set id = 9 where id = 8",
          ...keys.map((n) => `select u.* from users u, projects p where p.org = ${n} order by 1`),
          "alter table users drop project; delete from users where id > 6; delete from projects where id > 6",
        ],
        refuses ? 7 : action === "set default" ? 2 : 1,
      );
    });
  }

  await t.test("deferred keys", (t) =>
    same(
      t,
      [
        "create table later (org int not null, project int references projects initially deferred, n int)",
        ...["begin", "insert into later values (1, 2), (1, 3)", "update later set n = 1", "commit"],
        ...["begin", "insert into later values (2, 7)", "insert into projects values (7, 1)", "commit"],
        ...["begin", "insert into later values (2, 8)", "commit"],
        ...undone("insert into later values (2, 8)", "set constraints all immediate"),
        ...["begin", "delete from projects where id = 7", "insert into projects values (7, 3)", "commit"],
        ...["begin", "delete from projects where id = 7", "commit"],
        "delete from projects where org = 3 and id = 7",
        "insert into later values (4, 1)",
        joined("later"),
        ...["begin", "delete from projects where id = 7", "delete from later where project = 7", "commit"],
        "drop table later",
      ],
      4,
    ),
  );

  await t.test("a change of a key leaves children behind", async (t) => {
    await same(t, [
      "create table tasks (org int not null, project int references projects)",
      "insert into tasks values (1, 1)",
      "begin; update projects set org = 2 where id = 1; update tasks set org = 2; commit",
    ]);
    t.same(await farKeysOf("tasks"), []);
    await same(t, ["update projects set org = 1 where id = 1", joined("tasks"), "drop table tasks"]);
  });

  await t.test("old rows are validated", (t) =>
    same(
      t,
      [
        "create table old (org int not null, project int)",
        `insert into old ${everyPair} union all select 2, 99`,
        "alter table old add constraint k foreign key (project) references projects",
        "alter table old add constraint k foreign key (project) references projects not valid",
        "alter table old validate constraint k",
        "delete from old where project = 99",
        "alter table old validate constraint k",
        "alter table old rename constraint k to l",
        "alter table old alter project type bigint",
        "insert into old values (1, 2), (2, 1)",
        joined("old"),
        "delete from projects where id = 2",
        "drop table old",
      ],
      3,
    ),
  );

  await t.test("a single table, several columns, and two optional parents", (t) =>
    same(
      t,
      [
        `create table "Pins" (project int, "co""de" text)`,
        `insert into "Pins" select id, code from projects`,
        `alter table "Pins" add foreign key ("co""de", project) references projects (code, id)
           on update cascade on delete set null (project)`,
        `insert into "Pins" values (2, 'other')`,
        ...undone(
          "update projects set code = nullif(id, 2) || 'ü'",
          "delete from projects where id > 3",
          ...all('"Pins"'),
        ),
        "create table boards (id int primary key, org int not null)",
        "insert into boards select n, n from generate_series(1, 6) n",
        "create table files (project bigint references projects, board int references boards on delete cascade)",
        "insert into files select nullif(p, 0), nullif(b, 0) from generate_series(0, 6) p, generate_series(0, 6) b",
        "insert into files values (1, 99)",
        "delete from boards where id < 5",
        ...all("files"),
        `drop table "Pins", files, boards`,
      ],
      2,
    ),
  );

  await t.test("a migration in Django's style gives a single table an optional tenant", async (t) => {
    await same(t, [
      `create table sites (id int primary key); create table blobs (id int primary key);
       create table metas (blob int not null references blobs initially deferred)`,
      "insert into blobs values (1); insert into metas values (1); insert into sites select generate_series(1, 6)",
    ]);
    await place("shard_table('sites', 'id')");
    await same(t, [
      `alter table metas add site int constraint of_site references sites initially deferred; set constraints of_site immediate;
       create unique index on metas (site) where site is not null`,
      ...["begin", ...keys.map((n) => bound("insert into metas values (1, $1)", `${n}`)), "commit"],
      ...all("metas"),
      "truncate metas, blobs, sites",
    ]);
  });

  await t.test("a tenant and its default project refer to each other", (t) =>
    same(t, [
      "alter table orgs add project bigint references projects on delete set null",
      `with o as (insert into orgs values (7, 7) returning id) insert into projects select 7, id from o`,
      "update orgs set project = 7 where id < 3",
      "delete from orgs where id = 7",
      ...all("orgs", "projects"),
      "alter table orgs drop project",
    ]),
  );

  await t.test("cascades go back and forth, and fire triggers", (t) =>
    same(t, [
      `create table posts (id int primary key, org int not null, reply_to int references posts on delete cascade);
       create table log (id int);
       create function log() returns trigger language plpgsql as 'begin insert into log values (old.id); return null; end';
       create trigger log after delete on posts for each row execute function log()`,
      "insert into posts select n, n % 6 + 1, nullif(n + 1, 13) from generate_series(1, 12) n",
      "delete from posts where id = 10",
      ...all("posts", "log"),
    ]),
  );

  await t.test("a function sees actions and catches violations", (t) =>
    same(
      t,
      [
        `create table marks (org int not null, project int references projects on delete cascade);
       create function mark(o int, p int) returns text language plpgsql as $$
       begin insert into marks values (o, p); return 'done'; exception when foreign_key_violation then return sqlerrm; end $$;
       create function remove(p int) returns bigint language plpgsql as $$
       begin delete from projects where id = p; return (select count(*) from marks); end $$`,
        ...[1, 2, 3].flatMap((n) => [`select mark(${n}, ${(n % 3) + 1})`, `select mark(${n}, 99)`]),
        // A driver's batch for one key, which would take the fast path the second time.
        ...[1, 2].flatMap(() => [
          "begin",
          [
            ...execute("insert into marks values (1, 99)"),
            ...execute("delete from marks where org = 1"),
            wire.sync(),
          ],
          "rollback",
        ]),
        ...undone("select remove(1)", "select remove(2)", "select remove(3)"),
        ...["repeatable read", "serializable"].flatMap((level) => [
          `begin isolation level ${level}`,
          "insert into marks values (1, 2)",
          "delete from projects where id = 2",
          ...all("marks"),
          "rollback",
        ]),
        "drop table marks",
      ],
      2,
    ),
  );

  await t.test("policies hide no row from a key, but its values from an error", (t) =>
    same(
      t,
      [
        `create table hidden (org int not null, project int references projects on update cascade);
         insert into hidden values (2, 1), (3, 1)`,
        ...["hidden", "projects"].map(
          (table) => `alter table ${table} enable row level security, force row level security;
            create policy own on ${table} using (org = 1)`,
        ),
        "insert into hidden values (1, 2), (1, 3)",
        "insert into hidden values (1, 99)",
        "delete from projects",
        ...undone(
          "update projects set id = 11",
          "alter table hidden disable row level security",
          ...all("hidden"),
        ),
        "drop table hidden; alter table projects disable row level security",
      ],
      2,
    ),
  );

  await t.test("partitions", async (t) => {
    const parts = (table: string): string =>
      `create table ${table}_low partition of ${table} for values from (0) to (10);
       create table ${table}_high partition of ${table} for values from (10) to (20)`;
    await same(t, [
      `create table events (org int not null, id int primary key) partition by range (id); ${parts("events")};
       create table seats (org int not null, event int references events on update cascade) partition by range (event)`,
    ]);
    await place(
      "shard_table('events', 'org')",
      "shard_table('seats', 'org')",
      "far_foreign_key('seats', 'seats_event_fkey')",
    );
    await same(
      t,
      [
        parts("seats"),
        "create table events_more partition of events for values from (20) to (30)",
        "create table seats_more partition of seats default",
        "insert into events select n, n from generate_series(1, 6) n",
        `insert into seats ${everyPair} where o <> p`,
        "update events set id = id + 20 where id < 4",
        "delete from events where id = 22",
        "insert into seats values (1, 19)",
        "alter table seats detach partition seats_low",
        "delete from events where id = 5",
        ...all("seats", "seats_low"),
        "select count(*) from seats_low s join events e on e.id = s.event",
      ],
      3,
    );
  });

  await t.test("a parent's partition is detached only if no shard has a child of its rows", async (t) => {
    await same(t, [
      `create table shows (org int not null, id int primary key) partition by range (id);
       create table shows_old partition of shows for values from (0) to (20000) partition by range (id);
       create table shows_oldest (gone int, id int not null, org int not null); alter table shows_oldest drop gone;
       create table shows_new partition of shows default; create table tickets (org int not null, show bigint)`,
    ]);
    await place(...["shows", "shows_oldest", "tickets"].map((table) => `shard_table('${table}', 'org')`));
    const detach = "alter table shows detach partition shows_old";
    const detaches = [
      detach,
      "alter table shows_old detach partition shows_oldest",
      `do $$ begin ${detach}; end $$`,
      `do $$ begin ${detach}; alter table tickets drop constraint show; drop table shows_old; end $$`,
      `do $$ declare old regclass; begin
         for old in select inhrelid from pg_inherits where inhrelid = 'shows_old'::regclass loop
           execute format('alter table shows DETACH partition %s', old); execute 'drop table tickets';
         end loop;
       end $$`,
      `${detach}; drop table shows_old`,
      `begin isolation level repeatable read; ${detach}`,
    ];
    // Only PostgreSQL's own message names the partition.
    const isRefused = async (step: string): Promise<void> => {
      for (const answer of await answersTo(step)) {
        t.match(answer.join(), /23503.*=\(19999\) is still referenced from table "tickets"/, step);
      }
      await Promise.all([sharded("rollback"), plain("rollback")]);
    };
    await same(t, [
      "alter table shows_old attach partition shows_oldest for values from (0) to (20000)",
      "insert into shows select n % 6 + 1, n from generate_series(1, 20010) n",
    ]);
    for (const validity of ["not valid", ""]) {
      await same(t, [
        "insert into tickets select n, 20001 from generate_series(1, 6) n",
        "insert into tickets select n, 19999 from generate_series(1, 6) n",
        // Under a key that is NOT VALID, a child may have no parent at all.
        ...(validity === "" ? [] : ["insert into tickets values (1, 0)"]),
        `alter table tickets add constraint show foreign key (show) references shows on delete cascade ${validity}`,
      ]);
      t.same(await farKeysOf("tickets"), validity === "" ? ["show"] : []);
      for (const org of keys) {
        const others = `delete from tickets where show = 19999 and org <> ${org}`;
        await isRefused(`begin; ${others}; ${detach}`);
      }
      await same(t, ["delete from tickets where show = 19999 and org <> 1"]);
      for (const step of detaches) {
        await isRefused(step);
      }
      await same(t, ["delete from tickets where show = 19999"]);
      for (const step of detaches) {
        await same(t, [
          step.startsWith("begin") ? step : `begin; ${step}`,
          "select count(*) from shows",
          "rollback",
        ]);
      }
      await same(t, [
        detach,
        "select count(*) from shows_old",
        ...all("tickets"),
        "alter table shows attach partition shows_old for values from (0) to (20000)",
        "alter table tickets drop constraint show; truncate tickets",
      ]);
    }
    await Promise.all(servers.map((server) => server.sql("grant set on parameter quorate.calls to app")));
    t.equal(await errorsOf("set quorate.calls = off"), "");
    await same(t, [`do $$ begin ${detach}; execute 'drop table shows_old'; end $$`, ...all("shows")]);
    t.equal(await errorsOf("reset quorate.calls"), "");
  });

  await t.test("a detached partition may have children of its own rows", async (t) => {
    await same(t, [
      `create table acts (org int not null, id int primary key, after int) partition by range (id);
       create table acts_old partition of acts for values from (0) to (100) partition by range (id);
       create table acts_oldest partition of acts_old default; create table acts_new partition of acts default`,
    ]);
    await place("shard_table('acts', 'org')");
    await same(t, [
      "insert into acts values (1, 1, null), (1, 100, null), (2, 2, 1), (3, 3, 100)",
      "alter table acts add foreign key (after) references acts",
    ]);
    for (const detach of ["acts detach partition acts_old", "acts_old detach partition acts_oldest"]) {
      for (const answer of await answersTo(`alter table ${detach}`)) {
        t.match(answer.join(), /23503.*=\(1\) is still referenced/, detach);
      }
      await same(t, undone("delete from acts where id = 2", `alter table ${detach}`, ...all("acts")));
    }
  });

  await t.test("what can't be far is refused", async (t) => {
    await own.query(`create table notes (org int not null, project int references projects);
      create policy seen on notes using (exists (select from projects p where p.id = project));
      create table lines (project bigint not null references projects);
      create table tags (org int not null, project int references projects)`);
    t.match(await errorsOf("insert into notes values (1, 2)"), /23503/, "a policy relies on the key");
    t.match(await errorsOf("select quorate.far_foreign_key('notes', 'notes_project_fkey')"), /0A000/);
    t.match(await errorsOf("select quorate.far_foreign_key('lines', 'lines_project_fkey')"), /42P16/);
    t.match(await errorsOf("select quorate.far_foreign_key('lines', 'other')"), /42704/);
    t.match(await errorsOf("select quorate.far_step('take', '1', '')"), /42501/);
    const returning = "returning (select code from projects where id = project)";
    t.match(await errorsOf(`insert into tags values (1, 2), (1, 3) ${returning}`), /0A000/);
    const direct = "set quorate_sharding.one_shard = on; delete from posts";
    const outcomes = await Promise.allSettled(
      servers.map((server) => server.connect("", "app").then((admin) => admin.query(direct))),
    );
    t.match(
      outcomes.map((each) => ("reason" in each ? String(each.reason) : "")).join(),
      /needs other shards/,
    );
  });
});
