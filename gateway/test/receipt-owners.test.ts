// needs: postgres
/** A receipt belongs to the transaction of its request, and one lost connection doesn't cost others their outcome. */
import { poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import t from "tap";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { type Passage, startProxy } from "./lib/proxy.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { extended, told, unsynced } from "./lib/scene.ts";

const cluster = await makeCluster({ nodes: 1, settings: ["fsync = off", "wal_keep_size = 0"] });
t.teardown(() => cluster.dispose());
const server = cluster.node("n1");
await server.start();
await cluster.lead("n1", 2, "n1", []);
await server.sql(`create extension quorate; create table t (a int); create table logins (a int);
  create procedure half() language plpgsql as $$ begin commit; insert into t values (1 / 0); end $$`);

/** The answer that has this text is lost with its connection. */
let losing: string | undefined;
const proxy = await startProxy(`${server.socketDirectory}/.s.PGSQL.5432`, {
  cut(chunk) {
    const cuts = losing !== undefined && chunk.includes(losing);
    losing = cuts ? undefined : losing;
    return cuts;
  },
});
t.teardown(() => proxy.close());
const view: View = {
  leader: { node: "n1", term: 2, host: "127.0.0.1", port: proxy.port },
  holding: false,
  followers: [],
};
const leaders = new SettableLeaderSource(view);
const gateway = await startTestGateway({ host: "127.0.0.1", port: 1 }, { pool: { waitMs: 60_000 } }, leaders);
t.teardown(() => gateway.close());

const { query, sync, flush } = wire;
const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
const takeRows = async () =>
  Number(await server.value("with gone as (delete from t returning 1) select count(*) from gone"));
const passageOf = (text: string) => proxy.passages.findLast((each) => each.sent.includes(text)) as Passage;
const insert = "insert into t values (1)";

t.test("the transactions within a procedure or a utility count only if they have written", async (t) => {
  const client = await login();
  losing = "division by zero";
  t.equal(told(await client.query("call half()")), "E40001 Z");
  await server.sql(insert);
  losing = "ANALYZE";
  t.equal(
    told(await client.query("analyze t, logins")),
    "E08007 Z",
    "the first table's statistics are committed",
  );
  await takeRows();
  client.close();
});

t.test("COMMIT PREPARED and ROLLBACK PREPARED get their true outcome", async (t) => {
  const client = await login();
  const prepare = () => client.query(`begin; ${insert}; prepare transaction 'p'`);
  const ask = async (message: Buffer, lost: string) => {
    losing = lost;
    client.send(message);
    const answer = readable(await client.until(1, 60_000));
    t.equal(losing, undefined, "the answer was lost");
    return answer.map((line) => /\|C(\w{5})\|/.exec(line)?.[1] ?? line).slice(-2);
  };
  for (const send of [query, extended]) {
    for (const [verb, rows] of [
      ["COMMIT", 1],
      ["ROLLBACK", 0],
    ] as const) {
      await prepare();
      const answer = await ask(send(`${verb} prepared 'p'`), `${verb} PREPARED`);
      t.same([answer, await takeRows()], [[`C ${verb} PREPARED\0`, "Z I"], rows]);
    }
    t.same(await ask(send("commit prepared 'p'"), "does not exist"), ["08006", "Z I"]);
  }

  await client.query(`begin; ${insert} /* both */`);
  const stalled = passageOf("/* both */");
  stalled.stall();
  client.send(query("prepare transaction 'p'"), query("commit prepared 'p'"));
  await poll(() => stalled.sent.split("/* both */")[1]?.includes("commit prepared"), {
    what: "the pipeline",
    timeoutMs: 60_000,
  });
  stalled.lose();
  t.equal(told(await client.until(2, 60_000)), "E40001 Z E08006 Z", "what was never prepared is rolled back");

  await client.query(`begin; ${insert} /* at once */`);
  const together = passageOf("/* at once */");
  together.stall();
  client.send(query("prepare transaction 'p'; commit prepared 'p' /* lost */"));
  await poll(() => together.sent.includes("/* lost */"), { what: "the request", timeoutMs: 60_000 });
  together.lose();
  t.equal(told(await client.until(1, 60_000)), "E40001 Z", "also if one request has both");

  await server.sql("create role stranger login");
  await prepare();
  const stranger = await RawClient.login(gateway.port, { user: "stranger", database: "postgres" });
  await stranger.query("select");
  const passages = proxy.passages.filter((each) => each.sent.includes("stranger"));
  const text = "commit prepared 'p' /* refused */";
  for (const each of passages) {
    // Only the answer to this text is lost.
    each.up.prependListener("data", () => void (each.sent.includes(text) && each.down.cork()));
  }
  stranger.send(query(text));
  await server.untilValue(
    "select state from pg_stat_activity where usename = 'stranger' and query ~ '^commit'",
    "idle",
  );
  await client.query("commit prepared 'p'");
  passageOf(text).lose();
  t.equal(told(await stranger.until(1, 60_000)), "E08006 Z", "another session's success isn't its own");
  await takeRows();
  stranger.close();
  client.close();
});

/** Each client has an insert in flight, which has committed, when all connections are lost. */
async function loseAllWith(clients: readonly RawClient[], text: string): Promise<string[]> {
  const keeper = await server.connect();
  await keeper.query("begin; lock logins");
  for (const each of clients) {
    each.send(query(`insert into logins values (1) /* ${text} */`));
  }
  await server.untilValue("select count(*) from pg_locks where not granted", String(clients.length));
  const had = Number((await keeper.query("select count(*) from logins")).rows[0].count);
  const passages = proxy.passages.filter((each) => each.sent.includes(text));
  for (const each of passages) {
    each.up.pause();
  }
  await keeper.query("commit");
  await server.untilValue("select count(*) from logins", String(had + clients.length));
  gateway.worker.options.transport.turn(() => {
    for (const { branch } of gateway.worker.clients.values()) {
      branch.server?.lose("lost");
    }
  });
  return Promise.all(clients.map(async (each) => told(await each.until(1, 120_000))));
}

t.test("a read that is older than the log doesn't cost other clients their outcome", async (t) => {
  const [report, ...clients] = await Promise.all([login(), login(), login()]);
  report.send(query("select pg_sleep(600)"));
  await server.untilValue("select count(*) from pg_stat_activity where wait_event = 'PgSleep'", "1");
  for (let round = 0; round < 3; round++) {
    await server.sql("insert into logins values (0); select pg_switch_wal()");
    await server.sql("checkpoint");
  }
  const commitLsn = BigInt((await server.value("select (pg_current_wal_flush_lsn() - '0/0')::text")) ?? 0);
  leaders.set({ ...view, commitLsn });
  t.same(await loseAllWith(clients, "beside a report"), ["C Z", "C Z"]);
  for (const each of [report, ...clients]) {
    each.close();
  }
});

t.test("nor do the many answers that a neighbour hasn't read", async (t) => {
  const [slow, ...clients] = await Promise.all([login(), login(), login()]);
  const requests = 1_300;
  await slow.query("begin; select /* slow */");
  const passage = passageOf("/* slow */");
  passage.up.removeAllListeners("data").resume(); // as if the answers filled the buffers on the way
  slow.send(query("commit"), ...Array(requests).fill(query(`${insert} returning repeat('x', 7000)`)));
  await server.untilValue("select count(*) from t", String(requests));
  t.same(await loseAllWith(clients, "beside a pipeline"), ["C Z", "C Z"]);
  t.equal(await takeRows(), requests);
  for (const each of [slow, ...clients]) {
    each.close();
  }
});

// This comes last, because the gateway goes on pinning its clients for a while after the login trigger is gone.
t.test("no transaction that a backend begins by itself counts for a lost request", async (t) => {
  await server.sql(`create function greet() returns event_trigger language plpgsql as
    $$ begin insert into logins values (1); end $$`);
  const invalidations =
    "do $$ begin for i in 1..400 loop create table x (a text); drop table x; end loop; end $$";
  const kinds: Record<string, { before?: string; inSession?: string; meanwhile?: string; after?: string }> = {
    "dropping temporary tables at the exit": { inSession: "create temporary table scratch (a int)" },
    "reading notifications": { inSession: "listen c", meanwhile: "notify c" },
    "catching up with invalidations": { meanwhile: invalidations },
    "a login trigger": {
      before: "create event trigger greet on login execute function greet()",
      after: "drop event trigger greet",
    },
  };
  let round = 0;
  for (const [name, { before, inSession, meanwhile, after }] of Object.entries(kinds)) {
    await server.sql(before ?? "select");
    for (const end of [sync(), query("commit")]) {
      for (const pool of gateway.worker.pools.values()) {
        gateway.worker.options.transport.turn(() => pool.reconnect());
      }
      const client = await login();
      await client.query(inSession ?? "select");
      await server.sql(meanwhile ?? "select");
      const text = `${insert} /* ${round++} */`;
      if (end.equals(sync())) {
        client.send(unsynced(text), flush());
        await client.find("C");
      } else {
        await client.query(`begin; ${text}`);
      }
      const passage = passageOf(text);
      passage.stall();
      client.send(end);
      await poll(() => passage.holds, { what: "the end of the transaction", timeoutMs: 60_000 });
      passage.lose();
      const answer = readable(await client.until(1, 60_000)).join();
      t.match(answer, /committed nothing|Nothing was committed/, name);
      t.equal(await takeRows(), 0);
      client.close();
    }
    await server.sql(after ?? "select");
  }
});
