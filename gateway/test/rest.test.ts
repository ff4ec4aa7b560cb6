// needs: postgres
/** REST in front of one server: who sees what, bounds, the schema, and restarts. */
import { once } from "node:events";
import http from "node:http";
import { connect } from "node:net";
import { poll } from "@quorate/common";
import { ask, startRest } from "@quorate/lab/servers/rest.ts";
import { startRawShards } from "@quorate/lab/servers/shards.ts";
import pg from "pg";
import tap, { test } from "tap";
import { bearer, shopApi, shopRoles, shopTables } from "./lib/rest.ts";

const { server } = (await startRawShards(tap, 1, [])).addresses;
const direct = new pg.Client({ ...server, user: "postgres", database: "postgres" }).on("error", () => {});
await direct.connect();
tap.teardown(() => direct.end());
await direct.query(`${shopRoles}; ${shopTables};
  insert into customers values (1), (2); insert into orders values (1, 1, 10), (2, 1, 20);
  create function guard() returns void language plpgsql as $$ begin
    if current_setting('request.cookies')::json->>'banned' = 'yes' then raise sqlstate 'PT402'; end if; end $$`);
const api = { ...shopApi, database: "postgres" };
const small = { sessions: 1, waiting: 1, bodyBytes: 1_000, answerBytes: 10_000, requestMs: 10_000 };
const { url, gateway } = await startRest(
  tap,
  { server },
  { ...api, ...small, preRequest: "public.guard", corsOrigins: ["https://shop.test"] },
);

const get = (target: string, headers = {}) => ask(url, `GET ${target}`, undefined, headers);
const count = async (from: string) =>
  Number((await direct.query(`select count(*) from ${from}`)).rows[0].count);
const until = (what: string, holds: () => Promise<boolean>, timeoutMs = 20_000) =>
  poll(holds, { what, timeoutMs });
const sleepers = "pg_stat_activity where wait_event = 'PgSleep'";
const asleep = () => until("a sleeper", async () => (await count(sleepers)) === 1);
await until("the schema", async () => (await get("/notes")).status === 200);

test("each request has its own role and settings, in one session", async (t) => {
  for (const sub of [1, 2, 1, 2]) {
    t.same((await get("/orders?select=customer", await bearer({ role: "member", sub }))).body, [
      { customer: sub },
    ]);
    t.equal((await get("/orders")).body.length, 2);
  }
  t.has(await get("/orders", await bearer({ role: "postgres" })), { status: 403 });
  t.has(await get("/orders", { cookie: "a=b; banned=yes" }), { status: 402 });
  t.has(await get("/rpc/nap", await bearer({ role: "hasty" })), { body: { code: "57014" } });
  t.has(await get("/rpc/buy?who=1"), { status: 405 });
  for (const name of ["litter_table", "litter_table", "litter"]) {
    t.has(await ask(url, `POST /rpc/${name}`), { status: 204 });
  }
  for (const [name, value] of Object.entries({
    "app.left": null,
    statement_timeout: "0",
    "request.method": "GET",
    "request.path": "/rpc/setting",
  })) {
    t.equal((await get(`/rpc/setting?name=${name}`)).body, value);
  }
});

test("a role doesn't get the plan of another one, in which a function is inlined", async (t) => {
  await direct.query(`create function riddle() returns int stable return 42;
    revoke all on function riddle from public; grant execute on function riddle to member`);
  const own = await startRest(t, { server, pool: { size: 1 } }, api);
  for (let each = 0; each < 8; each++) {
    t.has(await ask(own.url, "GET /rpc/riddle", undefined, await bearer({ role: "member" })), { body: 42 });
  }
  t.has(await ask(own.url, "GET /rpc/riddle"), { status: 401 });
});

test("a plain request needs no BEGIN and no DISCARD", async (t) => {
  const admin = new pg.Client({
    host: "127.0.0.1",
    port: gateway.port,
    user: "postgres",
    database: "quorate",
  });
  await admin.connect();
  t.teardown(() => admin.end());
  const extras = async () =>
    (await admin.query("SHOW QUERIES")).rows
      .filter(({ query }) => /^(begin|discard)/i.test(query))
      .reduce((sum, { calls }) => sum + Number(calls), 0);
  const before = await extras();
  t.ok(before > 0, "control");
  await ask(url, "POST /countries", { code: "de" });
  await get("/countries");
  await get("/countries");
  t.equal(await extras(), before);
});

test("only the named origins may read", async (t) => {
  for (const [origin, allowed] of [
    ["https://shop.test", "https://shop.test"],
    ["https://evil.test", null],
  ] as const) {
    const { headers } = await ask(url, "OPTIONS /notes", undefined, {
      origin,
      "access-control-request-method": "POST",
    });
    t.equal(headers.get("access-control-allow-origin"), allowed);
  }
});

test("the server stops building an answer at its limit", async (t) => {
  await direct.query(`create table lines (customer int references customers, n int); insert into lines select 1, generate_series(1, 5000);
    create function told(lines) returns text stable language plpgsql as $$ begin
      if $1.n > 500 then raise 'built too far'; end if; return repeat('x', 100); end $$;
    grant select on lines to anon`);
  await until("the schema", async () => (await get("/lines?select=told&limit=1")).status === 200);
  for (const [target, accept] of [
    ["/lines?select=told", "application/json"],
    ["/lines?select=told", "text/csv"],
    ["/customers?select=lines(told)", "application/json"],
  ] as const) {
    t.has(await get(target, { accept }), { status: 413, body: { code: "54000" } }, `${target} as ${accept}`);
  }
  t.has(await get("/lines?select=told&n=eq.501"), { body: { message: "built too far" } }, "control");
  await direct.query("drop table lines cascade");
});

test("a write that meets a bound, or loses its client, is not committed", async (t) => {
  t.has(await ask(url, "POST /notes", { body: "x".repeat(1_000) }), { status: 413 });
  const chunked = await fetch(`${url}/notes`, {
    method: "POST",
    body: new Blob(["x".repeat(1_001)]).stream(),
    duplex: "half",
  });
  t.equal(chunked.status, 413);
  t.has(await ask(url, "POST /rpc/note", { size: 20_000, seconds: 0 }), { status: 413 });
  const slow = ask(url, "POST /rpc/note", { size: 1, seconds: 30 });
  await asleep();
  const queued = [get("/notes"), get("/notes")];
  t.has(await Promise.race(queued), { status: 503, body: { code: "53300" } });
  t.has(await slow, { status: 504 });
  await Promise.all(queued);
  const leave = new AbortController();
  fetch(`${url}/rpc/note`, {
    method: "POST",
    body: new URLSearchParams("size=1&seconds=30"),
    signal: leave.signal,
  }).catch(() => {});
  await asleep();
  leave.abort();
  // This is shorter than requestMs, which would cancel the request too.
  await until("the cancel", async () => (await count(sleepers)) === 0, 6_000);
  t.equal(await count("notes"), 0);
  t.has(await ask(url, "POST /rpc/note", { size: 1, seconds: 0 }), { status: 200 }, "control");
  t.equal(await count("notes"), 1);
});

test("the schema follows definitions that went past the gateway", async (t) => {
  await direct.query("create table fresh as select 1 as a, 2 as b; grant all on fresh to anon");
  t.same((await get("/fresh")).body, [{ a: 1, b: 2 }]);
  await get("/fresh");
  await direct.query("alter table fresh rename b to c");
  t.same((await get("/fresh")).body, [{ a: 1, c: 2 }]);
  await direct.query("alter role anon set app.colour = 'red'");
  await until("the setting", async () => (await get("/rpc/setting?name=app.colour")).body === "red");
  await direct.query("alter role authenticator superuser");
  await until("the refusal", async () => (await get("/fresh")).status === 503);
  await direct.query("alter role authenticator nosuperuser; drop table fresh");
  t.has(await get("/fresh"), { status: 404 });
});

test("a request doesn't see what the one before has drawn from a sequence", async (t) => {
  await direct.query(`create function drawn() returns bigint return lastval();
    create function draw() returns bigint language sql as $$ select nextval('tags_id_seq'); select lastval() $$`);
  const own = await startRest(t, { server, pool: { size: 1 } }, { ...api, sessions: 1 });
  for (const body of [1, 2, 3]) {
    t.has(await ask(own.url, "POST /rpc/draw"), { body }, "control");
    t.has(await ask(own.url, "POST /rpc/drawn"), { body: { code: "55000" } });
  }
});

test("a trigger's invalid headers give an error only if the write is undone", async (t) => {
  await direct.query(`create function garble() returns trigger language plpgsql as
      $$ begin perform set_config('response.headers', 'x', true); return new; end $$;
    create trigger garble before insert on visits for each row execute function garble()`);
  t.has(await ask(url, "POST /visits", {}, { prefer: "return=representation" }), { status: 500 });
  t.equal(await count("visits"), 0);
  t.has(await ask(url, "POST /visits", {}), { status: 204 });
  t.equal(await count("visits"), 1);
});

test("clients that don't read their answers hold bounded memory, and small requests go on", async (t) => {
  const size = 8_000_000;
  const own = await startRest(
    t,
    { server },
    { ...api, sessions: 1, bodyBytes: size, answerBytes: size + 1_000 },
  );
  const before = await count("notes");
  const statuses = await Promise.all(
    Array.from({ length: 12 }, async () => {
      const request = http.request(`${own.url}/rpc/note`, { method: "POST" }).on("error", () => {});
      t.teardown(() => request.destroy());
      const [response] = await once(request.end(JSON.stringify({ size, seconds: 0 })), "response");
      return response.statusCode;
    }),
  );
  t.same(statuses.sort(), [...Array(9).fill(200), 503, 503, 503]);
  t.equal(await count("notes"), before + 9);
  t.has(await ask(own.url, "GET /orders"), { status: 200 });
  t.has(await ask(own.url, "POST /notes", {}), { status: 201 });
  t.has(await ask(own.url, "POST /notes", { body: "x".repeat(100_000) }), { status: 503 });
});

test("a notification on the channel loads the schema without a request", async (t) => {
  const own = await startRest(t, { server }, { ...api, channel: "reload" });
  await ask(own.url, "GET /orders");
  await direct.query("alter role authenticator superuser; notify reload");
  t.teardown(() => direct.query("alter role authenticator nosuperuser"));
  await until("the check", async () => own.gateway.lines.some((line) => line.includes("is a superuser")));
});

test("a reload and a takeover lose no request", async (t) => {
  const rest = await startRest(
    t,
    { server, workers: 2, proxyFrom: ["127.0.0.1"] },
    { ...api, pathPrefix: "/rest/v1", channel: "pgrst" },
  );
  const base = `${rest.url}/rest/v1`;
  const statuses: number[] = [];
  let running = true;
  const load = [true, false, false].map(async (closes) => {
    while (running) {
      statuses.push(
        (await ask(base, "POST /notes", { body: "load" }, closes ? { connection: "close" } : {})).status,
      );
    }
  });
  await until("the load", async () => statuses.length > 20);
  rest.configure({ maxRows: 1 });
  rest.gateway.child.kill("SIGHUP");
  await until("the reload", async () => (await ask(base, "GET /orders")).body.length === 1);
  rest.configure({}, { workers: 1 });
  const next = await rest.processes.start("--take-over");
  t.equal(await rest.gateway.ended, 0);
  running = false;
  await Promise.all(load);
  t.same([...new Set(statuses)], [201]);
  t.equal(await count("notes where body = 'load'"), statuses.length);
  await direct.query("begin; lock notes in share mode");
  const last = ask(base, "POST /rpc/note", { size: 1, seconds: 1 });
  const writers = "pg_locks where mode = 'RowExclusiveLock' and not granted";
  await until("the last request", async () => (await count(writers)) === 1);
  next.child.kill("SIGTERM");
  await direct.query("commit");
  t.has(await last, { status: 200 }, "nor does a stop");
  t.equal(await next.ended, 0);
});

test("a server that dies in a commit gives an unknown outcome", async (t) => {
  await direct.query(`create function linger() returns trigger language plpgsql as 'begin perform pg_sleep(30); end';
    create constraint trigger linger after insert on notes initially deferred for each row execute function linger()`);
  const write = ask(url, "POST /notes", {});
  await asleep();
  process.kill((await direct.query(`select pid from ${sleepers}`)).rows[0].pid, "SIGKILL");
  t.has(await write, { status: 500, body: { code: "08007" } });
});

test("a flood of pipelined requests ends its connection, also if Node answers them itself", async (t) => {
  const answers = async (count: number): Promise<number> => {
    const request = "GET / HTTP/1.1\r\nHost: h\r\nExpect: x\r\n";
    const socket = connect(Number(new URL(url).port), "127.0.0.1");
    socket.write(`${`${request}\r\n`.repeat(count - 1)}${request}Connection: close\r\n\r\n`);
    return (await socket.toArray().catch(() => [])).join("").split(" 417 ").length - 1;
  };
  t.equal(await answers(8), 8);
  t.ok((await answers(1_000)) <= 32);
});
