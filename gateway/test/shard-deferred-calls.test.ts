// needs: postgres
import t from "tap";
import { fn, mixIn, startAccounts, state, tenants } from "./lib/accounts.ts";
import { bound } from "./lib/twins.ts";

const { twins, same, errorsOf, sharded } = await startAccounts(t);

await t.test("deferred triggers use other shards", async (t) => {
  await sharded(t, "shares", "part int");
  const deferred = (name: string, body: string): string[] => [
    fn(`${name}() returns trigger`, `begin ${body}; return null; end`),
    `create constraint trigger ${name} after insert or update on shares initially deferred
       for each row execute function ${name}()`,
  ];
  const add = (tenant: number, part: number): string => `insert into shares values (${tenant}, ${part})`;
  await same(
    t,
    [
      ...deferred("sums_up", "if (select sum(part) from shares) <> 0 then raise 'no balance'; end if"),
      ...["begin", add(1, 5), "savepoint s", add(2, -2), add(4, -2), add(1, -1), "commit"],
      ...["begin", add(2, 5), "commit"],
      ...["begin", add(2, 5), add(4, -5), "set constraints all immediate", "commit"],
      ...["begin", add(2, 5), add(4, -4), "set constraints all immediate", "rollback"],
      ...[add(2, 0), add(4, 1)],
      "drop function sums_up cascade",
      ...deferred("mixes_late", `${mixIn}; insert into audit (tenant) values (new.tenant)`),
      ...tenants.map((n) => bound("insert into shares values ($1, 1)", String(n))),
      ...["begin", add(2, 1), add(2, 2), add(1, 3), "commit"],
      ...["begin", bound("insert into shares values ($1, 1)", "2"), "commit"],
      "select tenant from audit order by id",
      "select * from shares order by 1, 2",
      ...state,
    ],
    3,
  );
  const mixed = `begin; ${[2, 1, 2].map((n) => add(n, 1)).join(";")}; commit`;
  t.match(await errorsOf(mixed), /C0A000.*order of their rows/);
  await same(t, state);
});

await t.test("SET CONSTRAINTS fires the deferred triggers of all shards at once", async (t) => {
  await sharded(t, "dues", "amount int");
  const add = (tenant: number, amount: number): string => `insert into dues values (${tenant}, ${amount})`;
  const immediate = "set constraints all immediate";
  const round = `set constraints all deferred; ${add(4, 1)}; ${add(2, 2)}; ${add(1, 3)}; ${immediate}`;
  await same(t, [
    "create table fired (id serial, what text)",
    fn(
      "notes_due() returns trigger",
      `begin if new.amount < 0 then raise check_violation; end if; raise notice 'due of %', new.tenant;
        if new.amount = 9 then update totals set total = total * 2; end if;
        insert into fired (what) values (new.amount); return null; end`,
    ),
    "create constraint trigger notes_due after insert on dues initially deferred for each row execute function notes_due()",
    fn(
      "tries(sql text) returns text",
      `begin execute sql; ${immediate}; return (select string_agg(what, ',' order by id) from fired);
        exception when check_violation then return 'caught'; end`,
    ),
    ...[1, 2, 4].flatMap((tenant) => [-1, 1].map((amount) => `select tries('${add(tenant, amount)}')`)),
    ...["begin", add(2, 7), "select tries('select')", "commit"],
    `select tries('${round}; ${round}')`,
    ...["begin", round, round, "commit"],
    "select what from fired order by id",
    "select * from dues order by 1, 2",
  ]);
  const mixed = `begin; ${add(2, 9)}; ${add(1, 9)}; ${add(2, 9)}`;
  for (const sql of [immediate, "select tries('select')"]) {
    t.match(await errorsOf(`${mixed}; ${sql}`), /C0A000.*order of their rows/, sql);
    await errorsOf("rollback");
  }
});

await t.test("a function's SET CONSTRAINTS works as its other statements do", async (t) => {
  await sharded(t, "chores", "id int, mode text");
  await same(t, [
    fn(
      "does_chore() returns trigger",
      `begin update chores set mode = current_setting('app.mode', true), tenant = case id when 7 then 4 else tenant end
        where tenant = new.tenant and id = new.id; return null; end`,
    ),
    "create constraint trigger does_chore after insert on chores initially deferred for each row execute function does_chore()",
    fn(
      "checks() returns int",
      "begin SET CONSTRAINTS does_chore IMMEDIATE; return 0; end",
      "set app.mode = 'checking'",
    ),
    fn("top_balance() returns int", "begin return (select max(balance) from accounts); end", "stable"),
    ...[
      "begin",
      "insert into chores values (4, 1)",
      "insert into chores values (2, 2)",
      "insert into chores values (1, 7)",
    ],
    ...["select checks()", "select checks(), top_balance()", "commit", "select * from chores order by id"],
  ]);
});

await t.test("a deferred trigger notifies", async (t) => {
  const listener = await twins.client();
  const heard: string[] = [];
  const { promise: hasAll, resolve } = Promise.withResolvers<void>();
  listener.on(
    "notification",
    ({ payload = "" }) => void (heard.push(payload) === tenants.length && resolve()),
  );
  await sharded(t, "seats", "is_mine bool");
  await same(t, [`insert into seats values (${tenants.join("), (")})`]);
  await listener.query("listen seats");
  await same(t, [
    fn(
      "tell_seat() returns trigger",
      "begin perform pg_notify('seats', 'it''s ' || new.tenant); return null; end",
    ),
    "create constraint trigger tells after update on seats deferrable initially deferred for each row execute function tell_seat()",
    "begin",
    "update seats set is_mine = null where tenant in (5, 6)",
    "rollback",
    ...tenants.map((n) => `update seats set is_mine = null where tenant = ${n}`),
  ]);
  await hasAll;
  t.same(
    heard,
    tenants.map((n) => `it's ${n}`),
  );
  await listener.end();
});
