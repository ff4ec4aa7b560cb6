// needs: postgres
/** After an error of the gateway's own, a session is in a state in which PostgreSQL could have left it. */
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import t, { type Test } from "tap";
import { closeBarrier } from "./lib/barrier.ts";
import type { RawClient, Received } from "./lib/raw-client.ts";
import { extended, readable, type Scene, scene, told, unsynced, wire } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
await postgres.sql("create table legs (n int)");
const { query, parse, bind, execute, sync, flush } = wire;
const insert = "insert into legs values (1)";
const takeRows = async () =>
  Number(await postgres.sql("with gone as (delete from legs returning 1) select count(*) from gone"));

/** Tags, the codes of errors, and the status of each ReadyForQuery. */
const outline = (received: readonly Received[]): string =>
  received
    .filter(({ type }) => "CEZ".includes(type))
    .map((each) => (each.type === "E" ? told([each]).slice(1) : each.body.toString().replace("\0", "")))
    .join(" ");

async function ask(client: RawClient, ...messages: Buffer[]): Promise<string> {
  client.send(...messages);
  return outline(await client.until(1));
}

/** The server gets none of the messages, and its connection ends when the gateway has sent `text`. */
async function loseWith({ proxy }: Scene, client: RawClient, text: string, ...messages: Buffer[]) {
  const before = proxy.passages.map((each) => each.sent.length);
  for (const each of proxy.passages) {
    each.stall();
  }
  client.send(...messages);
  const isSent = () => proxy.passages.some((each, index) => each.sent.includes(text, before[index]));
  await poll(isSent, { what: text, timeoutMs: 60_000 });
  for (const each of proxy.passages) {
    each.lose();
  }
}

async function loseIdle({ proxy, gateway }: Scene) {
  for (const each of proxy.passages) {
    each.lose();
  }
  const isLost = () =>
    [...gateway.worker.clients.values()].every(({ branch }) => branch.server === undefined);
  await poll(isLost, { what: "the loss", timeoutMs: 60_000 });
}

async function connected(t: Test, overrides = {}) {
  const setting = await scene(t, postgres, overrides);
  const client = await setting.login();
  await client.query("select");
  return { setting, client };
}

t.test("a transaction whose beginning finds no connection stores nothing", async (t) => {
  const { setting, client } = await connected(t, { pool: { size: 1 } });
  const hog = await setting.login();
  await ask(client, parse("b", "begin"), sync());
  const [pool] = setting.gateway.worker.pools.values();
  const beginnings: [Buffer[], string, string][] = [
    [[query("begin")], "BEGIN T", "57P03"],
    [[query("start transaction isolation level serializable")], "START TRANSACTION T", "57P03"],
    [[query(`begin; ${insert}`)], "57P03 E", "25P02"],
    [[query(`${insert}; commit; begin`)], "57P03 E", "25P02"],
    [[extended("begin")], "57P03 E", "25P02"],
    [[unsynced("begin"), extended(insert)], "57P03 E", "25P02"],
    [[unsynced("select"), parse("x", "begin"), bind("p", "x"), execute("p"), sync()], "57P03 E", "25P02"],
    [[bind("", "b"), execute(""), sync()], "57P03 E", "25P02"],
  ];
  const refused = async (messages: Buffer[]) => {
    await hog.query("begin");
    pool?.limit({ ...pool.limits, waitMs: 20 });
    const answer = await ask(client, ...messages);
    pool?.limit({ ...pool.limits, waitMs: 60_000 });
    await hog.query("commit");
    return answer;
  };
  for (const [messages, first, next] of beginnings) {
    const answers = [await refused(messages), await ask(client, query(insert))];
    answers.push(await ask(client, extended(insert)), await ask(client, extended("commit")));
    t.same([answers, await takeRows()], [[first, `${next} E`, "25P02 E", "ROLLBACK I"], 0]);
  }
  for (const whole of [[query(insert)], [unsynced("begin"), unsynced(insert), extended("commit")]]) {
    const answers = [await refused(whole), await ask(client, query(insert))];
    t.same([answers, await takeRows()], [["57P03 I", "INSERT 0 1 I"], 1], "control: no block is left open");
  }
  t.equal(await refused([parse("c", "begin"), sync()]), "57P03 I");
  const late = [await ask(client, bind("", "c"), execute(""), sync()), await ask(client, query(insert))];
  t.same(late, ["40001 E", "25P02 E"], "a pipeline executes the BEGIN that it couldn't prepare");
  await client.query("rollback");
  t.equal(await ask(client, parse("c", "begin"), bind("", "c"), execute(""), sync()), "BEGIN T");
  await client.query("rollback");

  const unread = query(`begin; ${insert}; /* ${"x".repeat(5 << 20)} */`);
  t.same(
    [await refused([unread]), client.closed],
    ["57P03", true],
    "a text that can't be read ends the session",
  );
});

t.test("a BEGIN that is lost with its server still fails the rest of its transaction", async (t) => {
  const { setting, client } = await connected(t);
  await loseWith(setting, client, "legs", query("begin"), query(insert), extended(insert), query("commit"));
  t.same([outline(await client.until(4)), await takeRows()], ["BEGIN T 08007 E 08006 E 08006 I", 0]);

  await client.query("begin");
  await loseWith(setting, client, "legs", query(`commit; begin; ${insert}`));
  t.same([outline(await client.until(1)), await ask(client, query(insert))], ["08007 E", "25P02 E"]);
  await client.query("rollback");

  client.send(unsynced("begin"), flush());
  await client.find("C");
  await loseIdle(setting);
  t.same([await ask(client, extended(insert)), await ask(client, query(insert))], ["40001 E", "25P02 E"]);
  await client.query("rollback");

  await client.query("select");
  await loseWith(setting, client, "begin", parse("", "begin"), flush());
  await client.find("E");
  t.equal(await ask(client, bind("", ""), execute(""), sync()), "E", "its Execute comes after the error");
  t.same([await ask(client, query(insert)), await takeRows()], ["25P02 E", 0]);
});

t.test("a text that only the server can parse ends the session if it may have begun a block", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("set standard_conforming_strings = off");
  await loseWith(setting, client, "legs", query(`begin; ${insert}; select 'it\\'s'`));
  t.same([outline(await client.until(1)), client.closed], ["57P01", true]);
});

t.test("a pipeline is answered although a statement in front of it can't be prepared any more", async (t) => {
  const { setting, client } = await connected(t);
  await postgres.sql("create table dropped (n int)");
  await ask(client, parse("s", "select n from dropped"), sync());
  await postgres.sql("drop table dropped");
  for (const pool of setting.gateway.worker.pools.values()) {
    setting.gateway.worker.options.transport.turn(() => pool.reconnect());
  }
  client.send(bind("", "s"), execute(""), sync(), query("begin"), query(`${insert}; select pg_sleep(600)`));
  t.equal(outline(await client.until(2)), "42P01 I BEGIN T");
  await loseIdle(setting);
  t.same([outline(await client.until(1)), await ask(client, query(insert))], ["40001 E", "25P02 E"]);
  await postgres.sql(
    "select pg_terminate_backend(pid, 60000) from pg_stat_activity where wait_event = 'PgSleep'",
  );
});

t.test("the gateway's own statements leave the unnamed portal open", async (t) => {
  const { client } = await connected(t);
  await client.query("begin");
  await ask(client, parse("rows", "select generate_series(1, 3)"), bind("", "rows"), execute("", 1), sync());
  const prepares = [parse("", "prepare p as select"), bind("q", ""), execute("q"), sync()];
  t.equal(await ask(client, ...prepares), "PREPARE T");
  t.equal(await ask(client, execute(""), sync()), "SELECT 2 T");
});

t.test("a first EXECUTE that the server skips leaves the named statements as they were", async (t) => {
  for (const before of ["select", "set local search_path = pg_catalog"]) {
    const { client } = await connected(t);
    await ask(client, parse("kept", "select 1"), parse("closed", "select 2"), sync());
    await client.query(`begin; ${before}`);
    const skipped = [wire.closeStatement("closed"), parse("closed", "execute p")];
    t.equal(await ask(client, bind("", "unknown"), ...skipped, sync()), "26000 E");
    await client.query("rollback");
    for (const name of ["closed", "kept"]) {
      t.equal(
        await ask(client, bind("", name), execute(""), sync()),
        "SELECT 1 I",
        `${name}, after ${before}`,
      );
    }
  }
});

t.test("DEALLOCATE ALL counts for the messages that are sent with it", async (t) => {
  for (const before of ["select", "set local search_path = pg_catalog"]) {
    for (const [next, wanted] of [
      [[], "DEALLOCATE ALL 26000 E"],
      [[parse("s", "select 2")], "DEALLOCATE ALL SELECT 1 T"],
    ] as const) {
      const { client } = await connected(t);
      await ask(client, parse("s", "select 1"), sync());
      await client.query(`begin; ${before}`);
      const messages = [unsynced("deallocate all"), ...next, bind("", "s"), execute(""), sync()];
      t.equal(await ask(client, ...messages), wanted, before);
    }
  }
});

t.test("an Execute of the portal that a failed query has left doesn't crash the server", async (t) => {
  const { client } = await connected(t);
  // The plan is large, so that its memory is given back after the error.
  await client.query(`begin; ${"select 1 union all ".repeat(500)} select 1 / (random() * 0)::int`);
  t.equal(await ask(client, execute(""), sync()), "25P02 E");
  t.equal(await ask(client, query("rollback")), "ROLLBACK I");
});

t.test("a banned query that begins a block fails that block", async (t) => {
  const { setting, client } = await connected(t);
  const text = `begin; ${insert}`;
  await client.query(text);
  await client.query("rollback");
  const operator = await setting.gateway.client({ database: "quorate" });
  const { rows } = await operator.query("show queries");
  await operator.query(`ban query ${rows.find((row) => /^begin ?; insert/i.test(row.query)).fingerprint}`);
  await operator.end();
  for (const before of ["", "select pg_sleep(0.05)", "select pg_advisory_lock(1)"]) {
    client.send(query(before), query(text), query(insert), query("commit"));
    t.match(outline(await client.until(4)), /I 57000 E 25P02 E ROLLBACK I$/, before);
  }
  t.equal(await takeRows(), 0);
});

t.test("the time limit of a request doesn't cancel a long pipeline of short ones", async (t) => {
  const { setting, client } = await connected(t);
  const [session] = setting.gateway.worker.clients.values();
  client.send(query("select pg_sleep(0.05)"), query("select pg_sleep(0.05)"), query("select pg_sleep(600)"));
  await client.until(1);
  await poll(() => session?.branch.server?.ledger.length === 1, {
    what: "the last request",
    timeoutMs: 60_000,
  });
  t.ok(
    (session?.activity.requestSinceMs ?? 0) > (session?.activity.arrivedAtMs ?? 0),
    "its time starts anew",
  );
  await postgres.sql(
    "select pg_terminate_backend(pid, 60000) from pg_stat_activity where wait_event = 'PgSleep'",
  );
});

t.test("a ROLLBACK that is lost with its server has ended the transaction", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("begin");
  await loseWith(setting, client, "rollback", query("rollback"));
  t.equal(outline(await client.until(1)), "ROLLBACK I");
});

t.test("a lost request whose Parse had to fail hasn't run the statement of that name", async (t) => {
  const { setting, client } = await connected(t);
  await ask(client, parse("s", "rollback"), sync());
  await client.query("begin");
  await loseWith(setting, client, "legs", parse("s", insert), bind("", "s"), execute(""), sync());
  t.equal(outline(await client.until(1)), "40001 E");
});

t.test("a name that once meant ROLLBACK doesn't end a lost transaction by mistake", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("begin");
  await ask(client, parse("s", "rollback"), bind("q", "s"), sync());
  await loseIdle(setting);
  t.equal(await ask(client, parse("", insert), bind("q", ""), sync()), "40001 E");
  t.equal(await ask(client, execute("q"), sync()), "25P02 E", "a portal that was bound anew");
  t.equal(await ask(client, bind("", "s", ["1"]), execute(""), sync()), "08P01 E", "a Bind with values");
});

t.test("a Bind of COMMIT that the server has skipped doesn't end a lost transaction", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("begin");
  await ask(client, parse("s", "commit"), sync());
  await ask(client, parse("s", "select"), bind("", "s"), sync());
  await loseIdle(setting);
  t.equal(await ask(client, execute(""), sync()), "25P02 E");
});

t.test("no transaction is chained to a lost one", async (t) => {
  for (const message of [query("rollback and chain"), extended("commit and chain")]) {
    const { setting, client } = await connected(t);
    await client.query("begin");
    await loseIdle(setting);
    t.same([await ask(client, message, query(insert)), await takeRows()], ["57P01", 0]);
  }
});

t.test("a Parse or a Close that was never answered leaves no trace", async (t) => {
  const { setting, client } = await connected(t);
  const run = (name: string) => [bind("", name), execute(""), sync()];
  await ask(client, parse("old", "select 1"), sync());
  await client.query("begin");
  await loseWith(setting, client, "legs", wire.closeStatement("old"), parse("new", insert), ...run("new"));
  t.equal(outline(await client.until(1)), "40001 E");
  await client.query("rollback");
  t.equal(await ask(client, ...run("new")), "26000 I");
  t.equal(await ask(client, parse("new", insert), ...run("new")), "INSERT 0 1 I");
  t.equal(await ask(client, ...run("old")), "SELECT 1 I");
  await takeRows();

  await loseWith(setting, client, "S", ...run("old").slice(0, 2), wire.closeStatement("old"), sync());
  t.equal(outline(await client.until(1)), "SELECT 1 I", "a repeated request finds what it closes later");
});

t.test("a request isn't repeated without the message that fails it", async (t) => {
  const { setting, client } = await connected(t);
  await loseWith(setting, client, "_none", unsynced("select 1"), wire.describe("S", "unknown"), sync());
  t.equal(outline(await client.until(1)), "08007 I");
});

t.test("a rollback to a savepoint of a lost transaction gets the error that can be retried", async (t) => {
  const { setting, client } = await connected(t);
  for (const send of [query, extended]) {
    for (const work of ["select", "select 1 / 0"]) {
      await client.query(`begin; savepoint a; ${work}`);
      await loseIdle(setting);
      const answers = [];
      for (const text of [insert, insert, "rollback to a", "release a", "commit"]) {
        answers.push(await ask(client, send(text)));
      }
      const first = work === "select" ? "40001 E" : "25P02 E";
      t.same(answers, [first, "25P02 E", "40001 E", "40001 E", "40001 I"]);
    }
  }
});

t.test("the client hears that the settings of a lost transaction are undone", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("set application_name = 'before'");
  await client.query("begin; set timezone = 'Asia/Tokyo'; commit; begin; set application_name = 'inside'");
  await loseIdle(setting);
  const reports = readable(await client.query("rollback")).filter((line) => line.startsWith("S "));
  t.same(reports, ["S application_name=before="]);
});

t.test("a session ends with its server if its pipeline has committed a temporary table", async (t) => {
  const create = "create temp table scratch (a int)";
  for (const texts of [[create, "begin"], [`begin; ${create}; commit; begin`]]) {
    const { setting, client } = await connected(t);
    client.send(...texts.map((text) => query(text)));
    await client.until(texts.length);
    await loseIdle(setting);
    t.equal(await ask(client, query("rollback")), "57P01");
  }
});

t.test("a pinned session ends with its server, also while a description is asked for", async (t) => {
  const { setting, client } = await connected(t);
  await ask(client, parse("", "select 'described'"), sync());
  await ask(client, parse("t", "create temp table scratch (a int)"), bind("", "t"), execute(""), sync());
  const [session] = setting.gateway.worker.clients.values();
  await poll(() => session?.branch.pinning.none === false, { what: "the pin", timeoutMs: 60_000 });
  await loseWith(setting, client, "described", bind("", ""), execute(""), sync());
  t.equal(outline(await client.until(1)), "57P01");
});

t.test("a session ends with its server if a part of its DateStyle is known only there", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("set datestyle = german");
  await client.query("begin; set datestyle = ymd; commit and chain");
  await loseIdle(setting);
  t.equal(await ask(client, query("rollback")), "57P01");
});

t.test("a repeated request continues after it has waited for a description", async (t) => {
  const { setting, client } = await connected(t);
  await ask(client, parse("b", "begin"), parse("s", "select 1"), sync());
  await loseWith(setting, client, "S", bind("", "b"), bind("q", "s"), execute("q"), sync());
  t.equal(outline(await client.until(1)), "SELECT 1 I");
});

t.test("a BEGIN that was never prepared doesn't fail the request before it", async (t) => {
  const { setting, client } = await connected(t);
  await loseWith(setting, client, "begin", parse("b", "begin"), flush());
  await client.find("E");
  await ask(client, sync());
  client.send(extended(insert), unsynced(insert), bind("", "b"), execute(""), sync());
  t.same([outline(await client.until(2)), await takeRows()], ["INSERT 0 1 I 57P01", 1]);
});

t.test(
  "a message that waits for the answers in front of it isn't forgotten when a COPY begins",
  async (t) => {
    const copy = "copy legs from stdin";
    for (const messages of [
      [parse("s", copy), bind("", "s"), execute(""), sync(), parse("t", "select"), sync()],
      [query(copy), query("prepare p as select")],
    ]) {
      const { client } = await connected(t);
      client.send(...messages);
      t.match(outline(await client.until(1)), /^08P01/);
    }
  },
);

t.test("a lost query has dropped the unnamed statement", async (t) => {
  const { setting, client } = await connected(t);
  await client.query("begin");
  await ask(client, parse("", insert), sync());
  await loseWith(
    setting,
    client,
    "rollback",
    bind("", ""),
    execute(""),
    extended("select"),
    query("rollback"),
  );
  t.equal(outline(await client.until(2)), "40001 E ROLLBACK I");
  t.same([await ask(client, bind("", ""), execute(""), sync()), await takeRows()], ["26000 I", 0]);
});

t.test("a BEGIN that a server's error has skipped is as unknown as on a direct connection", async (t) => {
  const { setting, client } = await connected(t);
  client.send(unsynced("select 1 / 0"), flush());
  await client.find("E");
  await loseIdle(setting);
  await ask(client, parse("b", "begin"), sync());
  t.equal(await ask(client, bind("", "b"), execute(""), sync()), "26000 I");
});

t.test("a request that can't be repeated after all keeps the answers that it has had", async (t) => {
  const { setting, client } = await connected(t);
  const barrier = await closeBarrier(postgres);
  const messages = [
    wire.closeStatement("s"),
    parse("s", "select 1"),
    flush(),
    extended("select from barrier"),
  ];
  client.send(...messages);
  await client.find("1");
  const [pool] = setting.gateway.worker.pools.values();
  pool?.limit({ ...pool.limits, waitMs: 20 });
  setting.proxy.close();
  await loseIdle(setting);
  t.equal(told(await client.until(1)), "E08007 Z");
  await barrier.open();
});

t.test("a huge error or notice is shortened, and the session goes on", async (t) => {
  const { client } = await connected(t);
  await client.query("begin; savepoint a");
  for (const send of [query, extended]) {
    client.send(send("select repeat('é', 9 << 20)::int"));
    const answer = await client.until(1);
    t.equal(outline(answer), "22P02 E");
    const text = readable(answer).find((line) => line.startsWith("E")) ?? "";
    t.ok(text.length < 1 << 20 && text.endsWith("éé..."), "it ends with a whole character");
    t.equal(await ask(client, query("rollback to a")), "ROLLBACK T");
  }
  const notice = "do $$ begin raise notice 'n' using detail = repeat('x', 17 << 20), hint = 'last'; end $$";
  const answer = await client.query(notice);
  t.same([told(answer), readable(answer)[0]?.includes("xx...|Hlast")], ["N C Z", true]);
});
