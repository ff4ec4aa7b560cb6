// needs: postgres
/** A request's answer is lost with its connection or its leader, and the client still learns what has happened. */
import { poll } from "@quorate/common";
import type { Server } from "@quorate/lab/servers/cluster.ts";
import { untilApplied } from "@quorate/lab/servers/dropped-tail.ts";
import { ask, startRest } from "@quorate/lab/servers/rest.ts";
import { freezeReceiver, majority, threeNodes, untilWaiting } from "@quorate/lab/servers/three-nodes.ts";
import t from "tap";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { type Passage, startProxy } from "./lib/proxy.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { answerOf, extended, told, unsynced } from "./lib/scene.ts";

const cluster = await threeNodes(t, majority, ["fsync = off"]);
const [n1, n2, n3] = cluster.servers as [Server, Server, Server];
await n1.sql(`create table u (a int unique deferrable initially deferred); insert into u values (1);
  create function add(n int) returns int language sql as 'insert into t values (n) returning a';
  create procedure twice() language plpgsql as $$ begin insert into t values (1); commit; insert into t values (1); end $$;
  create function also() returns trigger language plpgsql as $$ begin update u set a = a where false; return null; end $$;
  create constraint trigger also after insert on t deferrable initially deferred for each row execute function also();
  create view ruled as select a from t; create rule r as on update to ruled do instead insert into t values (1)`);

/** The gateway gets `bytes` more of the next answers. Its connection ends when the server has sent `requests` of them. */
let cutting: { bytes: number; requests: number; isOf?: (each: Passage) => boolean } | undefined;
let passage: Passage;
const proxy = await startProxy(`${n1.socketDirectory}/.s.PGSQL.5432`, {
  cut(_, present) {
    passage = present;
    return false;
  },
  change(chunk) {
    if (cutting === undefined || cutting.isOf?.(passage) === false) {
      return passage.down.writableEnded ? Buffer.alloc(0) : chunk;
    }
    const passed = chunk.subarray(0, cutting.bytes);
    const { down } = passage;
    cutting.bytes -= passed.length;
    cutting.requests -= chunk.toString("latin1").split("Z\0\0\0\x05").length - 1;
    if (cutting.requests <= 0) {
      cutting = undefined;
      process.nextTick(() => down.end());
    }
    return passed;
  },
});
t.teardown(() => proxy.close());

const at = (server: Server, term: number): View => ({
  leader: { node: server.id, term, host: server.socketDirectory, port: 5432 },
  holding: false,
  followers: [],
});
const nobody: View = { leader: undefined, holding: false, followers: [] };
const throughProxy = { ...nobody, leader: { node: "n1", term: 2, host: "127.0.0.1", port: proxy.port } };
const leaders = new SettableLeaderSource(throughProxy);
const gateway = await startTestGateway({ host: "127.0.0.1", port: 1 }, { pool: { waitMs: 60_000 } }, leaders);
t.teardown(() => gateway.close());

const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
const rows = async (server = n1) => Number(await server.value("select count(*) from t"));
const { query } = wire;

type Case = { before?: string[]; send: Buffer[]; requests?: number; adds: number };

/** With a new connection each time, on which no statement is prepared yet. */
async function run({ before = [], send, requests = 1 }: Case, bytes?: number) {
  for (const pool of gateway.worker.pools.values()) {
    gateway.worker.options.transport.turn(() => pool.reconnect());
  }
  const client = await login();
  for (const text of ["select", ...before]) {
    await client.query(text);
  }
  const had = await rows();
  // Meanwhile the gateway may also get answers on another connection, which must not use up the cut.
  const sentBefore = new Map(proxy.passages.map((each) => [each, each.sent.length]));
  const texts = send.flatMap((each) => each.toString("latin1", 5).match(/[a-z][ -~]{2,}/)?.[0] ?? []);
  const isOf = (each: Passage) => texts.some((text) => each.sent.includes(text, sentBefore.get(each)));
  cutting = bytes === undefined ? undefined : { bytes, requests, isOf };
  client.send(...send);
  const answer = await client.until(requests, 60_000);
  const next = told(await client.query("select").catch(() => []));
  client.close();
  return { answer, adds: (await rows()) - had, next, hasEnded: !next.includes("Z") };
}

t.test("what has committed is answered as if nothing had been lost", async (t) => {
  const insert = "insert into t values (1), (2)";
  const cases: Record<string, Case> = {
    "an insert": { send: [query(insert)], adds: 2 },
    "with RETURNING": { send: [query(`${insert} returning a, 'x'`)], adds: 2 },
    "in the extended protocol": { send: [extended(`${insert} returning a`)], adds: 2 },
    "a read that writes": { send: [query("select add(5) from generate_series(1, 3)")], adds: 3 },
    "several statements": { send: [query(`${insert}; select 7; ${insert}`)], adds: 4 },
    "a block in one query": { send: [query(`begin; ${insert}; commit; /* a /* b */ */ -- done`)], adds: 2 },
    "a rule of another kind": { send: [query("update ruled set a = 1 where false; select add(1)")], adds: 1 },
    "a definition": { send: [query("comment on table t is 'rows'")], adds: 0 },
    "a procedure that commits": { send: [query("call twice()")], adds: 2 },
    "only a notification": { send: [query("select pg_notify('c', '')")], adds: 0 },
    COMMIT: { before: ["begin", insert], send: [query("commit")], adds: 2 },
    "a COMMIT that undoes a reported setting": {
      before: ["begin", "set local datestyle = german", insert],
      send: [query("commit")],
      adds: 2,
    },
    "an extended COMMIT": { before: ["begin", insert], send: [extended("end")], adds: 2 },
    "a block before one Sync": { send: [unsynced("begin"), unsynced(insert), extended("commit")], adds: 2 },
    "a pipeline": { send: [extended(insert), query(`${insert} returning a`)], requests: 2, adds: 4 },
  };
  for (const [name, each] of Object.entries(cases)) {
    const whole = await run(each);
    const length = whole.answer.reduce((sum, { body }) => sum + 5 + body.length, 0);
    for (const bytes of new Set([0, length >> 1, length - 3])) {
      const { answer, adds, next } = await run(each, bytes);
      const wanted = [readable(whole.answer), each.adds, "T D C Z"];
      t.same([readable(answer), adds, next], wanted, `${name}, after ${bytes} of ${length} bytes`);
    }
  }
});

t.test("a long answer is completed if no more than its end is missing", async (t) => {
  const long = { send: [query("select add(1), repeat('x', 100000)")], adds: 1 };
  const whole = readable((await run(long)).answer);
  t.same(readable((await run(long, 95_000)).answer), whole, "in the middle of a row");
  const { answer, adds } = await run(long, 0);
  t.same([told(answer), adds], ["E08007 Z", 1]);
  t.match(readable(answer)[0], /was committed/);
});

t.test("what has not committed is repeated, or called rolled back", async (t) => {
  const failing = { before: ["begin", "insert into u values (1)"], send: [query("commit")], adds: 0 };
  const lost = await run(failing, 0);
  t.same([readable(lost.answer).at(-1), told(lost.answer), lost.next], ["Z I", "E40001 Z", "T D C Z"]);
  const alone = await run({ send: [query("insert into u values (add(1))")], adds: 0 }, 0);
  t.same([told(alone.answer), alone.adds], ["E23505 Z", 0], "a single statement gets its own error");
  const second = [extended("insert into t values (1)"), extended("select add(1) / 0"), query("select 1")];
  const piped = await run({ send: second, requests: 3, adds: 1 }, 0);
  t.same([told(piped.answer), piped.adds], ["1 2 C Z E40001 Z E40001 Z", 1]);
});

t.test("a query whose error the client has got is never repeated", async (t) => {
  await n1.sql("create sequence tries");
  const send = [query("insert into t values (1 / (nextval('tries') % 2 - 1))")];
  const [error] = (await run({ send, adds: 0 })).answer;
  await n1.sql("select nextval('tries')");
  const { answer, adds } = await run({ send, adds: 0 }, 5 + (error?.body.length ?? 0));
  t.same([told(answer), adds], ["E22012 Z", 0]);
});

t.test("a request that has committed a part is neither a success nor rolled back", async (t) => {
  for (const send of [
    [query("begin; select add(1); commit; select add(1) / 0")],
    [
      unsynced("begin"),
      unsynced("select add(1)"),
      unsynced("commit"),
      extended("insert into u values (add(1))"),
    ],
    [unsynced("begin"), unsynced("select add(1)"), unsynced("commit"), query("select add(1) / 0")],
    [query("do $$ begin perform add(1); commit; perform add(1) / 0; end $$")],
  ]) {
    for (const bytes of [0, 60]) {
      const { answer, adds } = await run({ send, adds: 1 }, bytes);
      t.same([told(answer).slice(-8), adds], ["E08007 Z", 1]);
    }
  }
});

t.test("a request isn't called committed because the one before it has committed and failed", async (t) => {
  const first = query("begin; insert into t values (1); commit; select 1 / 0");
  const failed = (await run({ send: [first], adds: 1 })).answer.slice(0, -1);
  const bytes = failed.reduce((sum, { body }) => sum + 5 + body.length, 0);
  const { answer, adds } = await run({ send: [first, query("select 2")], requests: 2, adds: 1 }, bytes);
  t.same([told(answer), adds], ["C C C E22012 Z E40001 Z", 1]);
  const pinned = await run({ before: ["select pg_advisory_lock(8)"], send: [first], adds: 1 }, bytes);
  t.match(readable(pinned.answer).at(-1), /57P01.*was committed/, "nor is that one called rolled back");
});

t.test("no session continues without the state that a lost transaction has committed", async (t) => {
  const insert = "insert into t values (1)";
  for (const sets of ["set work_mem = '1MB'", "select set_config('a.' || 'b', 'c', false)"]) {
    const before = await run({ send: [query(sets), query(insert)], requests: 2, adds: 1 }, 0);
    t.same([before.hasEnded, before.adds], [true, 1], `${sets}, in an earlier request`);
    const within = await run({ send: [query(`begin; ${sets}; commit; ${insert}`)], adds: 1 }, 0);
    t.same([within.hasEnded, within.adds], [true, 1], `${sets}, in the same request`);
  }
});

t.test("a session ends if its lost transaction has begun with state that no rollback removes", async (t) => {
  const sets = "select set_config('a.' || 'b', 'c', false)";
  for (const before of [
    ["begin", sets, "commit and chain"],
    ["begin; create temp table scratch (a int); commit; begin"],
    ["begin", "listen news", "select pg_advisory_lock(7)"],
  ]) {
    t.ok((await run({ before, send: [query("select 1")], adds: 0 }, 0)).hasEnded, before.join("; "));
  }
  t.notOk(
    (await run({ before: ["begin", sets], send: [query("select 1")], adds: 0 }, 0)).hasEnded,
    "control",
  );
});

t.test("a repeated request doesn't send its notices twice", async (t) => {
  const send = [query("set local work_mem = '3MB'")];
  const [warning] = (await run({ send, adds: 0 })).answer;
  t.equal(told((await run({ send, adds: 0 }, 5 + (warning?.body.length ?? 0))).answer), "N C Z");
});

t.test("the transaction that is chained to an answered commit is called rolled back", async (t) => {
  const client = await login();
  await client.query("begin; insert into t values (1)");
  cutting = { bytes: 0, requests: 0 };
  client.send(unsynced("commit and chain"), wire.flush());
  t.equal(told([await client.next(), await client.next(), await client.next()]), "1 2 C");
  client.send(wire.sync(), query("insert into t values (1)"));
  t.equal(told(await client.until(2)), "Z E40001 Z");
  client.close();
});

t.test("a BEGIN that has not run doesn't hide the commit after it", async (t) => {
  const send = [query("select 1 / 0; begin"), query("insert into t values (1)")];
  const [first] = (await run({ send, requests: 2, adds: 1 })).answer;
  const { answer, adds } = await run({ send, requests: 2, adds: 1 }, 5 + (first?.body.length ?? 0) + 6);
  t.same([told(answer), adds], ["E22012 Z C Z", 1]);
});

t.test("a session whose state was lost gets its answer, and then ends", async (t) => {
  const { answer, adds } = await run(
    { send: [query("select add(1), set_config('a.b', 'c', false)")], adds: 1 },
    0,
  );
  t.match(told(answer), /^T D C Z( E57P01)?$/);
  t.equal(adds, 1);
  const send = [query("select add(1), set_config('a.b', 'c', false)"), query("commit")];
  const pipelined = await run({ before: ["begin"], send, requests: 2, adds: 1 }, 0);
  t.match(told(pipelined.answer), /^E08007 Z E08007 Z/, "also if its answer can't be restored");
  t.same([pipelined.hasEnded, pipelined.adds], [true, 1]);
  t.match(readable(pipelined.answer), [/was committed/]);
});

t.test("a process that has lost its connection can't commit later", async (t) => {
  const [client, keeper, had] = [await login(), await n1.connect(), await rows()];
  await client.query("select");
  await keeper.query("begin; lock t");
  const waiters = "select string_agg(pid::text, ',') from pg_locks where not granted";
  client.send(query("insert into t values (1)"));
  const first = await poll(async () => (await n1.value(waiters)) ?? undefined, {
    what: "it",
    timeoutMs: 60_000,
  });
  passage.lose();
  const isRepeated = async () => /^\d+$/.test((await n1.value(`${waiters} and pid <> ${first}`)) ?? "");
  await poll(isRepeated, { what: "the repeat", timeoutMs: 60_000 });
  await keeper.query("commit");
  t.same([told(await client.until(1)), (await rows()) - had], ["C Z", 1]);
  client.close();
});

t.test("the log doesn't show what a statement has returned", async (t) => {
  const from = await n1.value("select pg_current_wal_insert_lsn()::text");
  await run({ send: [query("insert into t values (1) returning reverse('terces ym')")], adds: 1 });
  const file = `pg_read_binary_file('pg_wal/' || pg_walfile_name('${from}'))`;
  t.equal(await n1.value(`select (position('qrcp' in ${file}) > 0)::text`), "true", "control");
  t.equal(await n1.value(`select position('my secret' in ${file})::text`), "0");
});

t.test("a database that can act outside doesn't get a write twice", async (t) => {
  await n1.sql("create foreign data wrapper w; create server s foreign data wrapper w");
  const write = await run({ send: [query("insert into u values (add(1))")], adds: 0 }, 0);
  const hidden = await run({ send: [query("select add(1) / 0")], adds: 0 }, 0);
  const read = await run({ send: [query("select 1")], adds: 0 }, 0);
  t.same(
    [write, hidden, read].map(({ answer }) => told(answer)),
    ["E40001 Z", "E40001 Z", "T D C Z"],
  );
  t.match(readable(write.answer)[0], /outside of the database/, "the hint doesn't call a repeat safe");
  await n1.sql("create foreign table remote (a int) server s");
  const unsure = await run({ send: [query("insert into u values (add(1))")], adds: 0 }, 0);
  const done = await run({ send: [query("select add(1)")], adds: 1 }, 0);
  const plain = await run({ send: [query("select 1")], adds: 0 }, 0);
  t.same(
    [unsure, done, plain].map(({ answer }) => told(answer)),
    ["E08007 Z", "T D C Z", "T D C Z"],
    "a foreign server commits before this one does",
  );
  await n1.sql("drop foreign data wrapper w cascade");
});

t.test("a REST write gets its true outcome", async (t) => {
  await n1.sql(`create role authenticator login noinherit; create role anon; grant anon to authenticator;
    create table notes (id uuid default gen_random_uuid(), body text unique deferrable initially deferred);
    grant all on notes to anon`);
  const server = { host: "127.0.0.1", port: proxy.port };
  const { url } = await startRest(t, { server }, { database: "postgres", anonRole: "anon" });
  await poll(async () => (await ask(url, "GET /notes")).status === 200, { what: "REST", timeoutMs: 60_000 });
  /** The answer is lost to the first request that has this text. */
  const post = async (body: string, prefer: string, text: string) => {
    const sentBefore = new Map(proxy.passages.map((each) => [each, each.sent.length]));
    const isOf = (each: Passage) =>
      [body, text].every((part) => each.sent.includes(part, sentBefore.get(each)));
    cutting = { bytes: 0, requests: 1, isOf };
    const answer = await ask(url, "POST /notes", { body }, { prefer: `return=${prefer}` });
    t.equal(cutting, undefined, "the server's answer was lost");
    const ids = (await n1.sql(`select id from notes where body = '${body}'`)).flat();
    return { ...answer, stored: ids.map((id) => ({ id, body })) };
  };
  const alone = await post("by itself", "minimal", "");
  t.same([alone.status, alone.stored.length], [201, 1], "a single statement has committed");
  const again = await post("by itself", "minimal", "");
  t.same(
    [again.status, again.body.code, again.stored],
    [409, "23505", alone.stored],
    "it hasn't, and is repeated",
  );
  const block = await post("in a block", "representation", "COMMIT");
  t.same([block.status, block.body, block.stored.length], [201, block.stored, 1], "a COMMIT has committed");
  const failed = await post("by itself", "representation", "COMMIT");
  t.same([failed.status, failed.body.code, failed.stored], [503, "PGRST001", alone.stored], "it hasn't");
});

/** A single statement and a COMMIT wait for the quorum when their leader dies. */
async function loseLeader(leader: Server, followers: Server[], value: number) {
  const [single, block] = [await login(), await login()];
  await block.query("begin");
  await block.query(`insert into t values (${value + 1})`);
  await leader.sql("checkpoint");
  for (const each of followers) {
    await untilApplied(leader, each);
  }
  const thaw = followers.map(freezeReceiver);
  single.send(extended(`insert into t values (${value}) returning inet_server_port(), a`));
  block.send(query("commit"));
  await untilWaiting(leader, 2);
  const answers = Promise.all([single.until(1, 120_000), block.until(1, 120_000)]);
  return { thaw, answers: answers.finally(() => [single, block].forEach((each) => void each.close())) };
}
const count = (server: Server, value: number) => server.value(`select count(*) from t where a = ${value}`);

t.test("the leader dies after its followers have got the commits", async (t) => {
  leaders.set(at(n1, 2));
  const { thaw, answers } = await loseLeader(n1, [n2, n3], 100);
  const end = await n1.value("select pg_current_wal_flush_lsn()::text");
  await n1.untilValue(`select bool_and(sent_lsn >= '${end}')::text from pg_stat_replication`, "true");
  // A walsender shows that position before it has handed the WAL to the kernel, which it has when it waits again.
  const sendersWait = "select bool_and(wait_event is not null)::text from pg_stat_activity";
  await n1.untilValue(`${sendersWait} where backend_type = 'walsender'`, "true");
  // The senders hear no acknowledgement, but their sockets stay open: a receiver that fails to reply stops reading.
  for (const [pid] of await n1.sql("select pid from pg_stat_replication")) {
    process.kill(Number(pid), "SIGSTOP");
  }
  for (const go of thaw) {
    go();
  }
  await n2.untilValue(`select (pg_last_wal_receive_lsn() >= '${end}')::text`, "true");
  await n1.kill9();
  leaders.set(nobody);
  await cluster.lead("n2", 3, majority, ["n3"]);
  leaders.set(at(n2, 3));
  t.same((await answers).map(told), ["1 2 D C Z", "C Z"]);
  t.same([await count(n2, 100), await count(n2, 101)], ["1", "1"]);
  await n1.start();
  await cluster.follow("n1", "n2", 3);
});

t.test("the leader dies with the commits, and the next one gives their ids to others", async (t) => {
  const skipIds = "do $$ begin for i in 1..600 loop perform pg_current_xact_id(); commit; end loop; end $$";
  const { answers } = await loseLeader(n2, [n1, n3], 200);
  await n2.kill9();
  leaders.set(nobody);
  for (const each of [n1, n3]) {
    await each.kill9();
    await each.start();
  }
  await cluster.lead("n3", 5, majority, ["n1"]);
  await n3.sql(skipIds);
  leaders.set(at(n3, 5));
  t.same((await answers).map(told), ["1 2 D C Z", "E40001 Z"]);
  t.same([await count(n3, 200), await count(n3, 201)], ["1", "0"], "the statement was repeated");
});

t.test("a write isn't repeated after its client has cancelled it, or over a second server", async (t) => {
  const [client, keeper] = [await login(), await n3.connect()];
  const waiters = "select count(*) from pg_locks where not granted";
  const session = () =>
    [...gateway.worker.clients.values()].find(({ branch }) => branch.server !== undefined);
  const turn = (action: () => void) => gateway.worker.options.transport.turn(action);
  await keeper.query("begin; lock t");
  client.send(query("insert into t values (250)"));
  await n3.untilValue(waiters, "1");
  turn(() => {
    session()?.branch.server?.lose("lost");
    gateway.worker.clients.cancelSession(session(), () => {});
  });
  t.equal(told(await client.until(1, 60_000)), "E40001 Z");

  client.send(query("insert into t values (250)"));
  await n3.untilValue(waiters, "1");
  const first = session()?.branch.server;
  turn(() => first?.lose("lost"));
  leaders.set({ ...at(n3, 6) });
  const isRepeated = () => ![undefined, first].includes(session()?.branch.server);
  await poll(isRepeated, { what: "the repeat", timeoutMs: 60_000 });
  await n3.untilValue(waiters, "1");
  turn(() => session()?.branch.server?.lose("lost"));
  t.equal(told(await client.until(1, 60_000)), "E57P02 Z");
  await keeper.query("commit");
  t.equal(await count(n3, 250), "0");
  client.close();
});

t.test("the outcome stays unknown without a leader, or without the log", async (t) => {
  let client = await login();
  const keeper = await n3.connect();
  const lose = async (view: View, waitMs: number, sql = "insert into t values (300)") => {
    leaders.set(at(n3, 5));
    await client.query("select");
    const [pool] = [...gateway.worker.clients.values()].map(({ branch }) => branch.pool);
    pool?.limit({ ...pool.limits, waitMs });
    leaders.set({ ...at(n3, 5), commitLsn: view.commitLsn ?? 0n });
    await keeper.query("begin; lock t");
    client.send(query(sql));
    await n3.untilValue("select count(*) from pg_locks where not granted", "1");
    leaders.set(view);
    gateway.worker.options.transport.turn(() => {
      for (const { branch } of gateway.worker.clients.values()) {
        branch.server?.lose("lost");
      }
    });
    const answer = answerOf(await client.until(1, 60_000));
    pool?.limit({ ...pool.limits, waitMs: 60_000 });
    await keeper.query("commit");
    return answer;
  };
  t.equal(await lose(nobody, 50), "E08007");
  t.equal(await lose({ ...at(n3, 5), commitLsn: 1n << 50n }, 60_000), "E08007");
  for (const sets of ["set work_mem = '1MB'; insert into t values (300)", "select add(300)"]) {
    t.equal(await lose(nobody, 50, sets), "E08007");
    t.equal(told([await client.next(60_000)]), "E57P01", "a session ends if its settings are in doubt");
    client.close();
    client = await login();
  }
  client.close();
});
