// needs: postgres
/** Programs that compare xmin with an id or a snapshot, and ids in the places that have no plan. */
import { codeOf } from "@quorate/common";
import { test } from "tap";
import { startTwins } from "./lib/twins.ts";

const version = "xmin::text::bigint";

// The keys 1, 2 and 4 are on s1, s2 and s3.
test("ids and snapshots beside xmin", async (t) => {
  // An automatic ANALYZE has a transaction id, which would hold back the xmin of snapshots.
  const { same, errorsOf, onEach, servers, client } = await startTwins(t, { settings: ["autovacuum = off"] });
  for (const [name, columns] of [
    ["events", "n int"],
    ["places", "last bigint"],
  ]) {
    await same(t, [`create table ${name} (k int not null, ${columns})`]);
    t.equal(await errorsOf(`select quorate.shard_table('${name}', 'k')`), "");
  }
  // Home's counter is ahead of that of s2, and behind that of s3.
  for (const [at, server] of servers.entries()) {
    await server.sql(
      `do $$ begin for i in 1..${[400, 0, 800][at]} loop perform txid_current(); commit; end loop; end $$`,
    );
  }
  const [app, other] = [await client(), await client()];
  const first = (by: typeof app, text: string, ...values: unknown[]): Promise<string | undefined> =>
    by.query({ text, values, rowMode: "array" }).then(({ rows }) => String(rows[0]?.[0]), codeOf);
  const add = () => same(t, ["insert into events values (1, 1), (2, 1), (4, 1)"]);
  await add();

  await t.test(
    "one from another statement is right for home's tenants, and an error for the others",
    async (t) => {
      const since = (k: number): string => `select count(*) from events where k = ${k} and`;
      for (const fetch of [
        "select txid_current()",
        "select pg_snapshot_xmax(pg_current_snapshot())",
        "select txid_current() from events where k = 4 limit 1",
        "select txid_snapshot_xmin(txid_current_snapshot()), n from events where k = 2 limit 1",
      ]) {
        const bound = await first(other, fetch);
        await add();
        t.equal(await first(app, `${since(1)} ${version} >= $1`, bound), "1", fetch);
        for (const k of [2, 4]) {
          for (const condition of [
            `${version} >= ${bound}`,
            `${bound} > ${version}`,
            `${version} between ${bound} + 1 and 4294967295`,
            `(${version}, n) > (${bound}, 0)`,
            `${version} - ${bound} > 0`,
            `age(xmin) < age('${bound}'::xid)`,
          ]) {
            t.equal(await first(app, `${since(k)} ${condition}`), "0A000", `${k}: ${condition}`);
          }
          t.equal(await first(app, `${since(k)} xmin::text::xid8 >= $1`, bound), "0A000");
        }
      }
      const snapshot = await first(other, "select pg_current_snapshot()");
      for (const k of [2, 4]) {
        t.equal(
          await first(app, `${since(k)} pg_visible_in_snapshot(xmin::text::xid8, $1)`, snapshot),
          "0A000",
        );
      }
    },
  );

  await t.test(
    "one from the tenant's rows or from its last poll works, also in another session",
    async (t) => {
      for (const k of [1, 2, 4]) {
        const own = `from events where k = ${k}`;
        for (const [start, next, condition] of [
          ["0", `max(${version})`, `${version} > $1`],
          ["0", `max(${version}) + 1`, `${version} >= $1`],
          ["0", "txid_snapshot_xmax(txid_current_snapshot())", `${version} >= $1`],
          ["1:1:", "pg_current_snapshot()", "not pg_visible_in_snapshot(xmin::text::xid8, $1)"],
        ]) {
          const bound = await first(other, `select ${next}, count(*) ${own} and ${condition}`, start);
          await add();
          t.equal(await first(app, `select count(*) ${own} and ${condition}`, bound), "1", `${k}: ${next}`);
        }
      }
    },
  );

  await t.test(
    "a snapshot from the tenant's statement or transaction is a bound for its shard",
    async (t) => {
      for (const k of [2, 4]) {
        for (const [snapshot, condition] of [
          ["txid_snapshot_xmin(txid_current_snapshot())", `${version} >= $1`],
          ["pg_snapshot_xmax(pg_current_snapshot())", "xmin::text::xid8 >= $1"],
          ["pg_current_snapshot()", "not pg_visible_in_snapshot(xmin::text::xid8, $1)"],
        ]) {
          const inStatement = await first(other, `select ${snapshot} from events where k = ${k} limit 1`);
          await app.query(`insert into events values (${k}, 7)`);
          await other.query(`begin; select from events where k = ${k}`);
          const inTransaction = await first(other, `select ${snapshot}`);
          await other.query("commit");
          await app.query(`insert into events values (${k}, 7)`);
          const poll = (bound: unknown) =>
            first(app, `select count(*) from events where k = ${k} and ${condition}`, bound);
          t.same([await poll(inStatement), await poll(inTransaction)], ["2", "1"], `${k}: ${snapshot}`);
        }
      }
      const fetch = () =>
        first(app, "select txid_snapshot_xmin(txid_current_snapshot()) from events where k = 4 limit 1");
      await fetch();
      await other.query("begin; select txid_current()");
      await app.query("insert into events values (4, 7)");
      const heldBack = await fetch();
      await other.query("rollback");
      t.equal(
        await first(app, `select count(*) from events where k = 4 and ${version} >= $1`, heldBack),
        "1",
        "an open transaction at home holds it back",
      );
      await app.query("delete from events where n = 7");
    },
  );

  await t.test("one that no server remembers is refused, unless the tenant's rows have it", async (t) => {
    const far = Number(await first(other, "select txid_current()")) + 40;
    for (const k of [2, 4]) {
      for (const condition of [
        `${version} >= ${far}`,
        `${version} < ${far}`,
        `${version} - ${far} > 0`,
        `age(xmin) < age('${far}'::xid)`,
        `pg_visible_in_snapshot(xmin::text::xid8, '${far}:${far}:')`,
      ]) {
        t.equal(await first(app, `select n from events where k = ${k} and ${condition}`), "0A000", condition);
      }
    }

    // An id that is fetched past the gateway is in no server's memory, as after a restart or an upgrade.
    const direct = await (servers[2] as (typeof servers)[0]).connect("", "app");
    t.teardown(() => direct.end());
    const forgotten = async (work: string): Promise<string | undefined> => {
      const gap = "do $$ begin for i in 1..20 loop perform txid_current(); commit; end loop; end $$";
      await direct.query(gap);
      const id = await first(direct, work);
      await direct.query(gap);
      await direct.query("insert into events values (4, 8)");
      return id;
    };
    const row = "insert into events values (4, 8) returning txid_current()";
    const since = "from events where k = 4 and";
    for (const index of ["", "create index on events (k, n)"]) {
      await (index && same(t, [index]));
      for (const condition of [
        `${version} > $1`,
        `${version} >= $1::bigint + 1`,
        `${version} > $1::bigint - 10 and ${version} > $1`,
        "age(xmin) < age($1::xid)",
      ]) {
        t.equal(
          await first(app, `select count(*) ${since} ${condition}`, await forgotten(row)),
          "1",
          condition,
        );
      }
    }
    await app.query("create schema away; select quorate.place_schema('away', 's3')");
    await app.query("create table away.notes (n int)");
    const noted = await forgotten("insert into away.notes values (1) returning txid_current()");
    t.equal(
      await first(app, `select count(*) from away.notes where ${version} >= $1`, noted),
      "1",
      "a single table",
    );
    const ofOtherTable = await forgotten("insert into away.notes values (2) returning txid_current()");
    t.equal(await first(app, `select count(*) ${since} ${version} > $1`, ofOtherTable), "0A000");
    const noRow = "select txid_current()";
    t.equal(await first(app, `select count(*) ${since} ${version} > $1`, await forgotten(noRow)), "0A000");
    for (const next of [`max(${version})`, "pg_snapshot_xmin(pg_current_snapshot())"]) {
      const poll = `select count(*), ${next} ${since} ${version} > $1`;
      t.equal(await first(app, poll, await forgotten(noRow)), "1", `a poll that returns ${next}`);
    }
    t.equal(
      await first(app, `select n, xmin ${since} ${version} > $1`, await forgotten(noRow)),
      "8",
      "a poll that returns each row's xmin goes on after its newest row has changed",
    );
    for (const computed of [
      `${version} % 4294967296`,
      `(${version} & 4294967295)`,
      `${version} + 1`,
      `${version} - 10`,
    ]) {
      const poll = `select count(*) ${since} ${computed} > $1`;
      t.equal(await first(app, poll, await forgotten(noRow)), "0A000", computed);
      t.match(await first(app, poll, await forgotten(row)), /^[12]$/, `${computed}, with a row's xmin`);
    }

    const refused = await forgotten(noRow);
    for (const results of ["count(*)", "count(*)", "n, xmin", `max(${version})`, "pg_current_snapshot()"]) {
      t.equal(
        await first(app, `select ${results} ${since} ${version} > $1`, refused),
        "0A000",
        `then ${results}`,
      );
    }
    await direct.query("delete from events where n = 8");

    // The shard reaches a refused number, and gives it to a client.
    const ahead = Number(await first(direct, noRow)) + 3;
    const poll = (bound: number, table = "events") =>
      first(app, `select count(*), max(${version}) from ${table} where k = 4 and ${version} >= $1`, bound);
    t.equal(await poll(ahead), "0A000");
    while (Number(await first(app, "insert into events values (4, 8) returning xmin")) < ahead) {}
    t.equal(await poll(ahead), "0A000", "a refused bound stays refused");
    t.equal(await first(direct, "insert into places values (4, 0) returning k"), "4");
    t.equal(await poll(ahead, "places"), "1", "but not for the poller of another table");
    await poll(0);
    t.equal(await poll(ahead), "1", "nor after the poller has begun again");
    await direct.query("delete from events where n = 8; delete from places");
  });

  await t.test("a wrong bound is refused once there is a row, with a hint that fits the poll", async (t) => {
    const poll = (results: string) =>
      app.query(`select ${results} from places where k = 2 and ${version} >= 500000`);
    await t.resolves(poll("count(*)"), "without rows, none can be missed");
    await app.query("insert into places values (2, 0)");
    await t.rejects(poll("count(*)"), { code: "0A000", hint: /^Let this statement also return/ });
    await t.rejects(poll(`max(${version})`), { code: "0A000", hint: /^Begin again with the bound 0/ });
    await app.query("delete from places");
  });

  await t.test("the manual's poller gets each row once or more", async (t) => {
    const poll = `select pg_snapshot_xmin(pg_current_snapshot()) as next_bound, json_agg(e) as changed
      from events e where k = $1 and e.${version} >= $2`;
    for (const k of [1, 2, 4]) {
      const [all] = (await app.query(poll, [k, 0])).rows;
      await same(t, [`insert into events values (${k}, 9)`]);
      const [later] = (await other.query(poll, [k, all.next_bound])).rows;
      t.same(later.changed.at(-1), { k, n: 9 });
    }
  });

  await t.test("a limit or a distance needs no origin", async (t) => {
    await same(t, [
      ...[2147483647, 4294967295, 9999999999].map(
        (limit) => `select count(*) from events where k = 4 and ${version} < ${limit}`,
      ),
      `select count(*) from events where k = 4 and txid_current() - ${version} < 50000`,
      `select count(*) from (select txid_snapshot_xmax(txid_current_snapshot()) - ${version} as d from events where k = 4) e where d < 60000`,
      `select count(*) from events where k = 4 and ${version} - 100 > 0`,
      `select count(*) from events where ${version} >= 0`,
      `select count(*) from events where ${version} between 3 and 4294967295`,
      `select count(*) from events where '0' > xmin::text::xid8`,
    ]);
    t.equal(await first(app, `select count(*) from events where ${version} - 1500 > 0`), "0A000");
  });

  await t.test("a tenant's bound stays valid when home's counter passes it", async (t) => {
    const bound = Number(await first(app, `select max(${version}) from events where k = 4`));
    const poll = () => first(app, `select count(*) from events where k = 4 and ${version} > $1`, bound);
    t.equal(await poll(), "0");
    await same(t, ["insert into events values (4, 1)"]);
    while (Number(await first(other, "select txid_current()")) < bound - 5) {}
    // One of these transactions has the bound as its id, which must not turn the bound into that transaction.
    for (let id = 0; id <= bound;) {
      await app.query("begin");
      id = Number(await first(app, "select txid_current() from events where k = 4 limit 1"));
      t.equal(await poll(), id === bound ? "40001" : "1");
      await app.query("rollback");
    }
    t.equal(await poll(), "1");
  });

  await t.test("a function can keep its transaction's id in a variable", async (t) => {
    await same(t, [
      `create function newer(tenant int) returns bigint language plpgsql as $$ declare own bigint := txid_current(); begin
        insert into events values (tenant, 2); return (select count(*) from events where k = tenant and ${version} >= own); end $$`,
    ]);
    t.equal(await errorsOf("select quorate.shard_function('newer(int)', 'tenant')"), "");
    await same(t, ["select newer(1)", "select newer(2)", "select newer(4)"]);
  });

  await t.test("a value that is no number is no bound", async (t) => {
    await same(t, [
      `select count(*) from events where k = 2 and date '9000-01-01' + xmin::text::int > date '8000-01-01'`,
    ]);
  });

  await t.test("a statement over all shards may order each tenant's rows by themselves", async (t) => {
    await same(t, [
      `select k, max(${version}) is null from events group by k order by k`,
      `select k, n from events order by k, ${version} desc`,
      `insert into places select k, max(${version}) from events group by k`,
      "insert into events values (2, 3), (4, 3)",
      `select e.k, n from events e join places p on p.k = e.k where e.${version} > p.last order by 1`,
    ]);
    for (const text of [
      `select max(${version}) from events group by n`,
      `select max(${version}) from events group by rollup (k)`,
      `select from events order by n, ${version}`,
      `select from events e, places p where e.${version} > p.last`,
      `select from events e, places p where (p.k = e.k or n = 3) and e.${version} > p.last`,
    ]) {
      t.equal(await first(app, text), "0A000", text);
    }
  });

  await t.test("ids in the constraint of a domain, and in a table that is rewritten", async (t) => {
    await same(t, [
      "create domain own_id as bigint check (value = txid_current()); create domain also_own as own_id",
      "truncate places",
      "alter table places add tx also_own",
      ...[1, 2, 4].map((k) => `insert into places values (${k}, 0, txid_current())`),
      "select txid_current()::own_id is null from events where k = 2 limit 1",
      "alter table events add tx bigint default txid_current(), add r float8 default random()",
      "alter table events add if not exists tx bigint default txid_current() + 1",
      "alter table events add tag text default pg_current_xact_id() || substr(random()::text, 1, 0)",
      "alter table events alter r type bigint using txid_current()",
      "select count(distinct tx), count(distinct tag), count(distinct r), min(txid_status(tx)) from events",
      "insert into events (k) values (2) returning tx = txid_current(), tag = tx::text",
    ]);
    await same(t, [
      "create domain writer as bigint default txid_current() check (value > 0)",
      "create domain plain_writer as xid8 default pg_current_xact_id()",
      "alter table events add checked writer, add later writer, alter later set default 7",
      "alter table events add plain plain_writer",
      "select count(distinct checked), count(distinct later), count(distinct plain::text), min(txid_status(checked)) from events",
      "select attname, atthasdef from pg_attribute where attrelid = 'events'::regclass and attnum > 0 order by 1",
      "insert into events (k) values (2) returning checked = txid_current(), later, plain = pg_current_xact_id()",
    ]);
    t.match(await errorsOf("insert into places values (2, 0, 5)"), /23514/);
    t.same(
      await onEach("select count(*)::int from pg_attrdef where pg_get_expr(adbin, adrelid) ~ 'shared_'"),
      [0, 0, 0],
    );
  });
});
