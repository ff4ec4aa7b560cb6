// needs: postgres
/** Keys and parents that may be null. Compared with one server. */
import { test } from "tap";
import { wire } from "./lib/raw-client.ts";
import { bound, type Step, startTwins } from "./lib/twins.ts";

const copy = (sql: string, data: string): Step => [wire.query(sql), wire.copyData(data), wire.copyDone()];
const all = (...tables: string[]): string[] =>
  tables.map((table) => `select x::text collate "C" from ${table} x order by 1`);
const keys = [1, 2, 3, 4, 5, 6];

test("null keys", async (t) => {
  const { same, errorsOf, client, onEach, servers } = await startTwins(t);
  const app = await client();
  t.teardown(() => app.end());
  const place = async (...calls: string[]): Promise<void> =>
    void t.equal(await errorsOf(`select ${calls.map((call) => `quorate.${call}`)}`), "");
  const holders = (rows: string) => onEach(`select exists (select from ${rows})`);
  const first = [true, false, false];

  await same(t, [
    `create table orgs (id int primary key);
    create table polls (id int primary key, org int references orgs on delete set null, name text, n int default 0,
      unique nulls not distinct (org, name));
    create table votes (id int primary key, poll int not null references polls on delete cascade);
    create table tags (id int primary key, org bigint references orgs on delete set null, poll int references polls on delete cascade);
    create table words (org text default nullif(current_setting('app.org', true), ''), id int) partition by range (id);
    create table low_words partition of words for values from (0) to (100);
    insert into words values (null, 1), ('a', 2), ('b', 3), ('c', 4), ('d', 5), (null, 6)`,
  ]);
  await place(
    "reference_table('orgs')",
    "shard_table_nullable('polls', 'org')",
    "shard_table('votes', 'poll')",
    "shard_table('tags', 'org')",
    "shard_table_nullable('words', 'org')",
  );
  t.match(await errorsOf("insert into tags values (1)"), /23502/, "otherwise the key becomes NOT NULL");
  const state = [
    ...all("polls", "votes", "tags", "words"),
    "select id from polls where org is null order by 1",
    "select id from words where org is null order by 1",
    "select p.org, count(v.id) from polls p left join votes v on v.poll = p.id group by 1 order by 1",
  ];

  await t.test("new rows", async (t) => {
    await same(t, [
      "alter table tags alter org drop not null",
      "create table high_words partition of words default",
      "insert into orgs select generate_series(1, 6)",
      `insert into polls values ${keys.map((n) => `(${n}, ${n}, 'a')`)}, (7, null, 'a') returning id`,
      "insert into polls (id, name) values (8, 'b')",
      bound("insert into polls values ($1, $2, 'c')", "9", null),
      "insert into polls select id + 10, nullif(org, 4), 'd' || id from polls",
      copy("copy polls (id, org, name) from stdin", "20\t\\N\te\n21\t4\te\n"),
      copy("copy polls (id, name) from stdin (format csv)", "22,f\n"),
      copy("copy words (id) from stdin", "7\n107\n"),
      "insert into words (id) values (8), (108)",
      "insert into votes select id, id from polls",
      "insert into tags select id, org, id from polls where id in (1, 4, 7, 8)",
      "insert into polls select p.id + 30, g.org, 'g' || p.id from polls p left join tags g on g.org = p.org where p.id < 7",
      "merge into polls p using (values (40, null), (41, 2)) s (id, org) on p.org = s.org and p.id = s.id when not matched then insert values (s.id, s.org, 'm')",
      ...state,
    ]);
    t.same(await holders("polls where org is null"), first);
    const direct = await servers[1]?.connect("", "app");
    await t.rejects(async () => direct?.query("insert into words values (null, 9)"), { code: "23514" });
  });

  await t.test("queries", async (t) => {
    const conditions = [
      "org = null",
      "org is not null",
      "not org is null",
      "org is distinct from 4",
      "org not in (1, 4)",
      "org not in (select org from tags)",
      "org in (select org from tags)",
      "org in (4, null)",
      "coalesce(org, 4) = 4",
      "not exists (select from tags g where g.org = polls.org)",
      "exists (select from tags g where g.org is null)",
      "exists (select from tags g where g.org is not distinct from polls.org)",
      ...keys.map((n) => `org = ${n} or org is null`),
    ];
    await same(t, [
      ...conditions.map((each) => `select id from polls where ${each} order by 1`),
      ...[null, "4", null].flatMap((org) =>
        ["=", "is not distinct from"].map((is) =>
          bound(`select id from polls where org ${is} $1 order by 1`, org),
        ),
      ),
      ...["left", "right", "full"].flatMap((side) => [
        ...[
          "g.org is null",
          "p.org is null",
          "org is null",
          "g.org is null and p.org = 4",
          "p.org is null and g.org is null",
        ].map(
          (each) =>
            `select p.id, g.id from polls p ${side} join tags g using (org) where ${each} order by 1, 2`,
        ),
        `select g.org, count(*) from polls p ${side} join tags g on g.org = p.org group by 1 order by 1`,
      ]),
      ...keys.map(
        (n) =>
          `select count(*) from orgs o left join tags g on g.org = o.id where g.org is null and o.id = ${n}`,
      ),
      "select * from (select org, count(*) from polls group by rollup (org)) x where org is null order by 2",
      "select distinct org, count(*) over (partition by org) from polls order by 1",
      "select count(distinct org), count(org), min(org) from polls",
      "select org from polls intersect select org from tags order by 1",
    ]);
    const { rows } = await app.query(
      "explain (shards) select from polls p join votes v on v.poll = p.id where org is null",
    );
    t.match(Object.values(rows[0]).join(), /^Runs on s1$/);
  });

  await t.test("unique values", (t) => {
    const upsert = "on conflict (org, name) do update set n = polls.n + 1 returning id, n";
    return same(
      t,
      [
        "insert into polls values (50, null, 'a')",
        "insert into polls values (4, null, 'z')",
        "update polls set org = null where id = 4",
        "insert into polls values (7, null, 'z') on conflict (id) do update set n = 5 returning *",
        ...keys.flatMap((n) => [
          `begin; select from polls where org = ${n}`,
          bound(`insert into polls values (50, $1, 'a') ${upsert}`, null),
          `insert into polls select 50, null, name from polls where org = ${n} and name = 'a' ${upsert}`,
          `insert into polls select 50, g.org, name from polls p left join tags g on g.org = p.org where p.org = ${n} and name = 'a' ${upsert}`,
          "commit",
        ]),
      ],
      3,
    );
  });

  await t.test("declared code finds and writes the rows without a key", async (t) => {
    await same(t, [
      `create function seen_by(tenant int) returns bigint language plpgsql as $$ begin
      insert into polls (id, name) values (50, 'a') on conflict (org, name) do update set n = polls.n + 1;
      return (select sum(n + 1) from polls where org = tenant or org is null); end $$`,
    ]);
    await place("shard_function('seen_by(int)', 'tenant')");
    await same(
      t,
      [...keys, null].map((n) => `select seen_by(${n})`),
    );
  });

  await t.test("a key becomes null, and gets a value again", async (t) => {
    await same(
      t,
      [
        "update polls set name = id",
        ...keys.flatMap((n) => [
          `update polls set org = ${n} where id = 9`,
          "update polls set org = null where id = 9 returning *",
        ]),
        "update words set org = case when org is null then id::text end, id = (id + 100) % 200",
        "update tags set org = 2 where id = 7; update polls set org = 2 where id = 7",
        ...state,
        "delete from orgs where id in (1, 2, 4)",
        "alter table polls alter org type bigint",
        "update polls set org = null where id in (3, 5, 6)",
        "alter table polls alter org set not null",
        ...state,
      ],
      1,
    );
    t.same(await holders("polls where org is null"), first);
    t.match(await errorsOf("alter table polls alter org type int using null"), /23514/);
  });

  await t.test("rows without a parent", async (t) => {
    const uploads = [
      ...all("uploads", "chunks"),
      "select u.id, c.id from uploads u join chunks c on c.upload = u.id order by 2",
    ];
    await same(t, [
      "insert into orgs values (1), (2), (4); insert into polls select 100 + id, id, 'p' from orgs",
      "create table uploads (id int primary key, poll int references polls on delete set null)",
      "insert into uploads select id, 100 + id from orgs; update uploads set poll = null",
    ]);
    t.same(await holders("uploads"), [true, true, true], "stay where they are while nothing refers to them");
    await same(t, ["create table chunks (id int primary key, upload int not null references uploads)"]);
    t.same(await holders("uploads"), first);
    await same(t, [
      copy("copy uploads (id) from stdin", "7\n"),
      "insert into chunks select id, id from uploads",
      "insert into uploads values (7) on conflict (id) do update set poll = 104",
      "update uploads set poll = 100 + id where id < 7",
      "alter table uploads alter poll type bigint",
      ...uploads,
      "delete from polls where id > 100",
      ...uploads,
    ]);
    t.same(await holders("chunks"), first);
  });

  await t.test("a table that gets a certain parent follows that one", async (t) => {
    await same(t, [
      "create table mails (vote int references votes, poll int not null)",
      "insert into mails select id, poll from votes",
      "alter table mails add foreign key (poll) references polls",
      "select count(*) from mails m join polls p on p.id = m.poll",
    ]);
  });
});
