// needs: postgres
/**
 * A whole import under load, by a role that is no superuser: there, back, and there again. The runner dies once before
 * each step. The rows are compared by code that isn't the Materializer's.
 */
import { codeOf, poll, sleep } from "@quorate/common";
import { Random } from "@quorate/lab/random.ts";
import { otherSide, type Side } from "@quorate/sharding/workflow.ts";
import type pg from "pg";
import { test } from "tap";
import { importMover } from "../src/import/mover.ts";
import { connect } from "../src/server.ts";
import { makeRoles, makeShop, serverOf, specFor, startOldServer } from "./lib/shop.ts";
import { ownServer, startLeader, Workbench } from "./lib/workbench.ts";

const loadClients = 4;

/** Money moves, so its sum stays. The first lock is taken without a write. */
function transaction(random: Random, ticket: string): string {
  const [a, b] = [1 + random.below(10), 11 + random.below(10)];
  const more = random.pick([
    `update sales.customers set story = repeat('${ticket}', 2000), born = '2002-04-03', ratio = ratio / 3 where id = ${a}`,
    `update sales.orders set region = region + 1 where id = (select min(id) from sales.orders where customer_id = ${a} and region < 2)`,
    `delete from sales.audit where ctid = (select min(ctid) from sales.audit where size > 6 and pg_try_advisory_xact_lock(1))`,
    `insert into sales.customers (email, moods) values ('${ticket}@example.com', '{sad}')`,
    `insert into sales.books values ('${ticket}', 'a book', 1)`,
    `insert into "Odd ""Schema"""."it's; $$ a.table" ("a ""b""") values ('${ticket}')`,
    `update sales.secrets set what = '${ticket}' where id = 2`,
  ]);
  return `select from sales.customers where id = ${a} for update;
    update sales.customers set balance = balance + 1 where id = ${a};
    update sales.customers set balance = balance - 1 where id = ${b};
    insert into sales.orders (customer_id, region, total) values (${a}, ${random.below(3)}, 12345); ${more}`;
}

async function rowsOf(client: pg.Client): Promise<string[]> {
  const { rows: tables } = await client.query(`select oid::regclass::text as name from pg_class
    where relkind = 'r' and relpersistence = 'p' and relnamespace::regnamespace::text ~ 'sales|Odd|public'`);
  const sql = tables.map(
    ({ name }) => `select tableoid::regclass || ' ' || t::text as row from only ${name} t`,
  );
  return (await client.query(sql.join(" union all "))).rows.map(({ row }) => row).sort();
}

test("an import under load", async (t) => {
  const [old, leader] = await Promise.all([startOldServer(), startLeader(t)]);
  const over = new AbortController();
  t.teardown(() => {
    over.abort();
    return old.stop();
  });
  await makeRoles(old);
  await makeShop(old, "shop");
  await old.sql("alter table sales.secrets force row level security; alter role importer bypassrls", "shop");
  const servers = { old: serverOf(old, "shop"), new: ownServer(leader, "shop") };

  let acknowledged = 0;
  let isWriting = true;
  t.teardown(() => {
    isWriting = false;
  });
  const failures: string[] = [];
  const load = Array.from({ length: loadClients }, async (_, at) => {
    const random = new Random(at + 1);
    const clients: Partial<Record<Side, pg.Client>> = {};
    let side: Side = "old";
    for (let number = 0; isWriting; number++) {
      const client = clients[side] ?? (await connect(servers[side], over.signal));
      clients[side] = client;
      try {
        await client.query(transaction(random, `${at}-${number}`));
        acknowledged++;
      } catch (error) {
        if (codeOf(error) !== "QR020") {
          failures.push(`${side}: ${error}`);
        }
        side = otherSide(side);
      }
      await sleep(5);
    }
  });
  const untilMoreWrites = (): Promise<unknown> => {
    const wanted = acknowledged + 50;
    return poll(() => acknowledged >= wanted, {
      what: "writes",
      timeoutMs: 30_000,
      seen: () => `${failures}`,
    });
  };

  const diedAt = new Set<string>();
  const bench: Workbench = await Workbench.open(t, leader, {
    moverOf: ({ id, wish }, logger) =>
      importMover(wish, {
        id,
        own: (name) => bench.mortal(ownServer(leader, name)),
        binDir: old.build.bin,
        logger,
      }),
    beforeStep({ kind }) {
      if (!diedAt.has(kind)) {
        diedAt.add(kind);
        bench.restart();
      }
    },
  });
  await untilMoreWrites();
  await bench.start("shop", "import", specFor(old, "shop"));
  t.equal((await bench.untilFollowing("shop"))["compared"], "equal");
  bench.kill();
  await poll(
    () =>
      old.sql("select pg_drop_replication_slot(slot_name) from pg_replication_slots").then(
        () => true,
        () => false,
      ),
    {
      what: "the slot to be free",
      timeoutMs: 30_000,
    },
  );
  await untilMoreWrites();
  bench.restart();
  await poll(async () => (await old.sql("select count(*) from pg_replication_slots")) !== "0", {
    what: "another slot",
    timeoutMs: 30_000,
  });
  t.equal((await bench.untilFollowing("shop"))["compared"], "equal", "after a lost slot it is copied again");
  for (const order of ["switch", "reverse", "switch"] as const) {
    await untilMoreWrites();
    // The limit is for a busy machine.
    const { pause_ms: pauseMs } = await bench.order("shop", order, { mostPauseMs: 60_000 });
    await untilMoreWrites();
    t.equal(
      (await bench.order("shop", "compare"))["compared"],
      "equal",
      `${order}, with a pause of ${pauseMs} ms`,
    );
  }
  isWriting = false;
  await Promise.all(load);
  await bench.order("shop", "compare");
  t.same(failures, []);

  const [there, here] = await Promise.all([
    connect(servers.old, over.signal),
    connect(servers.new, over.signal),
  ]);
  t.same(await rowsOf(here), await rowsOf(there));
  const { rows } = await here.query(`select (select sum(balance)::int from sales.customers) as money,
    (select count(*)::int from sales.orders where total = 12345) as orders, (select count(*)::int from sales.moods) > 0 as refreshed`);
  t.same(rows, [{ money: 20_000_000, orders: acknowledged, refreshed: true }]);

  t.match((await bench.order("shop", "complete"))["notes"], [/stays closed/]);
  const left = `select (select count(*) from pg_replication_slots) + (select count(*) from pg_publication) as left`;
  t.same([(await there.query(left)).rows, (await here.query(left)).rows], [[{ left: "0" }], [{ left: "0" }]]);
  t.same([...diedAt].sort(), [
    "cleanUp",
    "compare",
    "copy",
    "decide",
    "drain",
    "fence",
    "follow",
    "index",
    "open",
    "prepare",
    "ready",
    "settle",
  ]);
});
