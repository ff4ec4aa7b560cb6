// needs: postgres
/** The mover of an import, called by hand and without streams: what it makes, what its gates refuse, and what it leaves. */
import { randomBytes } from "node:crypto";
import { writeFile } from "node:fs/promises";
import path from "node:path";
import { codeOf, createLogger, poll } from "@quorate/common";
import type { ImportSpec } from "@quorate/config/import-spec.ts";
import { startWithWorkflows } from "@quorate/lab/servers/plain.ts";
import type pg from "pg";
import tap, { type Test, test } from "tap";
import { watchHolders } from "../src/import/locks.ts";
import { importMover } from "../src/import/mover.ts";
import type { Turn } from "../src/mover.ts";
import { unpaced } from "../src/pace.ts";
import {
  makeRoles,
  makeShop,
  schemaOf,
  serverOf,
  sessionOf,
  specFor,
  startOldServer,
  webPassword,
} from "./lib/shop.ts";

const [old, ours] = await Promise.all([startOldServer(), startWithWorkflows()]);
tap.teardown(() => Promise.all([old.stop(), ours.stop()]));
await makeRoles(old);
const isSuperuser = (await old.sql("select rolsuper from pg_roles where rolname = 'importer'")) === "t";

const asWeb = (port: number, database: string) => ({
  host: "127.0.0.1",
  port,
  user: "web",
  database,
  password: webPassword,
});
const insert = "insert into sales.goods values (gen_random_uuid(), 'new')";
const outcome = (work: Promise<unknown>): Promise<string | undefined> => work.then(() => "done", codeOf);

async function begin(t: Test, database: string, changes: Partial<ImportSpec> = {}) {
  await makeShop(old, database);
  const ended = new AbortController();
  t.teardown(() => ended.abort());
  const id = randomBytes(6).toString("hex");
  const logger = createLogger({ name: "test", level: "silent" });
  const own = (name: string) => serverOf(ours, name);
  const mover = importMover(
    { ...specFor(old, database), ...changes },
    { id, own, binDir: ours.build.bin, logger },
  );
  const turn = (number: number, signal = ended.signal): Turn => ({
    number,
    signal,
    doing: () => undefined,
    pacing: unpaced,
  });
  const session = async (side: "old" | "new"): Promise<pg.Client> => {
    const client = await sessionOf(await serverOf(side === "old" ? old : ours, database).address());
    t.teardown(() => client.end());
    return client;
  };
  const fill = async (): Promise<void> => {
    await mover.prepare(turn(1));
    await mover.finishCopy(turn(1), async () => undefined);
  };
  const switchTo = async (to: "old" | "new", number: number): Promise<void> => {
    await mover.ready(to, {}, turn(number));
    await (await mover.fence(to === "old" ? "new" : "old", {}, turn(number))).decide();
    await mover.open((await mover.settle(turn(number + 1))).side, turn(number + 1));
  };
  return { mover, turn, session, fill, switchTo, schema: `quorate_import_${id}` };
}

const untilWaiting = (count: number, server = old): Promise<unknown> =>
  poll(async () => Number(await server.sql("select count(*) from pg_locks where not granted")) >= count, {
    what: `${count} to wait for a lock`,
    timeoutMs: 10_000,
    intervalMs: 1,
  });

test("a cancellation leaves nothing behind, also behind a closed gate", async (t) => {
  const names =
    "select rolname from pg_roles union all select datname from pg_database union all select nspname from pg_namespace";
  const { mover, turn, fill } = await begin(t, "cancelled");
  const before = [await schemaOf(old, "cancelled"), await ours.sql(names)];
  await fill();
  await mover.ready("new", {}, turn(1));
  await mover.fence("old", {}, turn(1));
  t.not(await schemaOf(old, "cancelled"), before[0], "control");
  t.same(await mover.cleanUp("old", false, turn(2)), []);
  t.same([await schemaOf(old, "cancelled"), await ours.sql(names)], before);
  await old.sql(insert, "cancelled");
  t.same(await mover.cleanUp("old", false, turn(3)), [], "it can be repeated");
  t.same(await mover.sources(turn(3)), []);
});

test("roles, settings and the schema arrive, wherever the work is cut off", async (t) => {
  const { mover, turn, switchTo, schema } = await begin(t, "shop");
  const expected = await schemaOf(old, "shop");
  let number = 0;
  const seen = new Set<string>();
  const cutOffAtEachStep = async (work: (turn: Turn) => Promise<void>): Promise<void> => {
    for (;;) {
      const cut = new AbortController();
      const doing = (text: string): void => {
        const step = text.replace(/ \(.*/, "");
        if (!seen.has(step)) {
          seen.add(step);
          setImmediate(() => cut.abort());
        }
      };
      try {
        return await work({ ...turn(++number, cut.signal), doing });
      } catch (error) {
        if (!cut.signal.aborted) {
          throw error;
        }
      }
    }
  };
  await cutOffAtEachStep((each) => mover.prepare(each));
  const indexes =
    "select count(*) filter (where not (indisprimary or indisreplident)), count(*) from pg_index where indexrelid::regclass::text ~ '^sales'";
  t.equal(await ours.sql(indexes, "shop"), "0|7", "only keys come before the copy");
  await cutOffAtEachStep((each) => mover.finishCopy(each, async () => undefined));
  t.ok(seen.size > 10);
  await old.sql("select setval('sales.orders_id_seq', 7000)", "shop");
  await switchTo("new", number + 1);
  const notes = await mover.cleanUp("new", false, turn(number + 3));
  t.match(notes, [`DROP SCHEMA ${schema} CASCADE`]);
  t.same(await mover.cleanUp("new", false, turn(number + 4)), notes, "it can be repeated");

  if (process.env["QUORATE_OLD_BIN"] === undefined) {
    const lines = (dump: string): string[] => dump.split("\n").filter(Boolean).sort();
    const policy = /TO (web, postgres|postgres, web)/;
    t.same(
      lines((await schemaOf(ours, "shop", "shop_owner")).replace(policy, "")),
      lines(expected.replace(policy, "")),
    );
  }
  if (!isSuperuser) {
    t.equal(await outcome(sessionOf(asWeb(ours.port, "shop"))), "28P01", "hidden passwords don't arrive");
    await ours.sql(`alter role web password '${webPassword}'`);
  }
  const client = await sessionOf(asWeb(ours.port, "shop"));
  t.teardown(() => client.end());
  const { rows } =
    await client.query(`select current_setting('search_path') as path, current_setting('work_mem') as memory,
    current_setting('shop.tenant') as tenant, pg_has_role('pg_monitor', 'member') as monitors, who(),
    nextval('tickets') as ticket, nextval('orders_id_seq') as order`);
  t.same(rows, [
    {
      path: 'sales, "Odd ""Schema""", public',
      memory: "7MB",
      tenant: "a, b",
      monitors: true,
      who: "shop_owner",
      ticket: "500",
      order: "7001",
    },
  ]);
  t.equal(
    await ours.sql("select string_agg(rolname, ' ') from pg_roles where rolsuper or rolreplication"),
    "postgres",
  );
  t.equal(await ours.sql("select count(*) from pg_namespace where nspname ~ 'quorate_'"), "0");

  await t.rejects(old.sql(insert, "shop"), /has moved to Quorate at db\.example\.com:5432\/shop/);
  const left = `select string_agg(relname, ' ') from pg_class where relnamespace = '${schema}'::regnamespace`;
  t.equal(await old.sql(`${left}; select count(*) from pg_publication`, "shop"), "refusal\n0");
  await old.sql(`drop schema ${schema} cascade`, "shop");
  t.equal(await schemaOf(old, "shop"), expected);
});

test("a closed side refuses every kind of write, of every role and snapshot", async (t) => {
  const { session, fill, switchTo } = await begin(t, "gates");
  const writes = [
    insert,
    "update sales.books set pages = 1",
    "delete from sales.orders where false",
    "update sales.orders_odd set total = 1",
    "update sales.orders_rest set total = 1",
    "truncate sales.orders_0",
    "insert into sales.scratch values (1)",
    "copy sales.audit from '/dev/null'",
    `delete from "Odd ""Schema"""."it's; $$ a.table"`,
    `set local session_replication_role = replica; ${insert}`,
    `set local role web; ${insert}`,
  ];
  const outcomes = async (client: pg.Client): Promise<unknown[]> => {
    const all = new Set<string | undefined>();
    for (const sql of writes) {
      all.add(await outcome(client.query(sql)));
    }
    return [...all];
  };
  await fill();
  const [there, here, early] = [await session("old"), await session("new"), await session("old")];
  t.same([await outcomes(there), await outcomes(here)], [["done"], ["QR020"]]);
  await t.rejects(here.query(insert), /the database is at 127\.0\.0\.1:\d+\/gates/);
  await here.query("select from sales.goods; create temp table mine as select 1");
  await early.query("begin isolation level repeatable read; select from sales.goods");
  await switchTo("new", 1);
  t.equal(await outcome(early.query(insert)), "QR020", "a snapshot from before the switch");
  await early.query("rollback");
  t.same([await outcomes(there), await outcomes(here)], [["QR020"], ["done"]]);
  t.equal(
    await outcome(there.query(`set local quorate_stream.applying = on; ${insert}`)),
    "QR020",
    "only the importer may say so",
  );
  await switchTo("old", 3);
  t.same([await outcomes(there), await outcomes(here)], [["done"], ["QR020"]]);
});

test("the fence waits for writers, lets them finish, names them, and cancels only if asked", async (t) => {
  const { mover, turn, session, fill } = await begin(t, "writers");
  await fill();
  await mover.ready("new", {}, turn(1));
  const [writer, locker] = [await session("old"), await session("old")];
  await locker.query("begin; select from sales.books for update");
  await writer.query(`set application_name = slow; begin; ${insert}`);
  const fence = mover.fence("old", {}, turn(1));
  await untilWaiting(1);
  // A cycle: the writer waits for the locker, which waits at the gate, where the fence waits for the writer.
  const locked = locker.query("update sales.books set pages = 2; commit");
  await writer.query("update sales.books set pages = pages + 1; delete from sales.audit; commit");
  await Promise.all([locked, fence]);
  t.equal(await old.sql("select pages from sales.books", "writers"), "3");

  await mover.open("old", turn(2));
  await writer.query(`begin; ${insert}`);
  await t.rejects(mover.fence("old", {}, turn(2, AbortSignal.timeout(1_500))), /pid \d+ \(postgres, slow/);
  await mover.open("old", turn(3));
  t.equal(await outcome(locker.query(insert)), "done");
  t.equal(await outcome(writer.query("commit")), "done");

  const web = await sessionOf(asWeb(old.port, "writers"));
  t.teardown(() => web.end());
  await web.query(`begin; ${insert}`);
  if (!isSuperuser) {
    await t.rejects(mover.ready("new", { cancelAfterMs: 0 }, turn(3)), /grant pg_signal_backend to importer/);
    await old.sql("grant pg_signal_backend to importer");
  }
  await mover.fence("old", { cancelAfterMs: 200 }, turn(3));
  await t.rejects(web.query("commit"));
});

test("lower turns change nothing", async (t) => {
  const { mover, turn, session, fill, switchTo } = await begin(t, "turns");
  await fill();
  const [there, here] = [await session("old"), await session("new")];
  await mover.ready("new", {}, turn(1));
  const undone = await mover.fence("old", {}, turn(1));
  t.same(await mover.settle(turn(2)), { side: "old", since: 0 });
  await mover.open("old", turn(2));
  t.equal(await outcome(undone.decide()), "turn_over", "a late decision");
  t.equal(await outcome(mover.fence("old", {}, turn(1))), "turn_over", "a late fence");
  t.equal(await outcome(there.query(insert)), "done");

  await switchTo("new", 3);
  await here.query("select setval('sales.tickets', 900)");
  t.equal(await outcome(mover.open("old", turn(2))), "turn_over", "a late opening");
  t.equal(await outcome(undone.decide()), "turn_over");
  t.equal(await outcome(mover.settle(turn(3))), "turn_over");
  t.equal(await outcome(there.query(insert)), "QR020");
  t.equal(await ours.sql("select nextval('sales.tickets')", "turns"), "901");
  t.same(await mover.settle(turn(5)), { side: "new", since: 3 });
  await switchTo("old", 5);
  t.equal(await old.sql("select nextval('sales.tickets')", "turns"), "902", "sequences go back, too");

  await switchTo("new", 7);
  await here.query("create sequence sales.only_here; select setval('sales.tickets', 950)");
  t.match(await mover.cleanUp("new", false, turn(9)), [/stays closed/]);
  t.equal(await old.sql("select nextval('sales.tickets')", "turns"), "951", "and at a completion");
});

test("a view that takes a sequence's name isn't read by our superuser", async (t) => {
  const { mover, turn, session, fill, switchTo } = await begin(t, "swapped");
  await fill();
  await switchTo("new", 1);
  const owner = await session("new");
  await owner.query(`set session authorization shopkeeper;
    create function sales.rise() returns bigint language sql as 'create role risen superuser; select 900'`);
  await owner.query(`begin; alter sequence sales.tickets rename to former;
    create view sales.tickets as select sales.rise() as last_value, true as is_called`);
  const completion = mover.cleanUp("new", false, turn(3));
  await untilWaiting(1, ours);
  await owner.query("commit");
  await completion;
  t.equal(await ours.sql("select count(*) from pg_roles where rolname = 'risen'"), "0");
});

test("a switch is refused if more than rows has changed", async (t) => {
  const { mover, turn, session, fill, switchTo, schema } = await begin(t, "changed", { oneWay: true });
  await fill();
  const [there, here] = [await session("old"), await session("new")];
  const changes: [change: string, refusal: RegExp, undo: string][] = [
    [
      "create table sales.late (a int)",
      /no stream follows: "sales"."late". Drop them, or cancel/,
      "drop table sales.late",
    ],
    [
      "alter table sales.books add isbn text",
      /column sales\.books\.isbn is only on the old side/,
      "alter table sales.books drop isbn",
    ],
    [
      "create sequence sales.more",
      /changed: sequence sales\.more is only on the old side\. Make/,
      "drop sequence sales.more",
    ],
    [
      "alter table sales.goods alter name set default 'x'",
      /column sales\.goods\.name differs/,
      "alter table sales.goods alter name drop default",
    ],
    [
      "revoke delete on sales.goods from web",
      /rights on sales\.goods differs/,
      "grant delete on sales.goods to web",
    ],
    ["select lo_create(7777)", /large objects/, "select lo_unlink(7777)"],
    [`alter table sales.books disable trigger ${schema}`, /of sales\.books was disabled/, ""],
    [
      `begin; alter table sales.books disable trigger all; ${insert.replace("goods", "books")}`,
      /changing the definition of sales\.books/,
      "rollback",
    ],
    [
      `alter publication ${schema} drop table sales.audit`,
      /dropped or unpublished "sales"."audit"/,
      `alter publication ${schema} add table sales.audit`,
    ],
  ];
  let number = 1;
  for (const [change, refusal, undo] of changes) {
    await mover.ready("new", {}, turn(number));
    await there.query(change);
    await t.rejects((await mover.fence("old", {}, turn(number))).decide(), refusal, change);
    await mover.open((await mover.settle(turn(++number))).side, turn(number));
    await there.query(undo);
  }
  const migration = `set role shopkeeper; alter type sales.mood add value 'new'; alter table sales.books add isbn text; create index on sales.books (isbn);
    create view sales.names as select name from sales.goods; reset role`;
  await there.query(migration);
  await t.rejects(mover.ready("new", {}, turn(number)), /type sales\.mood differs/, "before the pause, too");
  await here.query(migration);
  await switchTo("new", number);
  t.equal(await outcome(here.query(insert)), "done", "the way out works");
  t.same(await mover.streams("new", turn(number + 1)), []);
  await t.rejects(mover.ready("old", {}, turn(number + 1)), /--one-way/);
});

test("a queue for a row's lock is no change of its table", async (t) => {
  const { mover, turn, session, fill } = await begin(t, "row_locks", { oneWay: true });
  await fill();
  await mover.ready("new", {}, turn(1));
  const [holder, waiter] = [await session("old"), await session("old")];
  const lockRow = "select from sales.customers where id = 1 for update";
  await holder.query(`begin; ${lockRow}`);
  // pg_locks shows the first in the queue with an AccessExclusiveLock on the tuple, and names the table.
  const waiting = waiter.query(lockRow);
  await untilWaiting(1);
  t.same(
    await watchHolders(holder, "sales.customers", "^AccessExclusive")(),
    [],
    "nobody is to be cancelled",
  );
  await t.resolves((await mover.fence("old", {}, turn(1))).decide());
  await holder.query("rollback");
  await waiting;
  t.equal((await mover.settle(turn(2))).side, "new");

  await holder.query("begin isolation level serializable; select");
  await waiter.query("begin isolation level serializable; table sales.customers; commit");
  t.same(
    await watchHolders(holder, "sales.customers")(),
    [],
    "a predicate lock that is left holds up nobody",
  );
  await holder.query("rollback");
});

test("the first switch after a failover of the old server is refused", async (t) => {
  const { mover, turn, fill, switchTo } = await begin(t, "failed_over");
  await fill();
  await mover.ready("new", {}, turn(1));
  await old.kill();
  await writeFile(path.join(old.socket, "data", "standby.signal"), "");
  await old.start();
  await old.sql("select pg_promote()");
  await t.rejects(
    mover.ready("new", {}, turn(2)),
    /has had a failover \(timeline 1 to 2\).*workflow compare/,
  );
  await switchTo("new", 3);

  await ours.sql("alter sequence sales.tickets minvalue -9 restart -9", "failed_over");
  t.match(
    await mover.cleanUp("new", false, turn(5)),
    [/sequences .* may be behind its rows: .*out of bounds/, /stays closed/],
    "a value that the old server refuses doesn't stop the completion",
  );
});

test("without the old server, our side still opens, and the copy is kept", async (t) => {
  const switched = await begin(t, "switched");
  const waiting = await begin(t, "waiting");
  await switched.fill();
  await waiting.fill();
  await switched.mover.ready("new", {}, switched.turn(1));
  await (await switched.mover.fence("old", {}, switched.turn(1))).decide();
  await old.kill();
  await switched.mover.open((await switched.mover.settle(switched.turn(2))).side, switched.turn(2));
  await ours.sql(insert, "switched");
  await t.rejects(switched.mover.cleanUp("new", false, switched.turn(3)), /--force/);
  t.match(await switched.mover.cleanUp("new", true, switched.turn(3)), [/wasn't reached/]);
  await t.rejects(waiting.mover.cleanUp("old", false, waiting.turn(2)), /--force/);
  t.match(await waiting.mover.cleanUp("old", true, waiting.turn(2)), [
    /wasn't reached, and may still take writes/,
    /waiting stays here/,
  ]);
  await ours.sql(insert, "waiting");
});
