// needs: postgres
import t from "tap";
import { fn, startAccounts, tenants } from "./lib/accounts.ts";
import { bound } from "./lib/twins.ts";

const { twins, same, errorsOf } = await startAccounts(t);

await t.test("currval() and lastval() follow the session from shard to shard", async (t) => {
  await same(t, [
    "create table tickets (tenant int not null, id serial primary key, parent bigint)",
    "create table hits (id int generated always as identity, n int)",
    "create function new_visit() returns bigint return nextval('hits_id_seq')",
    "discard sequences",
  ]);
  t.equal(await errorsOf("select quorate.shard_table('tickets', 'tenant')"), "");
  t.equal(await errorsOf("select quorate.order_sequence('tickets_id_seq')"), "");
  await same(
    t,
    [
      "select lastval()",
      "select currval('tickets_id_seq')",
      ...tenants.flatMap((n) => [
        bound("insert into tickets (tenant) values ($1)", String(n)),
        "select lastval(), currval('tickets_id_seq')",
        n % 2 === 0 ? "insert into hits (n) values (1)" : "select new_visit()",
        "select lastval(), currval('tickets_id_seq'), currval('hits_id_seq')",
      ]),
      fn(
        "reply_to() returns trigger",
        "begin new.parent = currval('tickets_id_seq') + lastval(); return new; end",
      ),
      "create trigger replies before insert on tickets for each row execute function reply_to()",
      ...tenants.map((n) => `insert into tickets (tenant) values (${n}) returning parent`),
      "drop trigger replies on tickets",
      ...tenants.map((n) => `insert into tickets values (${n}, ${100 + n}, currval('tickets_id_seq'))`),
      "select setval('tickets_id_seq', max(id)) from tickets",
      "select currval('tickets_id_seq')",
      ...tenants.map((n) => `insert into tickets (tenant) values (${n}) returning id`),
      "select setval('tickets_id_seq', 500, false)",
      ...tenants.map((n) => `insert into tickets (tenant) values (${n}) returning id`),
      "select * from tickets order by id",
      "discard sequences",
      "select lastval()",
    ],
    3,
  );
});

await t.test("currval() and lastval() are right or refused where shards draw in another order", async (t) => {
  await same(t, [
    "create table essays (tenant int not null, before bigint, id serial)",
    "create table journal (id serial, what text)",
    fn("log_it(k int) returns bigint", "begin insert into journal (what) values (k); return lastval(); end"),
    fn("count_post() returns trigger", "begin update totals set total = total + 1; return null; end"),
    "create trigger counts after insert on essays for each row execute function count_post()",
    "create procedure take(n bigint) language sql as 'select'",
  ]);
  for (const call of [
    "shard_table('essays', 'tenant')",
    "order_sequence('essays_id_seq')",
    "shard_function('log_it(int)', 'k')",
  ]) {
    t.equal(await errorsOf(`select quorate.${call}`), "");
  }
  await same(t, [
    // The insert into the journal waits to be relayed.
    ...tenants.map((n) => `select log_it(${n})`),
    "select nextval(case when random() < 2 then 'journal_id_seq' end::regclass)",
    "select * from lastval()",
  ]);
  const all = tenants.map((n) => `(${n})`).join();
  const refused = async (...texts: string[]) => {
    for (const text of texts.slice(0, -1)) {
      t.equal(await errorsOf(text), "", text);
    }
    return errorsOf(texts.at(-1) as string);
  };
  const client = await twins.client();
  const value = async (text: string) => (await client.query({ text, rowMode: "array" })).rows[0]?.[0];
  const last = await value("select nextval('journal_id_seq')");
  t.equal(
    await value("insert into essays (tenant, before) values (2, currval('journal_id_seq')) returning before"),
    last,
  );
  // Its first attempt draws, and then finds that it needs a transaction.
  await client.query(
    fn(
      "then_write() returns bigint",
      "declare n bigint = lastval(); begin perform nextval('journal_id_seq'); update accounts set balance = balance; return n; end",
    ),
  );
  const drawn = await value("select nextval('journal_id_seq')");
  t.equal(await value("select then_write()"), drawn, "a repeated statement doesn't see its first attempt");
  await client.end();
  t.match(
    await refused(`insert into tickets (tenant) values ${all}`, "select currval('tickets_id_seq')"),
    /0A000/,
  );
  t.match(
    await refused(
      "insert into tickets (tenant) values (1)",
      "insert into tickets (tenant) values (currval('tickets_id_seq'))",
    ),
    /0A000/,
  );
  // On one server this is the row's own id.
  t.match(
    await errorsOf("insert into tickets (tenant, parent) values (2, currval('tickets_id_seq'))"),
    /0A000/,
  );
  t.match(await refused("call take(nextval('journal_id_seq'))", "select lastval()"), /55000/);
  t.match(await refused("begin", "select setval('tickets_id_seq', 1)"), /0A000/, "a rollback would undo it");
  await errorsOf("rollback");
});

await t.test("code on any shard takes its advisory locks at home", async (t) => {
  const rival = await twins.client();
  await same(t, [
    "create table seats (tenant int primary key, is_mine bool)",
    fn(
      "claim() returns trigger",
      "begin new.is_mine = pg_try_advisory_xact_lock(-7, new.tenant); perform * from pg_advisory_xact_lock(new.tenant); return new; end",
    ),
    "create trigger claims before insert on seats for each row execute function claim()",
  ]);
  t.equal(await errorsOf("select quorate.shard_table('seats', 'tenant')"), "");
  const isFree = async (key: number) =>
    (await rival.query("select pg_try_advisory_xact_lock($1::bigint) as is_free", [key])).rows[0].is_free;
  for (const n of tenants) {
    await same(t, ["begin", `insert into seats values (${n}) returning is_mine`]);
    t.equal(await isFree(n), false, "the transaction holds it");
    await same(t, ["commit"]);
    t.equal(await isFree(n), true, "the commit has released it");
    await rival.query("select pg_advisory_lock(-7, $1)", [n + 10]);
    t.equal(await errorsOf(`insert into seats values (${n + 10})`), "");
  }
  t.same((await rival.query("select distinct is_mine from seats where tenant > 10")).rows, [
    { is_mine: false },
  ]);
  await rival.end();
});

await t.test("whoever gets such a lock sees what its last holder has written", async (t) => {
  await same(t, [
    "create table invoices (tenant int not null, number int)",
    fn(
      "number_it() returns trigger",
      `begin perform pg_advisory_xact_lock(new.tenant); insert into journal (what) values ('invoice');
        new.number = (select count(*) + 1 from invoices where tenant = new.tenant); return new; end`,
    ),
    "create trigger numbers before insert on invoices for each row execute function number_it()",
  ]);
  t.equal(await errorsOf("select quorate.shard_table('invoices', 'tenant')"), "");
  const clients = await Promise.all([1, 2, 3].map(() => twins.client()));
  await Promise.all(
    clients.map(async (client) => {
      for (const n of [...tenants, ...tenants, ...tenants]) {
        await client.query(`insert into invoices values (${n})`);
      }
    }),
  );
  const counted = await clients[0]?.query("select count(distinct (tenant, number))::int as n from invoices");
  t.same(counted?.rows, [{ n: 9 * tenants.length }]);
  await Promise.all(clients.map((client) => client.end()));
});
