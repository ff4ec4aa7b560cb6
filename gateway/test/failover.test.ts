// needs: postgres
import { poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { errorBytes, wireError } from "@quorate/wire/errors.ts";
import t from "tap";
import type { Connection } from "../src/backend/connection.ts";
import type { Pool } from "../src/backend/pool.ts";
import { SettableLeaderSource, type View } from "../src/route/leader-source.ts";
import type { Session } from "../src/session/session.ts";
import { failure } from "../src/shards/connections/messages.ts";
import { closeBarrier } from "./lib/barrier.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, type Received, readable, wire } from "./lib/raw-client.ts";

// Two servers that share nothing: what counts is what the gateway tells its clients when one dies and another leads.
const [first, second] = await Promise.all([startPostgres(), startPostgres()]);
t.teardown(() => Promise.all([first.stop(), second.stop()]));
for (const each of [first, second]) {
  await each.sql("create table notes (id int primary key, by_whom text); create table barrier as select");
}

const at = (server: typeof first, term: number): View => ({
  leader: { node: `n${term}`, term, host: "127.0.0.1", port: server.port },
  holding: false,
  followers: [],
});
const nobody: View = { leader: undefined, holding: false, followers: [] };
const leaders = new SettableLeaderSource(at(first, 1));
const gateway = await startTestGateway(
  { host: "127.0.0.1", port: first.port },
  { pool: { size: 10, waitMs: 10_000 }, limits: { clients: 50 } },
  leaders,
);
t.teardown(() => gateway.close());

const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
const types = (received: readonly Received[]): string => received.map(({ type }) => type).join(" ");
const errorsOf = (lines: readonly string[]) =>
  lines.filter((line) => line.startsWith("E ")).map((line) => /\|C(\w{5})\|/.exec(line)?.[1]);

t.test("the leader is killed", async (t) => {
  const [idle, inTransaction, committing, writing, reading, prepared] = await Promise.all([
    login(),
    login(),
    login(),
    login(),
    login(),
    login(),
  ]);
  await idle.query("select 1");
  await inTransaction.query("begin");
  await inTransaction.query("insert into notes values (1, 'open')");
  await committing.query("begin");
  await committing.query("insert into notes values (2, 'committing')");
  prepared.send(wire.parse("p", "select count(*)::int from notes where id > $1::int"), wire.sync());
  await prepared.until(1);
  const barrier = await closeBarrier(first);
  writing.send(wire.query("insert into notes select 3 from barrier"));
  reading.send(wire.query("select 'read' from barrier"));
  await barrier.reached(2);

  leaders.set(nobody);
  await first.kill();
  const write = readable(await writing.until(1));
  t.same(errorsOf(write), ["08007"], "a write in flight: outcome unknown");
  t.equal(write.at(-1), "Z I", "and the session goes on");
  committing.send(wire.query("commit"));
  t.same(
    errorsOf(readable(await committing.until(1))),
    ["40001"],
    "nothing was in flight: the transaction is known to be lost",
  );
  const open = readable(await inTransaction.query("insert into notes values (4, 'late')"));
  t.same(errorsOf(open), ["40001"]);
  t.equal(open.at(-1), "Z E");
  t.same(errorsOf(readable(await inTransaction.query("select 1"))), ["25P02"]);
  t.equal(readable(await inTransaction.query("rollback")).at(-1), "Z I");

  // While nobody leads, requests wait.
  idle.send(wire.query("insert into notes values (5, 'held')"));
  prepared.send(wire.bind("", "p", ["0"]), wire.execute(""), wire.sync());
  leaders.set(at(second, 2));
  t.match(readable(await idle.until(1)), ["C INSERT 0 1\0", "Z I"]);
  t.match(readable(await reading.until(1)).join(), /read/, "a read is made again");
  const counted = readable(await prepared.until(1));
  t.same(errorsOf(counted), [], "statements are prepared anew");
  t.equal(await second.sql("select string_agg(id::text, ',') from notes"), "5");
  for (const each of [idle, inTransaction, committing, writing, reading, prepared]) {
    each.close();
  }
});

t.test("COMMIT of a transaction that was lost meanwhile is no success, however it is sent", async (t) => {
  const run = (text: string) => [wire.parse("", text), wire.bind("", ""), wire.execute(""), wire.sync()];
  const named = (name: string) => [wire.bind("", name), wire.execute(""), wire.sync()];
  const answerTo = async (client: RawClient, ...messages: Buffer[]): Promise<string[]> => {
    client.send(...messages);
    return readable(await client.until(1)).map((line) => /\|C(\w{5})\|/.exec(line)?.[1] ?? line);
  };
  const backendPid = 2026; // pg_backend_pid()
  const client = await login();
  client.send(wire.parse("c", "commit"), wire.parse("r", "/* by an application */ rollback"), wire.sync());
  await client.until(1);
  const begin = async (name: string): Promise<void> => {
    await client.query("begin");
    await client.query("insert into notes values (30, 'lost')");
    const own = [...gateway.worker.clients.values()].find(({ branch }) => branch.server !== undefined);
    gateway.worker.options.transport.turn(() => own?.branch.server?.close("lost"));
    t.ok(own, `${name}: its server is lost between two statements`);
  };
  for (const [name, messages, before] of [
    ["a query", [wire.query("commit")], []],
    ["a query with more in it", [wire.query("commit; insert into notes values (31, 'behind it')")], []],
    ["Parse", run("commit"), ["1 ", "2 "]],
    ["a statement that was prepared before", named("c"), ["2 "]],
  ] as const) {
    await begin(name);
    t.same(await answerTo(client, ...messages), [...before, "40001", "Z I"], name);
  }
  for (const [name, messages] of [
    ["a query", [wire.query("rollback")]],
    ["Parse", run("rollback")],
    ["a statement that was prepared before", [wire.closeStatement("gone"), ...named("r")]],
  ] as const) {
    await begin(name);
    const answer = await answerTo(client, ...messages);
    t.same(answer.slice(-2), ["C ROLLBACK\0", "Z I"], `ROLLBACK by ${name}`);
  }
  await begin("a statement that is only prepared");
  t.same(await answerTo(client, wire.parse("later", "rollback"), wire.sync()), ["1 ", "Z T"]);
  await client.query("rollback");
  const told = async (...messages: Buffer[]): Promise<string[]> => {
    await begin("once it was told");
    t.same(await answerTo(client, wire.query("select 1")), ["40001", "Z E"]);
    return answerTo(client, ...messages);
  };
  t.same(await told(wire.query("commit")), ["C ROLLBACK\0", "Z I"], "as PostgreSQL says it");
  t.same(await told(...run("commit")), ["1 ", "2 ", "C ROLLBACK\0", "Z I"]);
  t.same(await told(wire.functionCall(backendPid)), ["25P02", "Z E"], "a function call has its own end");
  await client.query("rollback");
  t.equal(await second.sql("select count(*) from notes where id >= 30"), "0");
  client.close();
});

t.test("a function call that is lost may have been committed", async (t) => {
  const client = await login();
  await second.sql("create or replace function slow() returns int language sql as 'select 1 from barrier'");
  const barrier = await closeBarrier(second);
  client.send(wire.functionCall(Number(await second.sql("select 'slow'::regproc::oid"))));
  await barrier.reached();
  const own = [...gateway.worker.clients.values()].find(({ branch }) => branch.server !== undefined);
  gateway.worker.options.transport.turn(() => own?.branch.server?.close("lost"));
  await barrier.open();
  t.same(errorsOf(readable(await client.until(1))), ["08007"]);
  client.close();
});

t.test("what has been answered isn't made again with what had to wait for it", async (t) => {
  await second.sql("create table halves (n int)");
  const client = await login();
  const run = (name: string, text: string) => [
    wire.parse(name, text),
    wire.bind("", name),
    wire.execute(""),
    wire.sync(),
  ];
  const barrier = await closeBarrier(second);
  client.send(
    ...run("one", "insert into halves values (1)"),
    ...run("two", "insert into halves select 2 from barrier"),
  );
  await barrier.reached();
  leaders.set({ ...at(second, 2), holding: true });
  const pool = gateway.worker.pools.get("postgres\0postgres") as Pool;
  while (pool.waitingCount === 0) {
    await new Promise((resolve) => setTimeout(resolve, 10));
  }
  await barrier.open();
  leaders.set(at(second, 2));
  t.same(errorsOf(readable(await client.until(2))), []);
  t.equal(await second.sql("select string_agg(n::text, ',' order by n) from halves"), "1,2");
  client.close();
});

t.test("COPY isn't made again: its data isn't kept", async (t) => {
  await second.sql(
    "create table slowly (n int); create function wait() returns trigger language plpgsql as " +
      "$$ begin perform from barrier; return null; end $$; " +
      "create trigger wait after insert on slowly execute function wait()",
  );
  const client = await login();
  const barrier = await closeBarrier(second);
  client.send(wire.query("copy slowly from stdin"));
  await client.find("G");
  client.send(wire.copyData("1\n"), wire.copyDone());
  await barrier.reached();
  leaders.set({ ...at(second, 2), holding: true });
  await barrier.open();
  t.match(readable(await client.until(1)), ["C COPY 1\0", "Z I"]);
  leaders.set(at(second, 2));
  client.close();
});

/** Says whether this request sleeps there: one that a test before has left may do so, too. */
const sleeps = (what: string) =>
  `select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep' and query ~ '${what}'`;

/** Waits until the second server answers this with `wanted`. */
async function until(sql: string, wanted = "t"): Promise<void> {
  await poll(async () => (await second.sql(sql)) === wanted, {
    what: sql,
    timeoutMs: 60_000,
    intervalMs: 10,
  });
}
const end = (what: string) =>
  second.sql(
    `select pg_terminate_backend(pid) from pg_stat_activity where query ~ '${what}' and pid <> pg_backend_pid()`,
  );
const stepByStep =
  "begin for i in 1..N loop insert into steps values (i); commit; perform pg_sleep(0.02); end loop; end";

t.test("a fast shutdown says what it ended: such requests are made again", async (t) => {
  const client = await login();
  const barrier = await closeBarrier(second);
  client.send(wire.query("insert into notes select 6 from barrier"));
  await barrier.reached();
  // The gateway waits only a second for the next status of the sidecar, and psql may take longer to exit.
  const awaitsStatus = () =>
    [...gateway.worker.clients.values()].some(({ phase }) => phase.kind === "waiting");
  const ended = poll(awaitsStatus, { what: "the request to be ended", timeoutMs: 60_000, intervalMs: 1 });
  await Promise.all([end("select 6"), ended.then(() => leaders.set(at(second, 3)))]);
  await barrier.open();
  t.match(readable(await client.until(1)), ["C INSERT 0 1\0", "Z I"]);
  t.equal(await second.sql("select count(*) from notes where id = 6"), "1");
  client.close();
});

t.test("what an administrator ends stays ended", async (t) => {
  const client = await login();
  for (const request of ["select pg_sleep(60)", "insert into notes select 66, pg_sleep(60)::text"]) {
    client.send(wire.query(request));
    await until("select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'");
    await end("pg_sleep");
    const answer = readable(await client.until(1));
    t.same(errorsOf(answer), ["57P01"], request);
    t.equal(answer.at(-1), "Z I", "the session goes on");
    t.match(readable(await client.query("select 'next'")).join(), /next/);
  }
  client.close();
});

function kill9(pid: number): boolean {
  try {
    return process.kill(pid, "SIGKILL");
  } catch {
    return false; // it has gone already
  }
}

t.test("a query that kills its server is given to one more, not to all", async (t) => {
  const client = await login();
  // A server that hasn't noticed a kill yet still shows the query. So count its crashes: each brings a new checkpointer.
  const crashed = new Set<string>();
  const victim = `select q.pid || ' ' || c.pid from pg_stat_activity q, pg_stat_activity c
    where q.query ~ '^select pg_sleep.*poison' and c.backend_type = 'checkpointer'`;
  let answer: string[] | undefined;
  client.send(wire.query("select pg_sleep(5), 'poison'"));
  const answered = client.until(1, 60_000).then((received) => {
    answer = readable(received);
  });
  while (answer === undefined) {
    const found = await second.sql(victim).catch(() => ""); // it is recovering
    const [pid, checkpointer] = found.split(/\s/);
    if (checkpointer !== undefined && kill9(Number(pid))) {
      crashed.add(checkpointer);
    }
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  await answered;
  t.same(errorsOf(answer), ["57P02"]);
  t.equal(crashed.size, 2);
  t.match(readable(await client.query("select 'next'")).join(), /next/, "the session goes on");
  client.close();
});

t.test("what commits on its way is never made again", async (t) => {
  await second.sql(
    `create table steps (n int); create procedure many(n int) language plpgsql as $$ ${stepByStep.replace("N", "n")} $$`,
  );
  const requests = {
    "CALL many": [wire.query("call many(3000)")],
    "DO many": [wire.query(`do /* many */ $$ ${stepByStep.replace("N", "3000")} $$`)],
    "CALL many, extended": [
      wire.parse("", "call many(3000)"),
      wire.bind("", ""),
      wire.execute(""),
      wire.sync(),
    ],
  };
  for (const [name, request] of Object.entries(requests)) {
    await second.sql("truncate steps");
    const client = await login();
    client.send(...request);
    await until("select count(*) > 2 from steps");
    await end("many");
    const answer = readable(await client.until(1));
    t.same(errorsOf(answer), ["08007"], `${name}: outcome unknown`);
    t.equal(answer.at(-1), "Z I");
    const last = errorsOf(readable(await client.until(1)));
    t.same(
      [last, client.closed],
      [["57P01"], true],
      "the session ends, as a setting may have been committed",
    );
    t.equal(await second.sql("select count(*) - count(distinct n) from steps"), "0", "nothing is done twice");
  }
  await second.sql("truncate steps");
  const client = await login();
  client.send(wire.query("call many(30)"));
  await until("select count(*) > 0 from steps");
  leaders.set({ ...at(second, 3), holding: true });
  t.match(readable(await client.until(1)), ["C CALL\0", "Z I"], "nor is it taken back");
  leaders.set(at(second, 3));
  t.equal(await second.sql("select count(*) from steps"), "30");
  client.close();
});

t.test(
  "what commits on its way is made again where the server says that nothing was committed",
  async (t) => {
    const client = await login();
    for (const [left, dataType, wanted] of [
      ["Nothing of the request was committed.", "quorate:nothing_committed", []],
      ["Part of the request was committed.", "quorate:partly_committed", ["08007"]],
    ] as const) {
      const barrier = await closeBarrier(second);
      client.send(wire.query("do $$ begin perform from barrier; end $$"));
      await barrier.reached();
      const words = failure({ code: "57P01", message: "it leads no more" }).with({
        S: "FATAL",
        V: "FATAL",
        D: left,
        d: dataType,
      }).bytes;
      const [own] = [...gateway.worker.clients.values()].filter(({ branch }) => branch.server !== undefined);
      gateway.worker.options.transport.turn(() => own?.branch.server?.data(words, 0, words.length));
      gateway.worker.options.transport.turn(() => own?.branch.server?.closed("connection closed"));
      leaders.set(at(second, 4));
      await barrier.open();
      const answer = readable(await client.until(1));
      t.same(errorsOf(answer), wanted, left);
      if (wanted.length > 0) {
        t.match(answer[0], left);
      }
      leaders.set(at(second, 3));
    }
    client.close();
  },
);

t.test("what was told to be unknown isn't made with the next request", async (t) => {
  const client = await login();
  await second.sql("truncate steps");
  const requests = ["insert into steps select 1 from barrier", "select 'read' from barrier"];
  const answers: string[][] = [];
  for (const request of requests) {
    const barrier = await closeBarrier(second);
    client.send(wire.query(request));
    await barrier.reached();
    const [own] = [...gateway.worker.clients.values()].filter(({ branch }) => branch.server !== undefined);
    gateway.worker.options.transport.turn(() => own?.branch.server?.close("lost without a word"));
    await barrier.open();
    answers.push(readable(await client.until(1)));
  }
  t.same(errorsOf(answers[0] ?? []), ["08007"]);
  t.match(answers[1]?.join(), /read/, "a read is made again");
  await until("select count(*) = 0 from pg_stat_activity where state = 'active' and pid <> pg_backend_pid()");
  t.equal(await second.sql("select count(*) from steps"), "1", "and nothing else");
  client.close();
});

t.test("a request behind another one isn't made again with it", async (t) => {
  const client = await login();
  client.send(wire.query("select 1/0"), wire.query("insert into steps select 5 from pg_sleep(20)"));
  await until("select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'");
  await end("insert into steps");
  leaders.set(at(second, 4));
  const answer = readable(await client.until(2));
  t.same(errorsOf(answer), ["22012", "08007"]);
  t.match(readable(await client.query("select 'next'")).join(), /next/, "each has one answer");
  client.close();
  leaders.set(at(second, 3));
});

t.test("rows that have come don't come again", async (t) => {
  const client = await login();
  // The first four wait in the server's buffer, and come with its last words.
  client.send(wire.query("select i, case i when 5 then pg_sleep(60) end from generate_series(1, 9) i"));
  await until("select count(*) = 1 from pg_stat_activity where wait_event = 'PgSleep'");
  await end("generate_series");
  const answer = await client.until(1);
  const rows = answer.filter(({ type }) => type === "D").map(({ body }) => body.toString("latin1", 6, 7));
  t.equal(new Set(rows).size, rows.length);
  t.same(errorsOf(readable(answer)), ["08007"], "it may have called a function that writes");
  client.close();
});

t.test("COPY that has begun to answer doesn't begin again", async (t) => {
  const client = await login();
  client.send(wire.query("copy (select pg_sleep(60)) to stdout"));
  await until(sleeps("to stdout"));
  await end("to stdout");
  leaders.set(at(second, 4));
  t.equal(types(await client.until(1)), "H E Z", "its first word comes with the server's last ones");
  leaders.set(at(second, 3));
  client.close();
});

t.test("what was answered, but not committed yet, when its server went", async (t) => {
  const client = await login();
  await second.sql("truncate steps");
  const insert = [
    wire.parse("", "insert into steps values (1) /* flushed */"),
    wire.bind("", ""),
    wire.execute(""),
  ];
  client.send(...insert, wire.flush());
  await client.find("C");
  await end("flushed");
  await until(
    "select count(*) = 0 from pg_stat_activity where query ~ 'flushed' and pid <> pg_backend_pid()",
  );
  client.send(wire.sync());
  const answer = readable(await client.until(1));
  t.same(errorsOf(answer), ["40001"], "its Sync fails, as that would have been the commit");
  t.equal(answer.at(-1), "Z I");
  t.equal(await second.sql("select count(*) from steps"), "0");
  t.match(readable(await client.query("select 1")).at(-1), "Z I");
  client.close();
});

t.test("a server that is lost while it is asked for a statement's rows: another is asked", async (t) => {
  const client = await login();
  client.send(wire.parse("rows", "select 10 as id"), wire.describe("S", "rows"), wire.sync());
  t.equal(types(await client.until(1)), "1 t T Z");
  gateway.worker.pools.get("postgres\0postgres")?.reconnect();
  const own = [...gateway.worker.clients.values()].find(
    ({ statements }) => statements.get("rows") !== undefined,
  ) as Session;
  const { to } = own;
  let asked = 0;
  own.to = (phase) => {
    to.call(own, phase);
    if (phase.kind === "draining" && asked++ === 0) {
      setImmediate(() => own.branch.server?.close("lost"));
    }
  };
  client.send(wire.bind("", "rows"), wire.execute(""), wire.sync());
  t.equal(types(await client.until(1)), "2 D C Z");
  t.equal(asked, 2);
  t.equal(types(await client.query("select 1")), "T D C Z", "and it goes on");
  client.close();
});

t.test("a server's last words to nobody: it is given to nobody", async (t) => {
  const client = await login();
  await client.query("select 1");
  const pool = gateway.worker.pools.get("postgres\0postgres") as Pool;
  const server = pool.idle.at(-1) as Connection;
  const fatal = errorBytes(
    wireError("FATAL", "57P01", "terminating connection due to unexpected postmaster exit"),
  );
  gateway.worker.options.transport.turn(() => server.data(fatal, 0, fatal.length));
  client.send(wire.query("insert into notes select 20, pg_sleep(0.3)::text"));
  // The end of the connection comes later than the last words.
  setTimeout(() => gateway.worker.options.transport.turn(() => server.closed("connection closed")), 100);
  t.match(readable(await client.until(1)), ["C INSERT 0 1\0", "Z I"]);
  client.close();
});

t.test("nobody leads for too long", async (t) => {
  const short = await startTestGateway(
    { host: "127.0.0.1", port: 1 },
    { pool: { waitMs: 300 } },
    new SettableLeaderSource(nobody),
  );
  t.teardown(() => short.close());
  const client = await RawClient.login(short.port, { user: "postgres", database: "postgres" });
  const answer = client.closed ? [] : readable(await client.until(1));
  t.equal(client.closed || errorsOf(answer)[0] === "57P03", true);
});
