// needs: postgres
/** Far foreign keys with other roles, many rows, triggers of reference tables, and rivals. Compared with one server. */
import { test } from "tap";
import { startTwins } from "./lib/twins.ts";

test("corners of far foreign keys", async (t) => {
  const { same, sharded, errorsOf, onEach, servers, client } = await startTwins(t);
  await Promise.all(servers.map((server) => server.sql("create role guest; grant guest to app")));
  await same(t, [
    "create table projects (id int primary key, org int not null); create table users (id int primary key)",
  ]);
  t.equal(
    await errorsOf("select quorate.shard_table('projects', 'org'), quorate.reference_table('users')"),
    "",
  );
  await same(t, ["insert into projects select n, n from generate_series(1, 12000) n"]);

  await t.test("a role needs no right on the other table, and sees no value that it can't read", (t) =>
    same(
      t,
      [
        `create table seats (org int not null, project int unique references projects on delete cascade);
         grant insert on seats to guest; grant delete, update (id), select (org) on projects to guest`,
        "set role guest",
        "begin isolation level repeatable read; insert into seats values (1, 2), (1, 3), (2, 1); commit",
        "insert into seats values (1, 0)",
        "update projects set id = 0 where org = 1",
        "delete from projects where org = 2",
        "reset role",
        "select * from seats order by 2",
      ],
      2,
    ),
  );

  await t.test("an owner who can't read the parent validates crossing rows", async (t) => {
    await same(t, [
      `grant create on schema public to guest; grant references on projects to guest;
       create table visits (org int not null, project int, referrer int)`,
    ]);
    t.equal(await errorsOf("select quorate.shard_table('visits', 'org')"), "");
    await same(
      t,
      [
        "insert into visits select 1, n, n from generate_series(40, 49) n union all values (1, 0, 50), (1, 50, 0)",
        "alter table visits owner to guest",
        "set role guest",
        "alter table visits add foreign key (project) references projects",
        "delete from visits where project = 0",
        "alter table visits add foreign key (project) references projects, add foreign key (referrer) references projects",
        "alter table visits add foreign key (project) references projects on delete cascade",
        "alter table visits add constraint referrer foreign key (referrer) references projects not valid",
        "alter table visits validate constraint referrer",
        "delete from visits where referrer = 0",
        "alter table visits validate constraint referrer",
        "reset role",
        "delete from projects where id between 40 and 45",
        "select count(*) from visits join projects on id = referrer",
        "drop table visits",
      ],
      3,
    );
  });

  await t.test("keys with the same columns are told apart", async (t) => {
    await same(t, ["create table boards (id int primary key, org int not null)"]);
    t.equal(await errorsOf("select quorate.shard_table('boards', 'org')"), "");
    await same(
      t,
      [
        "insert into boards select n, n + 1 from generate_series(101, 106) n",
        `create table pins (org int not null, target int,
           constraint of_project foreign key (target) references projects on delete restrict,
           constraint of_board foreign key (target) references boards on delete restrict)`,
        "insert into pins select 1, n from generate_series(101, 106) n",
        ...[101, 102, 103, 104, 105, 106].flatMap((id) => [
          `delete from projects where id = ${id}`,
          `delete from boards where id = ${id}`,
        ]),
        "drop table pins, boards",
      ],
      12,
    );
  });

  await t.test("an error shows values below a cascade, and names the parent's partition", async (t) => {
    await same(t, [
      `create table events (id int primary key, org int not null, project int) partition by range (id);
       create table all_events partition of events default; create table tickets (org int not null, event int)`,
    ]);
    t.equal(
      await errorsOf("select quorate.shard_table('events', 'org'), quorate.shard_table('tickets', 'org')"),
      "",
    );
    await same(
      t,
      [
        `alter table events add foreign key (project) references projects on delete cascade;
         alter table tickets add constraint k foreign key (event) references events`,
        "insert into events select n, n + 1, n from generate_series(101, 106) n",
        "insert into tickets select n + 2, n from generate_series(101, 106) n",
        "set role guest",
        ...[101, 102, 103, 104, 105, 106].map((org) => `delete from projects where org = ${org}`),
        "reset role",
        "alter table tickets drop constraint k, add foreign key (event) references events on delete restrict",
        ...[101, 102, 103, 104, 105, 106].map((id) => `delete from events where id = ${id}`),
        "drop table tickets, events",
      ],
      12,
    );
  });

  await t.test("a validation finds a mix of nulls after rows whose parents are elsewhere", async (t) => {
    await same(t, [
      "create table pairs (a int, b text, org int not null, primary key (a, b)); create table uses (org int not null, a int, b text)",
    ]);
    t.equal(
      await errorsOf("select quorate.shard_table('pairs', 'org'), quorate.shard_table('uses', 'org')"),
      "",
    );
    await same(
      t,
      [
        "insert into pairs select n, 'b', n from generate_series(1, 6) n",
        "insert into uses select 1, n, 'b' from generate_series(1, 6) n union all values (1, null::int, null), (1, 2, null)",
        "alter table uses add foreign key (a, b) references pairs match full",
        "delete from uses where a = 2 and b is null",
        "alter table uses add foreign key (a, b) references pairs match full",
        "drop table uses, pairs",
      ],
      1,
    );
  });

  await t.test("a key compares by its collations", async (t) => {
    await same(t, [
      `create collation blind (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
       create table tags (name text collate blind primary key, code text collate "C" unique, org int not null);
       create table marks (org int not null, name text collate blind, code text collate "POSIX")`,
    ]);
    t.equal(
      await errorsOf("select quorate.shard_table('tags', 'org'), quorate.shard_table('marks', 'org')"),
      "",
    );
    await same(
      t,
      [
        `alter table marks add foreign key (name) references tags on delete cascade,
           add foreign key (code) references tags (code) on update cascade`,
        "insert into tags select 'tag' || n, 'c' || n, n from generate_series(1, 6) n",
        "insert into marks select o, 'TAG' || n, 'c' || n from generate_series(1, 6) o, generate_series(1, 6) n",
        "insert into marks values (1, null, 'C2')",
        "update tags set code = upper(code) where org < 4",
        "delete from tags where org > 2",
        "select * from marks order by 1, 3",
        "drop table marks, tags",
      ],
      1,
    );
  });

  await t.test("an action fires the AFTER trigger of a reference table once", (t) =>
    same(t, [
      `alter table users add project int references projects on delete set null;
       create table log (id int);
       create function note() returns trigger language plpgsql as 'begin insert into log values (old.id); return null; end';
       create trigger note after update on users for each row execute function note()`,
      "insert into users select n, n from generate_series(3, 9) n",
      "delete from projects where id between 3 and 8",
      "select * from log order by 1",
    ]),
  );

  await t.test("a key stays far if quorate.shard_table() doesn't validate it again", async (t) => {
    await same(t, [
      `create table pins (org int not null, project int references projects);
       create table likes (org int not null, fan int not null, project int)`,
      "alter table likes add foreign key (project) references projects on delete cascade not valid",
      "insert into pins select 1, generate_series(20, 29)",
      "insert into likes select 1, 1, generate_series(30, 39)",
      "alter table pins alter org drop not null",
    ]);
    t.equal(
      await errorsOf("select quorate.shard_table('pins', 'org'), quorate.shard_table('likes', 'fan')"),
      "",
    );
    await same(t, [
      "select count(*) from pins join projects on id = project",
      "delete from projects where id between 30 and 39",
      "select count(*) from likes",
    ]);
  });

  await t.test("the key of a parent that comes at the last moment is compared", async (t) => {
    const [neighbour] = await onEach("select min(k) from generate_series(2, 99) k where quorate.is_here(k)");
    const areFar = () =>
      onEach("select exists (select from quorate.far_keys where relation = 'tasks'::regclass)");
    const crossing = `insert into tasks values (${neighbour}, -2)`;
    // By its name the trigger fires between our check and PostgreSQL's, where another session's parent may commit.
    await same(t, [
      `create table tasks (org int not null, project int references projects);
       create function late() returns trigger language plpgsql as 'begin insert into projects values (new.project, 1); return null; end';
       create trigger "R" after insert on tasks for each row execute function late()`,
      "insert into tasks values (1, -1)",
    ]);
    t.match(await errorsOf(`set local quorate.auto_far_keys = off; ${crossing}`), /23503/);
    t.same(await areFar(), [false, false, false]);
    await same(t, [crossing]);
    t.same(await areFar(), [true, true, true]);
  });

  await t.test(
    "a new child is checked before its triggers, and before a later write's cascade",
    async (t) => {
      const refuse =
        "create function refuse() returns trigger language plpgsql as $$ begin perform from stars; raise 'mine'; end $$";
      const rewrite = "begin; update stars set project = project + 1";
      await same(t, [
        `create table stars (org int not null, project int references projects on delete cascade, v int); ${refuse};
       create function pass() returns trigger language plpgsql as $$ begin return null; end $$`,
      ]);
      t.equal(
        await errorsOf(
          "select quorate.shard_table('stars', 'org'), quorate.far_foreign_key('stars', 'stars_project_fkey')",
        ),
        "",
      );
      await same(
        t,
        [
          "insert into stars values (1, 11), (2, 11), (4, 11)",
          ...[1, 2, 4].flatMap((org) => [
            rewrite,
            `with gone as (delete from projects where id = 12) update stars set v = 1 where org = ${org}`,
            "rollback",
          ]),
          "create trigger refuse after insert on stars for each row when (new.v = 1) execute function refuse()",
          "insert into stars values (1, 0, 0), (1, 1, 1)",
          "insert into stars values (1, 3, 0), (2, 0, 0), (4, 1, 1)",
          "drop trigger refuse on stars; create trigger refuse after insert on stars execute function refuse()",
          "insert into stars values (1, 3, 0), (1, 0, 0)",
          "insert into stars select n, (40 - n) * 9 from generate_series(1, 40) n",
          "drop trigger refuse on stars; create trigger pass after insert on stars for each row execute function pass()",
          "insert into stars select n % 2, 2000 - n from generate_series(1, 999) n",
          "insert into stars select 1, (1000 - n) * 9 from generate_series(1, 1000) n",
          "drop table stars",
        ],
        8,
      );
    },
  );

  await t.test("a row that has only followed its parent isn't checked again", async (t) => {
    const both = "with gone as (delete from boards) update cards set v = 1";
    await same(t, ["create table boards (org int not null, id int primary key)"]);
    t.equal(await errorsOf("select quorate.shard_table('boards', 'org')"), "");
    await same(
      t,
      [
        "create table cards (board int not null references boards on delete cascade, v int)",
        "insert into boards values (1, 1), (2, 2); insert into cards values (1), (2)",
        ...["begin; update boards set org = 4; update boards set org = 2", both, "table cards; rollback"],
        ...["begin; update cards set v = 2 where board = 1; update boards set org = 4", both, "rollback"],
      ],
      1,
    );
  });

  await t.test("under a cascade, row security isn't forced on the owner on any shard", async (t) => {
    await same(t, [
      `create table teams (org int not null, id int primary key); create table secrets (org int not null);
       create table players (org int not null, team int references teams on delete cascade)`,
    ]);
    const tables = ["teams", "secrets", "players"].map((table) => `quorate.shard_table('${table}', 'org')`);
    t.equal(await errorsOf(`select ${tables}`), "");
    await same(t, [
      `insert into teams values (1, 1), (2, 2); insert into players values (1, 1), (2, 2);
       insert into secrets values (1), (2), (4); alter table secrets enable row level security, force row level security;
       create function tell() returns trigger language plpgsql as $$ declare n int; begin
         execute 'update secrets set org = org where org = 4'; get diagnostics n = row_count;
         raise notice '% % %', tg_when, n, (select count(*) from secrets); return old; end $$;
       create trigger early before delete on players for each row execute function tell();
       create trigger late after delete on players for each row execute function tell()`,
      "delete from teams where org = 1",
      "delete from teams where org = 2",
      "select count(*) from secrets",
    ]);
  });

  await t.test("a key that is NOT VALID finds its older children on other shards", async (t) => {
    await same(t, [
      `create table decks (org int not null, id int primary key); create table slides (org int not null, deck int);
       create function count_slides() returns trigger language plpgsql as $$ begin
         raise notice '% slides', (select count(deck) from slides); return null; end $$`,
    ]);
    t.equal(
      await errorsOf("select quorate.shard_table('decks', 'org'), quorate.shard_table('slides', 'org')"),
      "",
    );
    const rows = `truncate decks, slides; insert into decks values (1, 1), (2, 2), (4, 3);
      insert into slides values (2, 1), (1, 1), (4, 2), (1, 3), (2, 99)`;
    const add = (traits: string): string =>
      `alter table slides add constraint deck foreign key (deck) references decks ${traits} not valid`;
    const writes = [
      "delete from decks where org = 2",
      "update decks set id = 4 where id = 3",
      "do $$ begin delete from decks where id = 1; end $$",
      "select * from slides order by 1, 2",
      "alter table slides drop constraint deck",
    ];
    for (const action of ["cascade", "set null"]) {
      await same(t, [rows, add(`on delete ${action} on update ${action}`), ...writes]);
    }
    for (const traits of ["", "on delete restrict on update restrict", "initially deferred"]) {
      await same(t, [rows, add(traits), ...writes], 3);
    }
    await same(
      t,
      [rows, add("initially deferred"), "begin", ...writes.slice(0, 1), "commit", ...writes.slice(3)],
      1,
    );
    await same(t, [
      "create trigger counts after delete on decks for each row execute function count_slides()",
      rows,
      add("on delete cascade on update cascade"),
      ...writes,
      "drop table decks, slides",
    ]);
  });

  await t.test("after a change of a key", async (t) => {
    await same(t, [
      `create table sites (id int primary key, org int not null); create table staff (org int not null);
       create table jobs (id int primary key, org int not null, site int references sites, up int references jobs, n int);
       create table remarks (job int not null references jobs)`,
    ]);
    const tables = ["sites", "staff", "jobs"].map((table) => `quorate.shard_table('${table}', 'org')`);
    t.equal(await errorsOf(`select ${tables}, quorate.shard_table('remarks', 'job')`), "");
    await same(t, [
      `insert into staff values (1), (2); insert into sites values (1, 1), (2, 2), (4, 4);
       insert into jobs values (1, 1, 1, null), (2, 1, 1, 1)`,
    ]);
    const move = "update sites set org = 2 where id = 1";

    await t.test("a row that is apart from its parent can be updated again and again", async (t) => {
      const count = ["update jobs set n = 1", "update jobs set n = 2 where id = 1", "update jobs set n = 3"];
      await same(
        t,
        [
          ...["begin", move, ...count, "update jobs set org = 2", "commit"],
          ...[
            "begin",
            "update jobs set org = 1",
            ...count,
            "update sites set org = 1 where id = 1",
            "commit",
          ],
          ...["begin", ...count, "update jobs set org = 3 - id", "update jobs set org = 1", "commit"],
          ...["begin", move, ...count, "update jobs set site = 9", "rollback"],
          `begin; create function recount() returns trigger language plpgsql as $$ begin
             update jobs set n = 0 where org = new.org; return null; end $$;
           create trigger recount after insert on jobs for each row execute function recount()`,
          ...["savepoint s", "insert into jobs values (3, 1, 2)", "rollback to s"],
          ...["insert into jobs values (3, 1, 1), (4, 1, 2)", "rollback to s"],
          ...["insert into jobs values (3, 1, 1), (4, 1, 9)", "rollback"],
        ],
        2,
      );
      t.notMatch((await sharded("select name from quorate.far_foreign_keys()")).join(), /jobs_/);
    });

    await t.test("a parent that has moved and then gone excuses no new row", (t) =>
      same(
        t,
        [
          `begin; create function touch() returns trigger language plpgsql as $$ begin
             update jobs set n = 0 where org = new.org and id = new.id; return null; end $$;
           create trigger "A" after insert on jobs for each row execute function touch(); savepoint s`,
          "insert into sites values (8, 1); insert into jobs values (8, 1, 8)",
          ...["update sites set org = 2 where id = 8", "rollback to s"],
          ...["insert into jobs values (8, 1, 8)", "rollback to s"],
          ...[move, "update jobs set site = null", "delete from sites where id = 1"],
          ...["insert into jobs values (8, 1, 1)", "rollback"],
        ],
        2,
      ),
    );

    await t.test("a policy's function finds rows by their key or their own id", (t) =>
      same(t, [
        `create function is_staff(int) returns bool language sql stable security definer
           as 'select exists (select from staff where org = $1)';
         create function is_open(int) returns bool language sql stable security definer
           as 'select exists (select from sites join staff using (org) where id = $1)';
         create function jobs_at(int) returns bigint language plpgsql
           as 'begin return (select count(*) from jobs where site = $1); end';
         create function jobs_of(int) returns bigint language plpgsql
           as 'begin return (select count(*) from jobs j join sites s on s.id = site where s.org = $1); end';
         alter table sites enable row level security; grant select on sites to guest;
         create policy own on sites using (is_staff(org) and is_open(id))`,
        ...["begin", move, "select jobs_at(1), jobs_of(2) from staff where org = 2", "set local role guest"],
        ...["select * from sites where id = 1", "select * from sites order by id", "rollback"],
      ]),
    );

    await t.test("a policy with a subquery is checked for a row that a write in WITH moves", (t) =>
      same(
        t,
        [
          `alter policy own on sites using (org in (select org from staff));
           grant update on sites to guest; grant select on staff to guest`,
          ...[2, 4].flatMap((org) => [
            "begin; set local role guest",
            `with s as (update sites set org = ${org} where id = 1 returning *)
             select id, (select count(*) from staff where org = s.org) from s`,
            "rollback",
          ]),
        ],
        1,
      ),
    );

    await t.test("the policy of a row that moves doesn't see what its statement writes", async (t) => {
      const asGuest = (...writes: string[]): string[] =>
        writes.flatMap((write) => ["begin; set local role guest", write, "rollback"]);
      const moved = "update sites set org = m.org from m where id = 1";
      const withEach = (write: string): string[] =>
        asGuest(
          `with m as (${write} returning org) ${moved}`,
          `with m as (${write} returning org), s as (${moved} returning id) table s`,
        );
      await same(
        t,
        [
          `alter policy own on sites using (true) with check (org in (select org from staff));
           grant insert, delete on staff to guest`,
          ...withEach("insert into staff values (4)"),
          ...withEach("delete from staff where org = 2"),
          "create view open_sites with (security_invoker) as select * from sites; grant all on open_sites to guest",
          ...asGuest(
            "with m as (insert into staff values (4) returning org) update open_sites set org = m.org from m where id = 1",
          ),
          "begin; set local role guest; insert into staff values (4)",
          `with m as (delete from staff where org = 4 returning org) ${moved}`,
          "rollback",
          `drop policy own on sites; create policy seen on sites for select using (true);
           create policy own on sites for update using (true)
             with check (not exists (select from sites s where s.org = sites.org))`,
          ...["1, 2", "2, 4", "4, 1"].flatMap((pair) => {
            const [from, to] = pair.split(", ");
            const shift = `update sites set org = case org when ${from} then ${to} else 9 end where org in (${pair})`;
            return [shift, shift.replace("sites", "open_sites")].flatMap((write) =>
              asGuest(write, `with s as (${write} returning org) select from s join staff using (org)`),
            );
          }),
          `drop view open_sites; alter table sites disable row level security; drop policy own on sites;
           alter table jobs enable row level security; grant all on sites, jobs to guest;
           create policy own on jobs using (true) with check (exists (select from sites s where s.id = site))`,
          ...asGuest(
            "with m as (insert into sites values (9, 2) returning id) update jobs set org = 2, site = m.id from m",
            `with m as (${move}) update jobs set org = 2 where site = 1`,
          ),
          "alter table jobs disable row level security; drop policy own on jobs",
        ],
        16,
      );
    });

    await t.test("only a policy that relies on a foreign key keeps it from becoming far", async (t) => {
      await same(t, [
        "create policy own on remarks using (exists (select from jobs where id = job))",
        "create policy own on jobs using (exists (select from sites s where s.id = site))",
      ]);
      t.match(await errorsOf(move), /23503.*policy "own" on public.jobs needs/);
      await same(t, [
        "drop policy own on jobs",
        ...["begin", move, "alter policy own on remarks using (job in (select id from jobs))", "rollback"],
        move,
        "select j.id, s.org from jobs j join sites s on s.id = site order by 1",
      ]);
    });
  });

  await t.test("a procedure commits after it has removed parents of a key that is NOT VALID", async (t) => {
    await same(t, [
      `create table books (org int not null, id int primary key); create table pages (org int not null, book int);
       create procedure prune(tenant int) language plpgsql as $$ declare gone int; begin
         for gone in delete from books where org = tenant and id = 7 returning id loop end loop; commit;
         delete from books where org = tenant and id = 1; commit;
         begin update books set id = 20 where org = tenant and id = 2; exception when division_by_zero then end; commit;
         insert into pages values (tenant, 3); delete from pages where org = tenant and book = 20;
         delete from books where org = tenant and id = 20; commit;
         delete from books where org = tenant and id = 6;
       end $$;
       create procedure remove(tenant int, book int) language plpgsql as $$ begin
         insert into pages values (tenant, book); delete from books where org = tenant and id = book; end $$`,
    ]);
    t.equal(
      await errorsOf(`select quorate.shard_table('books', 'org'), quorate.shard_table('pages', 'org'),
        quorate.shard_function('prune(int)', 'tenant'), quorate.shard_function('remove(int, int)', 'tenant')`),
      "",
    );
    await same(t, ["alter table pages enable row level security, force row level security"]);
    await same(t, ["create policy hides on pages using (book is distinct from 5) with check (true)"]);
    const prepare = (children: string, traits: string): string =>
      `alter table pages drop constraint if exists book; truncate books, pages;
       insert into books select 1, n from generate_series(1, 7) n; insert into pages values (2, 3), (4, 3), (2, 5) ${children};
       alter table pages add constraint book foreign key (book) references books ${traits} not valid`;
    const rows = ["select * from books order by 2", "select * from pages order by 1, 2"];
    for (const traits of ["", "on delete restrict", "initially deferred"]) {
      await same(t, [prepare("", traits), "call prune(1)", ...rows]);
    }
    for (const level of ["repeatable read", "read committed"]) {
      await same(t, [
        `set default_transaction_isolation = '${level}'`,
        prepare(", (1, 1), (1, 1), (1, 2)", "on delete cascade on update cascade"),
        ...(level === "read committed" ? ["call prune(1)"] : []),
        ...rows,
        // Children on other shards are still found, also those that a policy hides.
        "call remove(1, 3)",
        "call remove(1, 5)",
        "alter table pages no force row level security",
        ...rows,
        "alter table pages force row level security",
      ]);
    }
    // These children are on their way to another shard while the cascade fires.
    await same(t, [
      prepare(", (1, 4), (1, 4)", "on delete cascade"),
      `do $$ begin
         with m as (update pages set org = 2 where org = 1 and book = 4) delete from books where org = 1 and id = 4;
       exception when division_by_zero then end $$`,
      ...rows,
    ]);
    // An undeclared procedure starts on the shard of its key, too.
    t.equal(
      await errorsOf(
        "select quorate.unshard_function('prune(int)'), quorate.unshard_function('remove(int, int)')",
      ),
      "",
    );
    await same(t, [
      prepare(", (1, 1), (1, 2)", "on delete cascade on update cascade"),
      "call prune(1)",
      "call remove(1, 3)",
      ...rows,
      "drop table books, pages; drop procedure prune, remove",
    ]);
  });

  await t.test("more rows than one batch holds", (t) =>
    same(t, [
      "insert into seats select 1, n from generate_series(100, 12000) n",
      "delete from projects where id between 200 and 11000",
      "select count(*), sum(project) from seats",
    ]),
  );

  await t.test("two first crossing rows at once", async (t) => {
    await same(t, ["create table shares (org int not null, project int references projects)"]);
    const rivals = [await client(), await client()];
    t.teardown(() => Promise.all(rivals.map((each) => each.end())));
    const insert = (each: (typeof rivals)[number]) => each.query("insert into shares values (2, 1)");
    for (const [at, outcome] of (await Promise.allSettled(rivals.map(insert))).entries()) {
      if (outcome.status === "rejected") {
        t.match(outcome.reason, { code: "40001" });
        await Promise.all(rivals.slice(at, at + 1).map(insert));
      }
    }
    t.equal((await rivals[0]?.query("select from shares join projects on id = project"))?.rowCount, 2);
  });
});
