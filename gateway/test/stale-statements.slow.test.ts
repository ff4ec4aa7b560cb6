// needs: postgres
/** Whoever parses a statement gets the present definitions and a new plan, as on a connection of its own. */

import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { message } from "@quorate/wire/build.ts";
import { fe } from "@quorate/wire/codec.ts";
import t from "tap";
import { Statement } from "../src/backend/statements.ts";
import type { Session } from "../src/session/session.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, type Received, wire } from "./lib/raw-client.ts";
import { answerOf, extended, unsynced } from "./lib/scene.ts";

const postgres = await startPostgres();
t.teardown(() => postgres.stop());
const gateway = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { pool: { size: 1 } });
t.teardown(() => gateway.close());
const login = () => RawClient.login(gateway.port, { user: "postgres", database: "postgres" });
const text = "select x from thing";

function forgetDescriptions({ statements }: Session): void {
  for (const [name, { text, parseKey }] of statements.named ?? []) {
    statements.set(name, new Statement(text, parseKey));
  }
}

const types = (received: readonly Received[]): string => received.map(({ type }) => type).join(" ");

/** As drivers do that describe a statement before they bind it: nothing can be made again after Flush. */
async function describe(client: RawClient, name: string): Promise<string> {
  client.send(wire.parse(name, text), wire.describe("S", name), wire.flush());
  const seen: string[] = [];
  for (;;) {
    const { type, body } = await client.next();
    seen.push(type === "E" ? `E ${/C(\w{5})/.exec(body.toString("latin1"))?.[1]}` : type);
    if (type === "E" || type === "T") {
      break;
    }
  }
  client.send(wire.bind("", name), wire.execute(""), wire.sync());
  return [...seen, types(await client.until(1))].join(" ");
}

await postgres.sql("create table thing (x int); insert into thing values (1)");
const first = await login();
const owner = await login();
t.equal(await describe(first, "a"), "1 t T 2 D C Z");

t.test("after definitions have changed through the gateway", async (t) => {
  await owner.query("drop table thing; create table thing (x text); insert into thing values ('one')");
  const second = await login();
  t.equal(await describe(second, "b"), "1 t T 2 D C Z");
  owner.send(wire.query("begin"), wire.query("alter table thing alter x type varchar(9)"));
  await owner.until(2);
  t.equal(await describe(owner, "c"), "1 t T 2 D C Z", "in the same transaction");
  await owner.query("rollback");
  t.equal(await describe(second, "d"), "1 t T 2 D C Z", "and after it was rolled back");
  second.close();
});

t.test(
  "a client that relies on an older description is told; one that asks for a new one is not",
  async (t) => {
    const client = await login();
    await owner.query("create table retyped (x text); insert into retyped values ('1')");
    client.send(wire.parse("known", "select x from retyped"), wire.describe("S", "known"), wire.sync());
    t.equal(types(await client.until(1)), "1 t T Z");
    await owner.query("alter table retyped alter x type int using x::int");
    client.send(wire.bind("", "known"), wire.execute(""), wire.sync());
    const answer = await client.until(1);
    t.equal(types(answer), "E Z", "as on a direct connection: the rows would not be what was described");
    t.match(answer[0]?.body.toString("latin1"), /C0A000/);
    const other = await login();
    other.send(wire.parse("", "select x from retyped"), wire.describe("S", ""), wire.sync());
    t.equal(types(await other.until(1)), "1 t T Z");
    other.send(wire.parse("", "select x from retyped"), wire.bind("", ""), wire.execute(""), wire.sync());
    t.equal(types(await other.until(1)), "1 2 D C Z", "another client that parses it has the new plan");
    client.send(wire.bind("", "known"), wire.execute(""), wire.sync());
    t.equal(types(await client.until(1)), "E Z", "which isn't the first one's");
    other.close();
    await owner.query("alter table retyped alter x type text");
    client.send(wire.bind("", "known"), wire.describe("P", ""), wire.execute(""), wire.sync());
    t.equal(types(await client.until(1)), "2 T D C Z");
    client.send(wire.bind("", "known"), wire.execute(""), wire.sync());
    t.equal(types(await client.until(1)), "2 D C Z", "from then on it knows");
    client.close();
  },
);

t.test("after they have changed elsewhere, too", async (t) => {
  t.equal(await describe(first, "g"), "1 t T 2 D C Z");
  await postgres.sql("drop table thing; create table thing (x date); insert into thing values (now())");
  const second = await login();
  t.equal(await describe(second, "e"), "1 t T 2 D C Z");
  second.close();
});

t.test("what waits for a name that an earlier request gives has its turn", async (t) => {
  const client = await login();
  t.equal(await describe(client, "h"), "1 t T 2 D C Z");
  await postgres.sql("drop table thing; create table thing (x int); insert into thing values (1)");
  const run = (name: string) => [wire.bind("", name), wire.execute(""), wire.sync()];
  // The second request uses a name that the first gives: it waits until that is known to have worked.
  client.send(wire.parse("n", "select 2"), wire.parse("", text), ...run(""), ...run("n"));
  t.equal(types(await client.until(2)), "1 1 2 D C Z 2 D C Z");
  client.close();
});

t.test("rows of other types than the client was told of are never sent", async (t) => {
  const two = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { pool: { size: 2 } });
  t.teardown(() => two.close());
  const enter = () => RawClient.login(two.port, { user: "postgres", database: "postgres" });
  const client = await enter();
  /** Another client takes the connection that was used last, so that this one gets the other. */
  const elsewhere = async (...messages: Uint8Array[]): Promise<string> => {
    const other = await enter();
    await other.query("begin");
    client.send(...messages, wire.sync());
    const answer = await client.until(1);
    await other.query("rollback");
    other.close();
    return answer.map(({ type, body }) => (type === "E" ? readError(body) : type)).join(" ");
  };
  const readError = (body: Buffer) =>
    ["C", "M", "R"]
      .map((field) => new RegExp(`(?:^|\0)${field}([^\0]*)`).exec(body.toString())?.[1])
      .join("/");
  const refused = "0A000/cached plan must not change result type/RevalidateCachedQuery Z";
  const prepare = async (name: string, sql: string) => {
    client.send(wire.parse(name, sql), wire.describe("S", name), wire.sync());
    return types(await client.until(1));
  };
  const run = (name: string) => [wire.bind("", name), wire.execute("")];
  const shape = (type: string) =>
    postgres.sql(`drop table if exists shape; create table shape (x ${type}); insert into shape values (1)`);

  await shape("int");
  t.equal(await prepare("known", "select x from shape"), "1 t T Z");
  t.equal(await elsewhere(...run("known")), "2 D C Z", "nothing has changed: there it is the same");
  await shape("int");
  await two.worker.pools.get("postgres\0postgres")?.reconnect();
  t.equal(await elsewhere(...run("known")), "2 D C Z", "another table with the same columns");

  await shape("text");
  two.worker.pools.get("postgres\0postgres")?.reconnect();
  t.equal(await elsewhere(...run("known")), refused);
  t.equal(await elsewhere(wire.describe("S", "known")), refused, "nor is it described anew");
  t.equal(await elsewhere(...run("known")), refused, "and so on");
  t.equal(await prepare("again", "select x from shape"), "1 t T Z");
  t.equal(await elsewhere(...run("again")), "2 D C Z", "who prepares it anew is served");
  await shape("int");
  two.worker.pools.get("postgres\0postgres")?.reconnect();
  t.equal(await elsewhere(...run("known")), "2 D C Z", "and who is told the truth again");

  t.equal(await prepare("adds", "insert into shape values (2) returning x"), "1 t T Z");
  await shape("text");
  two.worker.pools.get("postgres\0postgres")?.reconnect();
  t.equal(await elsewhere(...run("adds")), refused);
  t.equal(await postgres.sql("select count(*) from shape"), "1", "it was not executed");

  client.send(
    wire.parse("portal", "select x as y from shape"),
    wire.bind("", "portal"),
    wire.describe("P", ""),
    wire.execute(""),
    wire.sync(),
  );
  t.equal(types(await client.until(1)), "1 2 T D C Z");
  await shape("int");
  two.worker.pools.get("postgres\0postgres")?.reconnect();
  t.equal(await elsewhere(...run("portal")), refused, "a description of a portal is one of its statement");

  await shape("text");
  two.worker.pools.get("postgres\0postgres")?.reconnect();
  for (const each of two.worker.clients.values()) {
    forgetDescriptions(each);
  }
  t.equal(
    await elsewhere(...run("known")),
    "2 D C Z",
    "control: without the check it is sent rows of another type",
  );
  client.close();
});

t.test("parameters have the types that the client was told of", async (t) => {
  const one = await startTestGateway({ host: "127.0.0.1", port: postgres.port }, { pool: { size: 1 } });
  t.teardown(() => one.close());
  const direct = await RawClient.login(postgres.port, { user: "postgres", database: "postgres" });
  const pooled = await RawClient.login(one.port, { user: "postgres", database: "postgres" });
  const both = [direct, pooled];
  t.teardown(() => both.map((each) => each.close()));
  /** An integer of four bytes, as a client sends it that was told of one. */
  const bindInt = (name: string, value: number): Buffer => {
    const rest = Buffer.alloc(16);
    for (const [at, word] of [1, 1, 1].entries()) {
      rest.writeInt16BE(word, at * 2); // one format, binary; one value
    }
    rest.writeInt32BE(4, 6);
    rest.writeInt32BE(value, 10);
    return message(fe.bind, `\0${name}\0`, rest);
  };
  const ask = async (client: RawClient, ...messages: Uint8Array[]): Promise<string> => {
    client.send(...messages, wire.sync());
    return types(await client.until(1));
  };
  const anew = async (type: string): Promise<void> => {
    await postgres.sql("drop table if exists typed");
    await postgres.sql(`create table typed (x ${type})`);
    one.worker.pools.get("postgres\0postgres")?.reconnect();
  };
  const run = (value: number) => [bindInt("adds", value), wire.execute("")];

  await anew("int");
  for (const each of both) {
    t.equal(
      await ask(each, wire.parse("adds", "insert into typed values ($1)"), wire.describe("S", "adds")),
      "1 t n Z",
    );
  }
  await anew("real");
  for (const each of both) {
    t.equal(await ask(each, ...run(42)), "2 C Z");
    t.equal(await ask(each, ...run(43)), "2 C Z");
  }
  t.equal(await postgres.sql("select string_agg(x::text, ' ') from typed"), "42 43 42 43");
  await pooled.query("select 1");
  const described = async (client: RawClient): Promise<string | undefined> => {
    client.send(wire.describe("S", "adds"), wire.sync());
    return (await client.until(1)).find(({ type }) => type === "t")?.body.toString("hex");
  };
  t.equal(await described(pooled), await described(direct));

  await anew("int");
  t.equal(
    await ask(pooled, wire.parse("more", "insert into typed values ($1)"), wire.describe("S", "more")),
    "1 t n Z",
  );
  await anew("real");
  for (const client of one.worker.clients.values()) {
    forgetDescriptions(client);
  }
  t.equal(await ask(pooled, bindInt("more", 42), wire.execute("")), "2 C Z");
  t.not(
    await postgres.sql("select x from typed"),
    "42",
    "control: without the check it is taken for another type",
  );
});

t.teardown(() => {
  first.close();
  owner.close();
});

t.test("'now' and 'today' mean the time of each Parse", async (t) => {
  const client = await login();
  const sql = "select 'now'::timestamptz = now()";
  for (const name of ["", "", "", "one", "another"]) {
    client.send(wire.parse(name, sql), wire.bind("", name), wire.execute(""), wire.sync());
    t.equal(answerOf(await client.until(1)), "t", `as "${name}"`);
  }
  client.close();
});

const ask = async (client: RawClient, ...messages: Uint8Array[]): Promise<string | undefined> => {
  client.send(...messages, wire.sync());
  return answerOf(await client.until(1));
};
const bound = (name: string, ...values: string[]) => [wire.bind("", name, values), wire.execute("")];

for (const name of ["", "named"]) {
  t.test(`a new statement "${name}" has a column's new type, though it was changed elsewhere`, async (t) => {
    await postgres.sql("drop table if exists codes; create table codes (code int)");
    const [early, late] = [await login(), await login()];
    t.teardown(() => [early, late].map((each) => each.close()));
    const parse = (as: string) => wire.parse(as, "insert into codes values ($1) returning code::text");
    for (const as of ["", "", "old"]) {
      t.equal(await ask(early, parse(as), ...bound(as, "007")), "7");
    }
    await postgres.sql("alter table codes alter code type text");
    t.equal(await ask(late, parse(name), ...bound(name, "007")), "007");
    t.equal(await ask(early, ...bound("old", "007")), "7", "an old one keeps its types, as in PostgreSQL");
    t.equal(await ask(late, ...bound(name, "007")), "007", "which doesn't affect the new one");
  });

  t.test(`a new statement "${name}" doesn't get the old result of an immutable function`, async (t) => {
    await postgres.sql(`drop table if exists rates; create table rates as select 1 as rate;
      create or replace function rate() returns int immutable language sql as 'select rate from rates'`);
    const [early, late] = [await login(), await login()];
    t.teardown(() => [early, late].map((each) => each.close()));
    const parse = (as: string) => wire.parse(as, "select rate()");
    for (const as of ["", "", "old"]) {
      t.equal(await ask(early, parse(as), ...bound(as)), "1");
    }
    await postgres.sql("update rates set rate = 2");
    t.equal(await ask(late, parse(name), ...bound(name)), "2");
    await ask(late, wire.closeStatement(name), parse(name));
    await ask(early, ...bound("old"));
    await postgres.sql("update rates set rate = 3");
    t.equal(await ask(late, ...bound(name)), "3", "it is planned at its own first Bind");
  });
}

t.test(
  "clients use one copy of a named statement, but not one that was read with other settings",
  async (t) => {
    const [one, other] = [await login(), await login()];
    t.teardown(() => [one, other].map((each) => each.close()));
    const sql = "select extract(month from '01/02/2020'::date)";
    const parsedAt = () =>
      ask(one, unsynced(`select max(prepare_time)::text from prepared where statement = $$${sql}$$`));
    await postgres.sql("create view prepared as select * from pg_prepared_statements");
    for (const client of [one, other]) {
      t.equal(await ask(client, wire.parse("month", sql), ...bound("month")), "1");
    }
    const before = await parsedAt();
    for (const client of [one, other, one]) {
      t.equal(await ask(client, ...bound("month")), "1");
    }
    t.match(before, /^\d{4}-/);
    t.equal(await parsedAt(), before);
    await one.query("set datestyle = dmy");
    gateway.worker.pools.get("postgres\0postgres")?.reconnect();
    await ask(one, ...bound("month"));
    t.equal(await ask(other, ...bound("month")), "1");
  },
);

t.test("DEALLOCATE ALL in one client's function doesn't take statements from others", async (t) => {
  await postgres.sql("create function forget() returns void language sql as 'deallocate all'");
  const [client, other] = [await login(), await login()];
  const run = (sql: string) => {
    client.send(extended(sql));
    return client.until(1).then(answerOf);
  };
  for (const sql of ["select 5", "select 5", "select 5"]) {
    await run(sql);
  }
  await other.query("select forget()");
  t.equal(await run("select 5"), "5");
  client.close();
  other.close();
});

t.test(
  "a temporary table that a function has made hides the real one from a text that is known",
  async (t) => {
    const client = await login();
    t.teardown(() => client.close());
    await client.query(`create table hidden (x text); insert into hidden values ('real');
    create function hide() returns void language plpgsql as $$
      begin create temp table hidden as select 'temporary' as x; end $$`);
    // PostgreSQL plans everything again only at a process's first temporary table.
    await client.query("create temp table earlier (); drop table earlier");
    const read = async () => {
      client.send(extended("select x from hidden"));
      return answerOf(await client.until(1));
    };
    t.same([await read(), await read(), await read()], ["real", "real", "real"]);
    await client.query("select hide()");
    t.equal(await read(), "temporary");
  },
);
