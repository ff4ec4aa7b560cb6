// needs: postgres
/**
 * A read that shows a write also shows what the writer had learned on other shards (S4), in whichever way it has learned
 * it. Each case stops a reader after it has been on the cause's shard, and commits the cause and its effect meanwhile.
 */
import { codeOf, poll, sendSignal } from "@quorate/common";
import type pg from "pg";
import { test } from "tap";
import { Connection } from "../src/backend/connection.ts";
import { ShardSession } from "../src/shards/connections/shard-session.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { startShards } from "./lib/shards.ts";

const firstValue = (client: pg.Client, text: string): Promise<string | undefined> =>
  client.query({ text, rowMode: "array" }).then(({ rows }) => String(rows[0]?.[0]), codeOf);

test("no read shows a write without its cause", async (t) => {
  const { servers, addresses, client, onEach } = await startShards(t, { shards: 3 });
  const [writer, reader, causer] = [await client(), await client(), await client()];
  await writer.query(`create table facts (k int not null, id int, what text);
    create table gates (k int not null); create table names (k int not null, name text unique);
    create table parents (k int not null, id int primary key);
    create table children (parent int references parents)`);
  const tables = ["facts", "gates", "names", "parents"];
  await writer.query(`select ${tables.map((name) => `quorate.shard_table('${name}', 'k')`)}`);
  await writer.query("select quorate.shard_table('children', 'parent')");
  await writer.query("insert into facts select k, 0 from generate_series(1, 30) k");
  // Causes are committed on the second shard, and effects on the other two.
  const [home, away, far] = await onEach("select min(k) from facts");
  await writer.query(`create table reactions (id int, what text);
    create view everything as select k, id, what from facts union all select 0, id, what from reactions`);
  await writer.query(`create function causes(wanted int) returns int stable language plpgsql
      as $$begin return (select count(*) from facts where id = wanted and what = 'cause'); end$$;
    create function volatile_causes(wanted int) returns int language plpgsql
      as $$begin return (select count(*) from facts where id = wanted and what = 'cause'); end$$;
    create function effects_later(wanted int) returns int stable language plpgsql as $$declare n int; begin
      execute 'select count(*) from every' || 'thing where id = $1 and what = $2 and k not in (select k from ga' || 'tes)'
        into n using wanted, 'effect';
      return n; end$$;
    create procedure react(wanted int) language plpgsql as $$declare n int := causes(wanted); begin
      commit; insert into reactions values (wanted * n, 'effect'); end$$`);
  const [, atAway, atFar] = (await Promise.all(servers.map((each) => each.connect("", "app")))) as [
    pg.Client,
    pg.Client,
    pg.Client,
  ];
  const { request } = ShardSession.prototype;
  t.afterEach(() => void Object.assign(ShardSession.prototype, { request }));

  const causeCount = (id: number) => `select count(*) from facts where k = ${away} and id = ${id}`;

  /** Each gives the numbers of causes and effects that it has seen, or its SQLSTATE. */
  const readers: Record<string, (id: number, meanwhile: () => Promise<void>) => Promise<unknown>> = {
    async "a statement over all shards"(id, meanwhile) {
      const hasRead = Promise.withResolvers<void>();
      const written = hasRead.promise.then(meanwhile);
      ShardSession.prototype.request = async function (bytes, options) {
        const isReaders = bytes.includes("as seen");
        await (isReaders && this.shard !== "s2" && written.catch(() => {}));
        return request.call(this, bytes, options).finally(() => isReaders && hasRead.resolve());
      };
      const counts = ["cause", "effect"].map((what) => `count(*) filter (where what = '${what}')`);
      const text = `select concat_ws(' ', ${counts}) as seen from everything where id = ${id}`;
      return (await Promise.all([firstValue(reader, text), written]))[0];
    },
    async "a function that asks after its statement has read"(id, meanwhile) {
      await atAway.query("begin; lock gates");
      const seen = firstValue(
        reader,
        `select count(*) || ' ' || effects_later(${id} + 0 * count(*)::int) from facts where k = ${away} and id = ${id}`,
      );
      const waits = "select from pg_locks where not granted";
      let hasEnded = false;
      void seen.then(() => {
        hasEnded = true;
      });
      await poll(async () => hasEnded || (await atAway.query(waits)).rowCount !== 0, {
        what: "the function",
        timeoutMs: 60_000,
        intervalMs: 2,
      });
      await meanwhile().finally(() => atAway.query("commit"));
      return seen;
    },
    async "a snapshot that is extended"(id, meanwhile) {
      await reader.query("begin isolation level repeatable read");
      // The gateway would recognize an earlier attempt by its first query, and take all snapshots at once.
      const causes = await firstValue(reader, `${causeCount(id)} and true${"::bool".repeat(id)}`);
      await meanwhile();
      const effects = await firstValue(
        reader,
        `select count(*) from everything where what = 'effect' and id = ${id}`,
      );
      await reader.query("rollback");
      return effects === "40001" ? effects : `${causes} ${effects}`;
    },
  };

  const effect = (key: unknown, id = "ID") => `insert into facts values (${key}, ${id}, 'effect')`;
  const cause = `insert into facts values (${away}, ID, 'cause')`;
  const askAtFar = `select causes(ID) from facts where k = ${far} and id = 0`;
  const skipName = `insert into names values (${far}, 'ID') on conflict do nothing`;
  const undone = (statement: string, key: unknown) => [
    "begin; savepoint s",
    statement,
    "rollback to s",
    effect(key),
    "commit",
  ];
  /** A statement with an arrow must fail with that SQLSTATE. */
  const writers: Record<string, string[]> = {
    "a query of the transaction": ["begin", causeCount(0), effect(far), "commit"],
    "a STABLE function": [effect(far, "ID * causes(ID)")],
    "a VOLATILE function": [effect(far, "ID * volatile_causes(ID)")],
    "a function of an earlier statement": ["begin", askAtFar, effect(far), "commit"],
    "a function on a shard that only reads": ["begin", askAtFar, effect(home), "commit"],
    "a function on a shard that is prepared": ["begin", askAtFar, effect(far, "-1"), effect(home), "commit"],
    "a function in a savepoint": undone(askAtFar, far),
    "a function before a procedure's commit": ["call react(ID)"],
    "a row that DO NOTHING skips": ["begin", skipName, effect(far), "commit"],
    "the same in REPEATABLE READ": ["begin isolation level repeatable read", skipName, effect(far), "commit"],
    "a duplicate key": undone(`insert into names values (${far}, 'ID') -> 23505`, far),
    "a free value in a savepoint": undone(`insert into names values (${far}, 'old ID')`, home),
    "a missing parent": undone(`insert into children values (ID) -> 23503`, far),
    "a lookup by id": ["begin", "select from parents where id = ID", effect(far), "commit"],
    "the status of a transaction": [`${effect(far)} returning pg_xact_status('3')`],
    "a snapshot of home": [`${effect(far)} returning pg_current_snapshot()`],
    "the session's last commit": [cause, effect(far)],
    "the same in transaction blocks": ["begin", cause, "commit", "begin", effect(far), "commit"],
    "the same with statements that the gateway knows": [
      effect(away, "-1"),
      effect(far, "-1"),
      cause,
      effect(far),
    ],
    "the same before a read there": [cause, `select from facts where k = ${far}`, effect(far)],
    "the session's commit before the last": [cause, effect(home, "-1"), effect(far)],
    "the session's commit before a distributed one": [
      cause,
      "begin",
      effect(far),
      effect(home, "-1"),
      "commit",
    ],
    "the session's distributed commit": ["begin", cause, effect(home, "-1"), "commit", effect(far)],
    "an earlier transaction, with ordered commits": [
      "set quorate.ordered_commits = on",
      causeCount(0),
      effect(far),
      "reset all",
    ],
  };

  let id = 0;
  for (const [way, statements] of Object.entries(writers)) {
    await t.test(`learned by ${way}`, async (t) => {
      const isOwn = statements.includes(cause);
      const hasOnlySessionOrder = isOwn && way !== "the session's distributed commit";
      for (const [name, read] of Object.entries(readers)) {
        // Such a function could only fail, see "commits of a session don't fail a READ COMMITTED reader".
        if (hasOnlySessionOrder && name.startsWith("a function")) {
          continue;
        }
        id++;
        await causer.query(
          `insert into parents values (${away}, ${id}); insert into names values (${away}, 'old ${id}')`,
        );
        const seen = await read(id, async () => {
          // Home's snapshot and statuses tell only about the transactions that have an id there.
          const takeId = /status|snapshot/.test(way) ? "select pg_current_xact_id();" : "";
          await causer.query(`${takeId} insert into facts values (${away}, ${isOwn ? -1 : id}, 'cause');
            update names set name = '${id}' where k = ${away} and name = 'old ${id}';
            delete from parents where k = ${away} and id = ${id}`);
          for (const statement of statements) {
            const [text = "", code] = statement.replaceAll("ID", String(id)).split(" -> ");
            t.equal(await writer.query(text).then(() => undefined, codeOf), code, text);
          }
        });
        t.match(seen, /^(1 1|0 0|40001)$/, name);
      }
    });
  }

  const surplus = "count(*) filter (where what = 'effect') - count(*) filter (where what = 'cause')";
  const overtake = async (): Promise<void> => {
    await writer.query(`insert into facts values (${home}, -8, 'cause')`);
    await writer.query(`insert into facts values (${away}, -8, 'neither')`);
    await writer.query(effect(far, "-8"));
  };

  await t.test("a read that is overtaken each time goes on in a transaction", async (t) => {
    let [attempts, overtaken] = [0, Promise.withResolvers<void>()];
    ShardSession.prototype.request = async function (bytes, options) {
      const isPiece = bytes.includes("as overtaken") && !bytes.includes("quorate: the rest");
      await (isPiece && this.shard === "s3" && overtaken.promise);
      const answer = await request.call(this, bytes, options);
      if (isPiece && this.shard === "s1") {
        attempts++;
        await overtake();
        overtaken.resolve();
        overtaken = Promise.withResolvers<void>();
      }
      return answer;
    };
    t.equal(await firstValue(reader, `select ${surplus} as overtaken from facts where id = -8`), "0");
    t.equal(attempts, 9, "after eight attempts without one");
  });

  await t.test("commits of a session don't fail a READ COMMITTED reader", async (t) => {
    const query = `select ${surplus} as overtaken from facts where id = -8`;
    await writer.query(`create function volatile_surplus() returns int language plpgsql as $$begin return (${query}); end$$;
      create function surplus() returns int stable language plpgsql as $$begin return (${query}); end$$;
      create function late_count(n int) returns int stable language plpgsql
        as $$begin execute 'select count(*) as overtaken from fa' || 'cts where id = 0' into n; return n; end$$`);
    // As if the last shard took longer to plan the function's query than a session takes for its commits.
    ShardSession.prototype.request = async function (bytes, options) {
      await (this.shard === "s3" && bytes.includes("AS overtaken") && overtake());
      return request.call(this, bytes, options);
    };
    for (const [text, wanted] of [
      ["select volatile_surplus()", "0"],
      ["select surplus()", "0"],
      [`select count(*) from facts where k = ${home} and id = 0 and k = ${home} + surplus()`, "1"],
      [`select late_count(id) from facts where k = ${away} and id = 0`, "30"],
      [
        `select late_count(max(id)) + 0 * volatile_causes(0) from facts where k in (${home}, ${away}) and id = 0`,
        "30",
      ],
    ] as const) {
      // The gateway can't repeat a statement on a shard where its transaction has already worked.
      await reader.query(`begin; select from facts where k in (${home}, ${away}) limit 1`);
      t.equal(await firstValue(reader, text), wanted, text);
      await reader.query("rollback");
    }
  });

  await t.test("a snapshot is extended unless the new shard shows an effect of what it lacks", async (t) => {
    const extend = async (...meanwhile: [pg.Client, string][]): Promise<string | undefined> => {
      id++;
      await reader.query(
        `begin isolation level repeatable read; ${causeCount(0)} and true${"::bool".repeat(id)}`,
      );
      for (const [by, text] of meanwhile) {
        await by.query(text);
      }
      return firstValue(reader, `select 'extended' from facts where k = ${far} limit 1`).finally(() =>
        reader.query("rollback"),
      );
    };
    const [first, second, local] = [await client(), await client(), await client()];
    const [atCause, atEffect] = [effect(away, "-1"), effect(far, "-1")];
    t.equal(await extend([first, atCause], [second, atEffect]), "extended", "two sessions");
    t.equal(await extend([second, atCause]), "extended", "the other direction");
    await first.query(atEffect);
    t.equal(await extend([second, atCause], [first, atEffect]), "extended", "a cause that it shows");
    t.equal(await extend([first, atCause], [first, `begin; ${atEffect}; rollback`]), "extended", "no commit");
    t.equal(await extend([first, atCause], [first, atEffect]), "40001");
    await local.query("set quorate.snapshot = local");
    t.equal(await extend([local, atCause], [local, atEffect]), "extended", "a writer that has opted out");
  });

  await t.test("a session tells a shard only about its commits on other shards, and only once", async (t) => {
    const app = await client();
    const { internal } = Connection.prototype;
    t.teardown(() => void Object.assign(Connection.prototype, { internal }));
    let orders = 0;
    Connection.prototype.internal = function (sql, ...rest) {
      orders += Number(sql.includes("'after "));
      internal.call(this, sql, ...rest);
    };
    const ordersFor = async (text: string, key: unknown): Promise<number> => {
      orders = 0;
      await app.query(text, [key]);
      return orders;
    };
    const [write, read] = [effect("$1", "-1"), "select from facts where k = $1 and id = 0"];
    for (const key of [away, far, away, far]) {
      await app.query(read, [key]); // so that the gateway knows the statement
    }
    const steps = [
      [write, away],
      [write, away],
      [read, far],
      [write, far],
      [write, far],
      [write, away],
    ] as const;
    const found: number[] = [];
    for (const [text, key] of steps) {
      found.push(await ordersFor(text, key));
    }
    t.same(found, [0, 0, 0, 1, 0, 1]);

    const inTurns = async (): Promise<number> =>
      (await ordersFor(write, far)) + (await ordersFor(write, away));
    await inTurns();
    t.equal((await inTurns()) + (await inTurns()), 0, "and only if a reader may have missed them");
    await reader.query("select count(*) from facts");
    t.ok((await inTurns()) > 0, "as after a read of all shards");
  });

  await t.test("only a writer that has learned something elsewhere asks the other shards", async (t) => {
    const clockAt = async (admin: pg.Client) =>
      BigInt((await admin.query("select quorate.read_clock() as now")).rows[0].now);
    const asksOthers = async (text: string): Promise<boolean> => {
      await writer.query(`begin; ${text}`);
      const stamp = (await clockAt(atFar)) + 10n ** 9n;
      await atAway.query(`set quorate.stamp = 'hold ${stamp}'`);
      await writer.query("commit");
      return (await clockAt(atFar)) > stamp;
    };
    t.equal(await asksOthers(askAtFar.replace("ID", "0")), false, "a reader");
    t.equal(await asksOthers(effect(far, "0")), false, "the next writer");
    t.equal(await asksOthers(effect(far, "causes(0)")), true);
  });

  await t.test("a shard that hangs, or is down", async (t) => {
    const gateway = await startTestGateway(addresses.server, { ...addresses, pool: { waitMs: 4_000 } });
    t.teardown(() => gateway.close());
    const app = await gateway.client({ user: "app", database: "app" });
    const whileFrozen = async (at: number, text: string): Promise<string | undefined> => {
      const listed = await servers[at]?.value(`select concat_ws(',',
        split_part(pg_read_file('postmaster.pid'), chr(10), 1), string_agg(pid::text, ','))
        from pg_stat_activity where usename = 'app'`);
      const pids = String(listed).split(",").map(Number);
      pids.forEach((pid) => void sendSignal(pid, "SIGSTOP"));
      return firstValue(app, text).finally(() => pids.forEach((pid) => void sendSignal(pid, "SIGCONT")));
    };
    const written = (id: string) => firstValue(app, `select count(*) from facts where id = ${id}`);
    await app.query(`insert into names values (${away}, 'ID')`);

    await app.query(`begin; ${effect(far, "-2")} returning pg_xact_status('3')`);
    await whileFrozen(1, "commit");
    t.equal(await written("-2"), "1", "doesn't matter to a writer that has asked only home");

    await app.query(`begin; ${skipName}; ${effect(far, "-3")}`);
    t.equal(await whileFrozen(1, "commit"), "40001", "fails a writer that has found its value there");
    t.equal(await written("-3"), "0");

    const version = "xmin::text::bigint";
    const rows = `from facts where k = ${far} and id = -2`;
    const bound = await firstValue(app, `select ${version} ${rows}`);
    const poller = `select count(*), max(${version}) ${rows} and ${version} >= ${bound}`;
    t.equal(await whileFrozen(0, poller), "1", "doesn't stop the poller of another shard's tenant");

    const stranger = `select count(*) ${rows} and ${version} >= 500`;
    const refusalOf = (text: string) => app.query(text).catch(({ detail }: pg.DatabaseError) => detail);
    t.equal(await whileFrozen(0, stranger), "0A000");
    t.match(await refusalOf(stranger), /does not remember/, "a bound is checked again when home is back");

    // The last case, because the shard stays down.
    await app.query(effect(away, "-4"));
    await writer.query(`begin; ${effect(far, "-5")}`);
    await app.query(`begin; ${askAtFar.replace("ID", "0")}; ${effect(far, "-6")}`);
    await atAway.end();
    await servers[1]?.stop();
    const error = await app.query("commit").catch((error: pg.DatabaseError) => error);
    t.match(
      error,
      { code: "40001", message: /rolled back, because shard s2 could not confirm/ },
      "without a leader",
    );
    await writer.query("commit");
    await app.query(effect(far, "-7"));
    const ids = `select string_agg(id::text, ' ' order by id) from facts where k = ${far} and id between -7 and -5`;
    t.equal(await firstValue(app, ids), "-7 -5", "a session's earlier commit there needs no leader");
  });
});
