// needs: postgres
/** A far foreign key leaves no orphan when a child and the delete of its parent race, at any isolation level. */
import { codeOf, poll } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { startShards } from "./lib/shards.ts";

const levels = ["read committed", "repeatable read", "serializable"];

const outcome = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query(text).then(
    () => "done",
    (error: unknown) => client.query("rollback").then(() => codeOf(error)),
  );

test("children race with the deletes of their parents", async (t) => {
  const { servers, client, onEach } = await startShards(t);
  const [writer, deleter, mover] = [await client(), await client(), await client()];
  await writer.query(`create table parents (id int primary key, org int not null);
    select quorate.shard_table('parents', 'org');
    create table kept (org int not null, parent int constraint k references parents);
    create table cascaded (org int not null, parent int constraint k references parents on delete cascade);
    create table by_hand (org int not null, parent int);
    select quorate.far_foreign_key('kept', 'k'), quorate.far_foreign_key('cascaded', 'k'), quorate.shard_table('by_hand', 'org')`);
  await writer.query("insert into parents select -n, n from generate_series(1, 10) n");
  const [home, away] = await onEach("select min(org) from parents");
  const admins = await Promise.all(servers.map((each) => each.connect("", "app")));

  let id = 0;
  const newParent = () => writer.query(`insert into parents values (${++id}, ${home})`);
  const orphansIn = async (table: string): Promise<number | null> =>
    (await writer.query(`select parent from ${table} except select id from parents`)).rowCount;

  /** Until this has ended, or a session waits for another transaction. */
  const untilWaiting = async (pending: Promise<unknown>): Promise<void> => {
    let hasEnded = false;
    void pending.finally(() => {
      hasEnded = true;
    });
    const waits = (admin: pg.Client) =>
      admin.query("select from pg_stat_activity where wait_event_type = 'Lock'");
    await poll(
      async () => hasEnded || (await Promise.all(admins.map(waits))).some(({ rowCount }) => rowCount),
      {
        what: "a wait",
        timeoutMs: 60_000,
        intervalMs: 5,
      },
    );
  };

  /** The deleter has its snapshot. It goes on when the parent's lock is gone, and the child is still only prepared. */
  const atWorstMoment = async (level: string, writes: string, deletes: string) => {
    await deleter.query(`begin isolation level ${level}; select count(*) from parents`);
    const { request } = ShardSession.prototype;
    const [held, goOn] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    ShardSession.prototype.request = async function (bytes, options) {
      if (bytes.includes("COMMIT PREPARED")) {
        Object.assign(ShardSession.prototype, { request });
        held.resolve();
        await goOn.promise;
      }
      return request.call(this, bytes, options);
    };
    const committed = writer.query(`begin; ${writes}; commit`);
    await Promise.race([
      held.promise,
      committed.then(() => Promise.reject(new Error("nothing was prepared"))),
    ]);
    const deleted = outcome(deleter, `${deletes}; commit`);
    await untilWaiting(deleted).finally(goOn.resolve);
    await committed;
    return deleted;
  };

  const remove = (): string => `delete from parents where org = ${home} and id = ${id}`;
  const insert = (table: string): string => `insert into ${table} values (${away}, ${id})`;

  // With "local", no other rule makes a statement wait for a prepared transaction.
  for (const [level = "", snapshot = "shared"] of [...levels.map((each) => [each]), [levels[0], "local"]]) {
    await t.test(`${level}, with a ${snapshot} snapshot`, async (t) => {
      await deleter.query(`set quorate.snapshot = ${snapshot}`);
      await newParent();
      t.equal(await atWorstMoment(level, insert("kept"), remove()), "23503");
      await newParent();
      t.equal(
        await atWorstMoment(level, insert("cascaded"), remove()),
        level === levels[0] ? "done" : "40001",
      );

      await newParent();
      await deleter.query(`begin; ${remove()}`);
      const inserted = outcome(writer, `begin isolation level ${level}; ${insert("kept")}; commit`);
      await untilWaiting(inserted);
      await deleter.query("commit");
      t.equal(await inserted, level === levels[0] ? "23503" : "40001", "a child waits for a delete");
      t.same([await orphansIn("kept"), await orphansIn("cascaded")], [0, 0]);
    });
  }

  await t.test("control: the same lock and cascade without that wait leave an orphan", async (t) => {
    await deleter.query("set quorate.snapshot = local");
    await writer.query(`insert into by_hand values (${home}, null)`);
    const writes = `${insert("by_hand")}; select from by_hand where org = ${home} for key share`;
    const deletes = `delete from by_hand where org = ${home}; delete from by_hand where org = ${away}`;
    t.equal(await atWorstMoment("read committed", writes, deletes), "done");
    t.same((await writer.query("select org from by_hand")).rows, [{ org: away }]);
    await deleter.query("reset quorate.snapshot");
  });

  await t.test("at any moment, while rows change their keys", async (t) => {
    const outcomes = new Set<string | undefined>();
    for (let round = 0; round < 12; round++) {
      await newParent();
      const table = round % 2 === 0 ? "kept" : "cascaded";
      const move = `update parents set org = ${away} where id = ${id}; update ${table} set org = ${home} where parent = ${id}`;
      const run = (each: pg.Client, text: string, turn: number) =>
        outcome(
          each,
          `begin isolation level ${levels[turn % 3]}; ${"select 1;".repeat(turn % 5)} ${text}; commit`,
        );
      const found = await Promise.all([
        run(writer, insert(table), round >> 2),
        run(deleter, `delete from parents where id = ${id}`, round),
        run(mover, move, round >> 1),
      ]);
      found.forEach((each) => void outcomes.add(each));
    }
    t.same(
      [...outcomes].filter((each) => !/^(done|23503|40001|40P01)$/.test(each ?? "")),
      [],
    );
    t.same([await orphansIn("kept"), await orphansIn("cascaded")], [0, 0]);
  });

  await t.test("a first crossing row gives way to a transaction that uses the table", async (t) => {
    await writer.query("create table shares (org int not null, parent int references parents)");
    await newParent();
    await deleter.query("begin; select count(*) from shares");
    t.equal(await outcome(writer, insert("shares")), "40001");
    await deleter.query("commit");
    t.equal(await outcome(writer, insert("shares")), "done");
    t.equal((await deleter.query("select from shares join parents on id = parent")).rowCount, 1);
  });
});
