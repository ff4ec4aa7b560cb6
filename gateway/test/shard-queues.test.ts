// needs: postgres
/** Row locks over all shards, as job queues take them. Each story runs on three shards and on one plain server. */
import { poll } from "@quorate/common";
import pg from "pg";
import { type Test, test } from "tap";
import { Session } from "../src/session/session.ts";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { wire } from "./lib/raw-client.ts";
import { bound, startTwins } from "./lib/twins.ts";

const schema = `
  create type stage as enum ('ready', 'running', 'done');
  create table kinds (id int primary key, name text);
  create table lanes (id int primary key, is_free bool not null default true, taken_by text);
  create table teams (id int primary key, is_paused bool not null);
  create table jobs (id int primary key, team int not null, kind int, lane int, mutex text, state stage not null default 'ready',
    priority int, due timestamptz not null default '2020-01-01', tries int not null default 0, worker text);
  create table finished (id int, team int not null);
  create table events (id int, team int not null) partition by range (id);
  create table early partition of events for values from (0) to (10);
  create table late partition of events default;
  create table secrets (id int, team int not null);
  create sequence calls;
  create view ready as select * from jobs where state = 'ready';
  create view sorted as select * from jobs order by id;
  create view upcoming as select id from jobs order by id limit 3 for update skip locked;
  create function wanted_kind() returns int stable language plpgsql as 'begin return 2; end';
  create function job_count() returns bigint stable language plpgsql as 'begin return (select count(*) from jobs); end'`;

const placing = `select quorate.reference_table('kinds'), quorate.shard_table('teams', 'id'),
  ${["jobs", "finished", "events", "secrets"].map((table) => `quorate.shard_table('${table}', 'team')`)}`;

const rows = `
  insert into kinds values (0, 'mail'), (1, 'report'), (2, 'import');
  insert into lanes values (1, true), (2, false), (3, true);
  insert into teams select n, n % 4 = 0 from generate_series(0, 11) n;
  insert into secrets select n, n from generate_series(1, 20) n;
  alter table secrets enable row level security, force row level security;
  create policy own on secrets using (team % 5 = 2);
  insert into events select n, n from generate_series(1, 20) n;
  insert into jobs (id, team, kind, lane, mutex, priority)
    select n, n % 12, n % 3, nullif(n % 4, 0), 'm' || n % 7, nullif(n * 7 % 5, 0) from generate_series(1, 120) n`;

const next = (count: number | string, clause = "for update skip locked"): string =>
  `select id from jobs where state = 'ready' order by id limit ${count} ${clause}`;

/** The order of their rows is defined. */
const queries = [
  ...["update", "no key update", "share", "key share"].map((mode) => next(4, `for ${mode} skip locked`)),
  next(0),
  next("null"),
  next("0 offset 3"),
  next("3 offset 4"),
  next(500),
  next("(select 3 + count(*) from jobs where state = 'running')"),
  'select * from jobs order by priority desc nulls last, mutex collate "C", id desc limit 7 for update skip locked',
  "select id, state from jobs order by state desc, due, -id limit 6 for update nowait",
  "select id from jobs order by lane nulls first, priority desc, id limit 40 for update skip locked",
  `select id from jobs order by case when id % 3 = 0 then upper(mutex) else mutex end collate "und-x-icu", id limit 30 for update skip locked`,
  "select id from upcoming order by id",
  "select from jobs where false limit 1 for update",
  "select id from jobs where id > 100 order by id limit 9 for update",
  "select j, (select name from kinds where id = kind), (select count(*) from jobs where lane = j.lane) from jobs j order by id limit 2 for update skip locked",
  "select id from secrets order by id limit 3 for update",
  "select id from events order by id desc limit 13 for update skip locked",
  "select id from ready where kind = wanted_kind() order by id limit 3 for update skip locked",
  "select id from (select id from jobs order by id desc limit 3) s order by id for update",
  "select j.id from jobs j join teams t on t.id = j.team where not is_paused order by j.id limit 4 for update of j skip locked",
  "select j.id from jobs j join teams t on t.id = j.team where j.id > 20 order by j.id limit 4 for update",
  "select j.id, name from jobs j join kinds k on k.id = kind order by j.id desc limit 4 for share",
  "select j.id, is_free from jobs j left join lanes l on l.id = lane where is_free is not false order by j.id limit 4 for update of j skip locked",
  "select a.id, b.id from jobs a join jobs b on b.id = a.id + 1 order by a.id limit 4 for update of a skip locked",
  "select exists (select from jobs where id > 110 order by id for update)",
  `select id from (${next(3)}) s order by id desc`,
  `with one as (${next(1)}) select * from one limit 1`,
  "with unused as (select from jobs for update) select count(*) from teams",
  "select count(*) from (select from jobs where id > 50 order by id fetch first 3 rows only for update) s",
  `with low as (${next(2)}), high as (select id from jobs order by id desc limit 2 for update) table low union all table high order by 1`,
  `with taken as (update jobs set state = 'running' where id in (${next(5)}) returning id) select * from taken order by id`,
  "with paused as (update teams set is_paused = true where id < 6 returning id) select j.id from jobs j join paused p on p.id = team order by j.id limit 3 for update of j skip locked",
];

/** The first ones have the forms that well-known libraries use. */
const writes: Record<string, string> = {
  "pg-boss": `with batch as (select id from jobs where kind = 1 and state < 'running' and due < now()
      order by priority desc, due, id limit 5 for update skip locked)
    update jobs j set state = 'running', tries = case when worker is null then tries else tries + 1 end
    from batch where kind = 1 and j.id = batch.id returning j.*`,
  "graphile-worker": `with picked as (select lane, id from jobs where state = 'ready' and kind = any ('{0,1}'::int[])
        and (lane is null or lane in (select id from lanes where is_free for update skip locked))
      order by priority, id limit 4 for update skip locked),
    claimed as (update lanes set taken_by = 'me' from picked where lanes.id = picked.lane)
    update jobs set tries = tries + 1, worker = 'me' from picked where jobs.id = picked.id returning *`,
  Oban: `with subset as (select * from jobs where state = 'ready' order by priority, due, id limit 6 for update skip locked)
    update jobs j set state = 'running', tries = j.tries + 1 from subset s where j.id = s.id and j.tries < 20 returning j.id`,
  River: `with locked as (select * from jobs where state = 'ready' and due <= coalesce(null::timestamptz, now())
      order by priority, due, id limit 10::integer for update skip locked)
    update jobs set state = 'running', worker = concat(jobs.worker, 'me') from locked where jobs.id = locked.id returning jobs.*`,
  "Solid Queue": `select jobs.id, jobs.kind from jobs where jobs.kind = 0 order by priority asc, id asc limit 3 for update skip locked`,
  procrastinate: `with candidate as (select j.* from jobs j where state = 'ready'
        and not exists (select from jobs other where other.mutex = j.mutex and other.state <> 'done' and other.id > j.id limit 1)
      order by priority desc, id limit 1 for update of j skip locked)
    update jobs set state = 'running' from candidate where jobs.id = candidate.id returning jobs.*`,
  "one job": `update jobs set state = 'running' where id = (${next(1)}) returning id`,
  "an array": `delete from jobs where id = any (array(${next(3)})) returning id`,
  "a batch": `with old as (${next(5)}) delete from jobs using old where jobs.id = old.id`,
  "all that are due": `with due as (select id from jobs where due <= now() and kind = 2 order by due for update skip locked)
    update jobs set state = 'done' from due where jobs.id = due.id returning jobs.id`,
  "with the key": `delete from jobs where (team, id) in (select team, id from jobs order by id limit 4 for update skip locked) returning id`,
  "into an archive": `with gone as (delete from jobs where id in (${next(4)}) returning id, team) insert into finished table gone returning id`,
  "a copy":
    "insert into finished select id, team from jobs order by id limit 4 for update skip locked returning id",
  "a single table from jobs": `update lanes set taken_by = 'me' where id in (${next(2)}) returning id`,
  "jobs of a locked lane":
    "update jobs set tries = 9 where lane = (select id from lanes order by id desc limit 1 for update) and id > 90 returning id",
  "a value for all": `with j as (select id, now() > due as is_due, clock_timestamp() as at from jobs order by id limit 6 for update skip locked)
    update jobs set worker = is_due from j where jobs.id = j.id returning jobs.id`,
};

const refusals: readonly (readonly [string, RegExp])[] = [
  ["select from (select from jobs for update) s limit 1", /LIMIT or EXISTS outside/],
  ["with j as (select from jobs for update skip locked) select from j limit 1", /LIMIT or EXISTS outside/],
  ["select from sorted limit 1 for update", /LIMIT or EXISTS outside/],
  ["select from (select id from jobs for update) s where id > 5", /a condition outside/],
  [`select coalesce((${next(1)}), (${next(2)}))`, /CASE or COALESCE/],
  [
    "select from teams t, lateral (select from jobs where team = t.id limit 1 for update) j",
    /depends on the outer/,
  ],
  ["select from jobs a join jobs b on a.id = b.id + 1 limit 1 for update", /not joined on their keys/],
  ["select from jobs, lanes limit 1 for update", /together with lanes/],
  ["select from jobs, lanes limit 1 for share", /together with those of "lanes"/],
  ["select from jobs where pg_try_advisory_xact_lock(id) limit 1 for update", /by pg_try_advisory_xact_lock/],
  ["select from jobs where id < job_count() limit 1 for update", /only one shard's rows/],
];

type Connect = () => Promise<pg.Client>;

const answerOf = (client: pg.Client, text: string): Promise<unknown[]> =>
  client.query({ text, rowMode: "array" }).then(
    (result) => (result.fields.length > 0 ? result.rows : [result.rowCount]),
    (error: pg.DatabaseError) => [`error ${error.code}: ${error.message}`],
  );

/** The rows of each table that somebody else could lock now. */
async function freeRows(client: pg.Client): Promise<string[]> {
  const found: string[] = [];
  for (const from of [
    "jobs for update",
    "jobs for share",
    "teams for update",
    "lanes for update",
    "events for update",
  ]) {
    found.push((await answerOf(client, `select id from ${from} skip locked`)).sort().join());
  }
  return found;
}

test("queues over shards", async (t) => {
  const { same, errorsOf, client, servers, onEach } = await startTwins(t);
  await same(t, [schema]);
  t.equal(await errorsOf(placing), "");
  await same(t, [rows]);
  const plain: Connect = async () => {
    const own = new pg.Client({ host: servers[0]?.socketDirectory, user: "app", database: "plain" });
    await own.connect();
    return own;
  };
  const connectThree = (connect: Connect) => Promise.all([connect(), connect(), connect()]);
  const sides = await Promise.all([connectThree(client), connectThree(plain)]);
  const [app] = sides[0];
  type Story = (a: pg.Client, b: pg.Client, c: pg.Client) => Promise<unknown>;
  /** Each side's story ends with a rollback. Returns what happened on the shards. */
  const alike = async (t: Test, title: string, story: Story): Promise<unknown> => {
    const told: unknown[] = [];
    for (const side of sides) {
      told.push(await story(...side));
      await Promise.all(side.map((each) => each.query("rollback")));
    }
    t.same(told[0], told[1], title);
    return told[0];
  };
  const untilOneWaits = () =>
    poll(async () => (await onEach("select count(*)::int from pg_locks where not granted")).includes(1), {
      what: "a waiting worker",
      timeoutMs: 60_000,
    });

  await t.test("the rows and the locks of one server, while another worker holds some jobs", async (t) => {
    const all = [...queries.map((sql) => [sql, sql] as const), ...Object.entries(writes)];
    for (const [title, sql] of all) {
      const told = await alike(t, title, async (a, b, c) => {
        await b.query(
          "begin; select from jobs where id in (1, 3) for update; select from jobs where id = 5 for share",
        );
        await a.query("begin; set local lock_timeout = '10s'");
        const found = await answerOf(a, sql);
        const contents = await answerOf(a, "select md5(string_agg(j::text, '' order by id)) from jobs j");
        return [title in writes ? found.sort() : found, contents, await freeRows(c)];
      });
      t.notMatch(JSON.stringify(told), /error \w{5}:/, "without an error");
    }
  });

  await t.test("errors, parameters, portals and statements outside of a block", async (t) => {
    const take = `with j as (${next("$1")}) update jobs set tries = tries + 1 from j where jobs.id = j.id`;
    await same(
      t,
      [
        "select count(*) from (select from jobs where id > 20 order by kind fetch first 2 rows with ties for update) s",
        "select count(*) from (select from jobs order by lane desc offset 29 fetch first 2 rows with ties for update) s",
        "select id from upcoming order by id",
        "select id, nextval('calls') from jobs order by id limit 3 for update skip locked",
        `begin read only; ${next(1)}`,
        "rollback",
        bound(next("$1 offset $2"), "3", "2"),
        ...["1", "7", "2"].map((count) => bound(take, count)),
        `prepare take (int) as ${take}`,
        ...Array.from({ length: 7 }, (_, count) => `execute take(${count})`),
        "select id, tries from jobs where tries > 0 order by id",
        [
          wire.parse("", next(5)),
          wire.bind("p", "", []),
          wire.execute("p", 2),
          wire.execute("p"),
          wire.sync(),
        ],
        `begin; declare c cursor for ${next(4)}; fetch 3 from c; close c; truncate jobs; rollback`,
        "update jobs set tries = 0",
      ],
      1,
    );
    t.match(await errorsOf(next(-1)), /C2201W/);
    t.match(await errorsOf(next("1 offset -1")), /C2201X/);
    t.match(
      String(await answerOf(app, `explain analyze ${next(2)}`)),
      /Staged as piece1, from each shard: rows=2 .*LockRows/s,
    );
    t.match(String(await answerOf(app, `explain ${writes["River"]}`)), /LockRows/);
  });

  await t.test("taking a job needs few requests", async (t) => {
    const requestsFor = async (sql: string): Promise<number> => {
      await same(t, [bound(sql)]); // the first run asks for the statement's description, too
      const inputs = t.capture(Session.prototype, "data", Session.prototype.data);
      await same(t, [bound(sql)]);
      inputs.restore();
      return inputs().filter(({ receiver }) => (receiver as Session).link instanceof ShardSession).length;
    };
    // Four open the transaction and its snapshot, five lock the row, three run the rest, and five commit.
    t.equal(await requestsFor(`update jobs set tries = 0 where id = (${next(1)})`), 17);
    // Four open it, three run the statement, and five commit on three shards.
    t.equal(await requestsFor("update jobs set tries = 0"), 12);
  });

  await t.test("a shard that has yet to get its locked rows can serve another one's trigger", async (t) => {
    const take = `delete from jobs where id in (${next(12)})`;
    await same(t, [
      `begin; create function archive() returns trigger language plpgsql as $$ begin
        insert into finished select old.id, min(id) + old.team from teams; return old; end $$`,
      "create trigger archive before delete on jobs for each row execute function archive()",
      bound(take),
      take,
      "select * from finished order by id",
      "rollback",
    ]);
  });

  await t.test("a failure before a shard has got its locked rows leaves nothing behind", async (t) => {
    for (const id of [1, 2, 3, 4]) {
      const failing = `update jobs set tries = 1 / (id - ${id}) where id in (${next(4)})`;
      await same(t, ["begin; savepoint s", bound(failing), "rollback to s", bound(next(2)), "commit"], 1);
    }
  });

  await t.test("a cursor skips the rows that its own transaction has changed", async (t) => {
    const some = "select id, tries from jobs where id <= 30";
    const changes = [
      "update jobs set tries = 7 where id in (1, 4, 5, 6)",
      "delete from jobs where id in (8, 9, 10)",
      "savepoint s; delete from jobs where id between 11 and 14; rollback to s",
      "select from jobs where id < 20 order by id for share",
    ];
    for (const query of [
      `${some} order by id for update`,
      `${some} order by id desc for key share`,
      `${some} order by id offset 2 for no key update`,
      `select id, wanted_kind() from jobs where id <= 30 order by id for update`,
      `select id + 1 from (${some} order by id for update) s`,
      `with j as (${some} order by id for update) select * from j`,
      "select id from ready where id <= 30 order by id for update",
      "select id from events order by id for update",
      "select j.id from jobs j join teams t on t.id = j.team where j.id <= 30 order by j.id for update",
      "select j.id from jobs j join lanes l on l.id = j.lane where j.id <= 30 order by j.id for update of j",
      "select id from jobs order by id limit 3 for update",
    ]) {
      await same(t, [
        `begin; declare c cursor for ${query}`,
        "fetch 1 from c",
        ...changes,
        "fetch 2 from c",
        "update teams set is_paused = true where id in (3, 7); delete from events where id in (7, 15, 16)",
        "update jobs set team = team + 1 where id in (20, 21, 22)",
        "fetch all from c",
        "rollback",
      ]);
    }
    await same(t, [
      `begin; declare c cursor for select count(*) from (${some} for update) s`,
      ...changes,
      "fetch c; rollback",
      // More rows than one answer of a shard covers
      "begin; insert into finished select n, n % 12 from generate_series(1, 4000) n",
      "declare c cursor for select id from finished order by id for update",
      "delete from finished where id % 100 <> 0",
      "fetch all from c; rollback",
      "begin",
      [
        wire.parse("", `${some} order by id for update`),
        wire.bind("p", ""),
        wire.execute("p", 2),
        wire.sync(),
      ],
      ...changes,
      [wire.execute("p", 0), wire.sync()],
      "rollback",
      `begin; declare held cursor with hold for select id from (${some} order by id for update) s`,
      "update jobs set tries = tries where id between 3 and 12",
      "commit",
      "fetch all from held; close held",
    ]);
    const reading = (name: string, declared: string, body: string): string =>
      `create function ${name}() returns text language plpgsql as $$ declare r record; s text = ''; ${declared}
        begin ${body}; return s; end $$`;
    const rest = "loop fetch c into r; exit when not found; s = s || ' ' || r.id; end loop";
    const removal = "delete from jobs where id % 3 = 2";
    const functions = {
      opens: [`c cursor for ${some} order by id for update;`, `open c; ${removal}; ${rest}; close c`],
      one_key: [
        "c cursor for select id from jobs where team in (1, 2) order by id for update;",
        `open c; ${removal}; ${rest}`,
      ],
      moves: [
        `c cursor for with j as (${some} order by id for update) select * from j;`,
        `open c; move 3 in c; ${removal}; move 2 in c; ${rest}`,
      ],
      loops: [
        "most int = 100;",
        `for r in select id from jobs where id < most order by id for update loop
          s = s || ' ' || r.id; if r.id in (1, 20) then delete from jobs where id % 7 = r.id % 7; end if; end loop`,
      ],
      catches: [
        `c cursor for ${some} order by id for update;`,
        `open c; begin fetch c into r; ${removal}; perform 1 / 0; exception when division_by_zero then end; ${rest}`,
      ],
    };
    for (const [name, [declared = "", body = ""]] of Object.entries(functions)) {
      await same(t, [reading(name, declared, body), `begin; select ${name}()`, "close all; rollback"]);
    }
    await same(t, [
      reading("leaves", `c cursor for ${some} order by id for update;`, "open c; fetch c into r; s = r.id"),
      "select leaves()",
      "begin; select leaves(); commit",
      `create function locks_first() returns int language sql as '${some} for update; select 1'`,
      "select locks_first()",
    ]);
    await same(t, ["begin; select loops(); select count(*) from pg_cursors where name <> ''; rollback"]);

    await same(t, [
      `begin; declare c cursor for ${next(9)}; delete from jobs where id = 5`,
      "fetch 4 from c; fetch c; fetch all from c; rollback",
    ]);
    await errorsOf(
      `begin; declare c cursor with hold for select * from (${next(9)}) s; delete from jobs where id = 5`,
    );
    t.equal(await errorsOf("fetch 4 from c"), "");
    t.match(
      await errorsOf("fetch c"),
      /0A000/,
      "WITH HOLD has locked its rows, so none can replace that one",
    );
    await errorsOf("rollback");
  });

  await t.test("a worker that waits checks the row again", async (t) => {
    const changes = [
      "update jobs set state = 'done' where id <= 40",
      "update jobs set priority = 99, tries = 5 where id in (1, 2)",
      "delete from jobs where id = 2",
    ];
    const select =
      "select id, priority from jobs where state = 'ready' order by id > 9, priority = 99 is true, id limit 3 for update";
    const update = `update jobs set tries = tries + 1 where id in (${next(3, "for update")}) returning id, tries`;
    for (const sql of [select, update]) {
      for (const [change, end] of [...changes.map((each) => [each, "commit"]), [changes[0], "rollback"]]) {
        await alike(t, `${change}; ${end}`, async (a, b, c) => {
          await b.query(`begin; ${change}`);
          await a.query("begin");
          const waiting = answerOf(a, sql);
          await untilOneWaits();
          const meanwhile = await freeRows(c);
          await b.query(end as string);
          const told = [
            meanwhile,
            sql === select ? await waiting : (await waiting).sort(),
            await freeRows(c),
          ];
          await a.query("rollback");
          await b.query(`update jobs set state = 'ready', tries = 0, priority = nullif(id * 7 % 5, 0) where id <= 40;
            insert into jobs (id, team) values (2, 2) on conflict do nothing`);
          return told;
        });
      }
    }
  });

  await t.test("a failure or a rollback frees the rows", async (t) => {
    for (const [sql, code] of [
      [next(9, "for update nowait"), "55P03"],
      [`set local lock_timeout = '50ms'; ${next(9, "for update")}`, "55P03"],
      [`set local statement_timeout = '1s'; ${next(9, "for update")}`, "57014"],
      ["select 1 / (id - 4) from jobs order by id limit 5 for update", "22012"],
      [next(9), ""],
    ] as const) {
      const told = await alike(t, sql, async (a, b, c) => {
        await b.query("begin; select from jobs where id = 6 for update");
        await a.query("begin; savepoint s");
        const failure = await a.query(sql).then(
          () => "",
          (error: pg.DatabaseError) => error.code,
        );
        await a.query("rollback to s");
        return [failure, await freeRows(c), await answerOf(a, next(2)), await freeRows(c)];
      });
      t.equal((told as unknown[])[0], code);
    }
    const told = await alike(t, "in REPEATABLE READ a changed row fails", async (a, b) => {
      await a.query("begin isolation level repeatable read; select count(*) from jobs");
      await b.query("update jobs set tries = 0 where id = 2");
      return answerOf(a, next(3));
    });
    t.match(String(told), /40001/);
  });

  await t.test("one of two workers that wait for each other gives way", async (t) => {
    const [a, b] = sides[0];
    const inOrder = (direction: string) => `select from jobs order by id ${direction} limit 120 for update`;
    await a.query("begin; select from jobs where id <= 60 for update");
    await b.query("begin; select from jobs where id > 60 for update");
    const ends = await Promise.all(
      [a, b].map(async (worker) => {
        const found = await answerOf(worker, inOrder(worker === a ? "asc" : "desc"));
        await worker.query("rollback");
        return String(found).slice(0, 11);
      }),
    );
    t.same(ends.sort(), ["120", "error 40P01"]);
  });

  await t.test("what can't be done right says why", async (t) => {
    for (const [sql, reason] of refusals) {
      t.match(String(await answerOf(app, sql)), new RegExp(`^error (0A000|QR012): .*${reason.source}`), sql);
    }
  });

  await t.test("locking needs the UPDATE privilege", async (t) => {
    await same(t, ["revoke update on secrets from app"]);
    t.match(await errorsOf("select id from secrets order by id limit 1 for update skip locked"), /C42501/);
  });

  await t.test("a random LIMIT leaves no shard out", async (t) => {
    const seen = new Set<string>();
    for (let tries = 0; tries < 40; tries++) {
      seen.add(String(await answerOf(app, next("(random() < 0.5)::int * 6"))));
    }
    t.same([...seen].sort(), ["", "1,2,3,4,5,6"]);
  });

  await t.test("equal jobs come from all shards", async (t) => {
    const seen = new Set<string>();
    for (let tries = 0; tries < 200 && seen.size < 3; tries++) {
      seen.add(String(await answerOf(app, "select id from jobs limit 1 for update skip locked")));
    }
    t.equal(seen.size, 3);
  });

  await t.test("more rows than one batch of candidates", async (t) => {
    await same(t, [
      "insert into finished select n, n % 50 from generate_series(1, 5000) n",
      "select count(*), max(id) from (select id from finished order by id limit 4000 for update skip locked) s",
      "begin; update jobs set worker = repeat(id::text, 400000) where id <= 20",
      "select id, md5(worker) from (select id, worker from jobs order by id limit 15 for update skip locked) s order by id",
      "rollback",
    ]);
  });

  await t.test("each job goes to one of several workers", async (t) => {
    const workers = await Promise.all(Array.from({ length: 6 }, () => client()));
    const taken = await Promise.all(
      workers.map(async (worker, number) => {
        const own: number[] = [];
        const choice = next("$1", number % 3 === 0 ? "for update" : "for update skip locked");
        const text = `with j as (${choice}) update jobs set state = 'done', tries = tries + 1 from j where jobs.id = j.id returning j.id`;
        for (let turn = 0; ; turn++) {
          const givesUp = turn % 4 === 1;
          await (givesUp && worker.query("begin"));
          const found = await worker.query<{ id: number }>({
            name: "take",
            text,
            values: [1 + (number % 4)],
          });
          if (givesUp) {
            await worker.query("rollback");
          } else if (found.rowCount === 0) {
            return own;
          } else {
            own.push(...found.rows.map(({ id }) => id));
          }
        }
      }),
    );
    await Promise.all(workers.map((worker) => worker.end()));
    t.same(
      taken.flat().sort((one, other) => one - other),
      Array.from({ length: 120 }, (_, at) => at + 1),
    );
    t.same(await answerOf(app, "select distinct state, tries from jobs"), [["done", 1]]);
  });

  await Promise.all(sides.flat().map((each) => each.end()));
});
