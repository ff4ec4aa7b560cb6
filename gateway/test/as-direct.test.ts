// needs: postgres
/** What a session begins with, and what it leaves in its server process, belongs to one client. */

import assert from "node:assert/strict";
import { freePort, poll } from "@quorate/common";
import { GatewayProcesses } from "@quorate/lab/servers/gateway-process.ts";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type { Test } from "tap";
import t from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { startLoadedServer } from "../../scripts/lib/postgres/loaded.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { answerOf, unsynced } from "./lib/scene.ts";

const port = await freePort();
const [loaded, plain] = await Promise.all([
  startLoadedServer(await ensurePostgres({ flavour: "quorate" }), {
    port,
    settings: "listen_addresses = '127.0.0.1'\n",
  }),
  startPostgres(),
]);
t.teardown(() => Promise.all([loaded.dispose(), plain.stop()]));

type Login = (parameters?: Record<string, string>) => Promise<RawClient>;

function loginAt(test: Test, at: number): Login {
  return async (parameters) => {
    const client = await RawClient.login(at, { user: "postgres", database: "postgres", ...parameters });
    test.teardown(() => client.close());
    return client;
  };
}

async function pooled(test: Test, at: number, size = 1): Promise<Login> {
  const gateway = await startTestGateway({ host: "127.0.0.1", port: at }, { pool: { size } });
  const clients: RawClient[] = [];
  test.teardown(() => {
    clients.forEach((each) => void each.close());
    return gateway.close();
  });
  return async (parameters) => {
    clients.push(
      await RawClient.login(gateway.port, { user: "postgres", database: "postgres", ...parameters }),
    );
    return clients.at(-1) as RawClient;
  };
}

const value = async (client: RawClient, sql: string) => answerOf(await client.query(sql));
const process = "select pid from pg_stat_activity where state = 'active' and query like '%my process%'";

for (const at of [port, plain.port]) {
  const owner = await RawClient.login(at, { user: "postgres", database: "postgres" });
  const made = await owner.query(`create role weak; create role other; create role ordinary login;
    create function run(command text) returns void language plpgsql as $$ begin execute command; end $$;
    create function keep(name text) returns text language plpgsql as $$ begin return set_config(name, 'a', true); end $$;
    create view shown as select concat_ws('|', current_user, session_user, current_setting('work_mem'),
      current_setting('timezone'), current_setting('datestyle'), current_setting('search_path'),
      ${at === port ? "current_setting('app.tenant', true)" : "nullif(current_setting('app.tenant', true), '')"});
    grant select on shown to public;
    ${at === port ? "create extension quorate; create extension dblink" : ""}`);
  owner.close();
  assert.equal(answerOf(made), undefined);
}

const startup = {
  options: "-c role=weak -c work_mem=7MB -c app.tenant=a\\ b -c search_path=one,public",
  TimeZone: "Asia/Tokyo",
  DateStyle: "German",
};
const changes = "set work_mem = '9MB'; set timezone = 'UTC'; set app.tenant = 'x'; set role other";
const resets = [
  "reset all",
  "set local work_mem to default; reset all",
  "reset role",
  "set role none",
  "set role none; reset all",
  "reset session authorization",
  "set session authorization other",
  "reset timezone; set work_mem to default",
  "set local app.tenant to default; set local role to default",
  "select set_config('timezone', null, false), set_config('role', null, true)",
  "select run('reset all'), run('reset role')",
  "select run('set role none'), run('set app.tenant = ''''')",
];

for (const [name, at] of [
  ["with the extension", port],
  ["without it", plain.port],
] as const) {
  t.test(`${name}, RESET returns to the startup parameters, and the next client has its own`, async (t) => {
    const [login, direct] = [await pooled(t, at), loginAt(t, at)];
    const neighbours = [{}, { options: "-c work_mem=5MB", DateStyle: "YMD" }];
    const others = await Promise.all(neighbours.map((each) => Promise.all([login(each), direct(each)])));
    const same = async (pair: readonly RawClient[], sql: string, what = sql): Promise<void> => {
      const [found, wanted] = await Promise.all(pair.map(async (each) => readable(await each.query(sql))));
      t.same(found, wanted, what);
    };
    for (const reset of [...resets, "discard all"]) {
      const pair = [await login(startup), await direct(startup)];
      await same(pair, `${changes}; table shown`);
      await same(pair, reset === "discard all" ? reset : `${reset}; table shown`);
      await same(pair, "table shown", `after ${reset}`);
      pair.forEach((each) => void each.close());
      for (const neighbour of others) {
        await same(neighbour, "table shown; reset all; reset role; table shown", `a neighbour of ${reset}`);
      }
      const next = [await login(startup), await direct(startup)];
      await same(next, "table shown", `an equal client after ${reset}`);
      next.forEach((each) => void each.close());
    }
  });

  t.test(`${name}, a wrong startup parameter fails only its own login`, async (t) => {
    const login = await pooled(t, at, 2);
    const own = await login({ work_mem: "6MB", options: "-c quorate.pool=session" });
    t.equal(await value(own, "reset all; show work_mem"), "6MB", "a connection of one's own");
    const good = await login(startup);
    for (const options of ["-c work_mem=5MB -c nonsense=1", "-c work_mem=much", "-c role=nobody"]) {
      t.equal((await login({ options })).cancelKey, undefined, options);
      t.match(await value(good, "table shown"), /^weak\|postgres\|7MB\|/);
    }
  });

  t.test(`${name}, more kinds of clients than connections all get their turns`, async (t) => {
    const login = await pooled(t, at, 2);
    const sizes = ["5MB", "6MB", "7MB", "5MB", "6MB", "5MB"];
    const answers = await Promise.all(
      sizes.map(async (size) => {
        const client = await login({ work_mem: size });
        const seen = new Set<string | undefined>();
        for (let round = 0; round < 3; round++) {
          seen.add(await value(client, "reset all; show work_mem"));
        }
        return [...seen].join();
      }),
    );
    t.same(answers, sizes);
  });

  t.test(`${name}, DEALLOCATE ALL in a function takes no statement from another client`, async (t) => {
    const login = await pooled(t, at);
    const [client, other] = [await login(), await login()];
    const run = (...first: Uint8Array[]) => {
      client.send(...first, wire.bind("", "five"), wire.execute(""), wire.sync());
      return client.until(1).then(answerOf);
    };
    t.equal(await run(wire.parse("five", "select 5")), "5");
    await other.query("select run('deallocate all')");
    t.equal(await run(), "5");
  });

  t.test(`${name}, currval() never shows an older value of the same client`, async (t) => {
    const login = await pooled(t, at, 2);
    const [client, other] = [await login(), await login()];
    await client.query("create table drawn (id serial)");
    const draw = () => value(client, "insert into drawn default values returning id");
    await draw();
    const hold = async (holder: RawClient) => void (await holder.query("begin"));
    await hold(other);
    await draw();
    await other.query("rollback");
    await hold(other);
    t.match(await value(client, "select lastval()"), /^(2|E55000)$/);
  });
}

t.test("clients with other startup parameters share one server process", async (t) => {
  const login = await pooled(t, port);
  const [one, other] = [await login({ ...startup, options: "", application_name: "one" }), await login()];
  t.equal(await value(one, process), await value(other, process));
  t.equal(await value(one, "set application_name = x; reset all; show application_name"), "one");
});

t.test("a setting that a client had at startup follows a reload of the configuration", async (t) => {
  const login = await pooled(t, port);
  const [one, other] = [await login({ lock_timeout: "5s" }), await login()];
  t.equal(await value(one, "show lock_timeout"), "5s");
  const owner = await loginAt(t, port)();
  await owner.query("alter system set lock_timeout = '77s'");
  await owner.query("alter system set deadlock_timeout = '2s'");
  await owner.query("select pg_reload_conf()");
  await poll(async () => (await value(one, "show deadlock_timeout")) === "2s", {
    what: "the reload",
    timeoutMs: 30_000,
  });
  t.equal(await value(other, "show lock_timeout"), "77s");
});

t.test(
  "a client that gives itself other startup parameters gains nothing, and passes nothing on",
  async (t) => {
    const login = await pooled(t, port);
    const enter = () => login({ user: "ordinary" });
    for (const [sql, code] of [
      ["set quorate_own.startup = 'role', 'postgres'", "E42501"],
      ["set quorate_own.startup = 'log_statement', 'all'", "E42501"],
      ["set quorate_own.startup = 'session_authorization', 'postgres'", "E42501"],
      ["set quorate_own.startup = 'quorate.report_settings', 'off'", "E55P02"],
      ["set quorate_own.startup = 'work_mem'", "E22023"],
      ["select run('set quorate_own.startup = work_mem')", "E55P02"],
      ["set quorate_own.startup = 'work_mem', '13MB'", undefined],
      ["begin; set quorate_own.startup = 'work_mem', '13MB'; rollback", undefined],
    ] as const) {
      const client = await enter();
      t.equal(await value(client, sql), code, sql);
      client.close();
      const next = await enter();
      t.match(await value(next, "reset all; table shown"), /^ordinary\|ordinary\|4MB\|/);
      next.close();
    }
  },
);

t.test("state in the memory of the server process stays with its client", async (t) => {
  const login = await pooled(t, port);
  const connect = `dblink_connect('c', 'host=127.0.0.1 port=${port} user=postgres')`;
  const owner = await loginAt(t, port)();
  await owner.query(`create table hidden (what text);
    create function hide() returns trigger language plpgsql as $$ begin execute new.what; return new; end $$;
    create trigger hide before insert on hidden for each row execute function hide();
    create function draw() returns void language plpgsql as $$ begin perform random(); end $$`);
  const hide = (sql: string) => `insert into hidden values ($$${sql}$$)`;
  for (const [sql, stays] of [
    [`select ${connect}`, true],
    [hide(`select ${connect}`), true],
    [`begin; ${hide(`select ${connect}`)}; rollback`, true],
    [hide(`select dblink_connect_u('host=127.0.0.1 port=${port} user=postgres')`), true],
    [hide("select setseed(0.5)"), true],
    [hide("set seed = 0.5"), true],
    [hide("load 'dblink'"), true],
    [
      hide(`select * from dblink('host=127.0.0.1 port=${port} user=postgres', 'select 1') as t(a int)`),
      false,
    ],
    [hide("select draw(), gen_random_uuid(), quorate.session_settings()"), false],
  ] as const) {
    const client = await login();
    t.notMatch(await value(client, sql), /^E\w{5}$/);
    const own = await value(client, process);
    const connections = "select coalesce(dblink_get_connections(), '{}')";
    t.equal(await value(client, connections), sql.includes(connect) ? "{c}" : "{}");
    client.close();
    const next = await login();
    t.equal(await value(next, connections), "{}", sql);
    t.equal((await value(next, process)) !== own, stays, "whether the process has ended");
    next.close();
  }
});

t.test("a login has the settings and login triggers that were made past the gateway", async (t) => {
  await plain.sql("create role app login password 'secret'; create database app owner app");
  const authentication = { method: "scram" };
  const gateway = await startTestGateway({ host: "127.0.0.1", port: plain.port }, { authentication });
  t.teardown(() => gateway.close());
  const ask = async (sql: string): Promise<unknown> => {
    const client = await gateway.client({ user: "app", password: "secret", database: "app" });
    const { rows } = await client.query({ text: sql, rowMode: "array" }).finally(() => client.end());
    return rows[0]?.[0];
  };
  t.equal(await ask("show work_mem"), "4MB");
  for (const [change, size] of [
    ["alter database app set work_mem = '5MB'", "5MB"],
    ["alter role app set work_mem = '6MB'", "6MB"],
    ["alter role app reset all", "5MB"],
  ] as const) {
    await plain.sql(change);
    t.equal(await ask("show work_mem"), size, change);
  }
  const asWeak = async () => {
    const client = await gateway.client({
      user: "app",
      password: "secret",
      database: "app",
      options: "-c role=weak",
    });
    await client.query("select").finally(() => client.end());
  };
  await plain.sql("grant weak to app");
  await t.resolves(asWeak());
  await plain.sql("revoke weak from app");
  await t.rejects(asWeak(), { code: "42501" }, "a role that has been revoked can't be chosen at a login");
  await plain.sql(
    `create table logins (); grant all on logins to app;
    create function note() returns event_trigger language plpgsql as $$ begin insert into logins default values; end $$;
    create event trigger note on login execute function note()`,
    "app",
  );
  const count = "select count(*)::int from logins";
  t.same([await ask(count), await ask(count)], [1, 2]);
});

/** The same client twice: through the gateway, and directly. */
type Pair = readonly [RawClient, RawClient];

async function pairs(test: Test) {
  const [login, direct, owner] = [await pooled(test, port), loginAt(test, port), await loginAt(test, port)()];
  return {
    /** Runs it past the gateway. */
    change: async (sql: string) => assert.equal(await value(owner, sql), undefined),
    enter: async (parameters?: Record<string, string>): Promise<Pair> => [
      await login(parameters),
      await direct(parameters),
    ],
    async same(pair: Pair, sql: string): Promise<void> {
      const [found, wanted] = await Promise.all(pair.map(async (each) => readable(await each.query(sql))));
      test.same(found, wanted, sql.slice(0, 100));
    },
  };
}

t.test("a custom setting is unknown to a client that never had it, and empty for one that had", async (t) => {
  const { enter, same } = await pairs(t);
  const look = "select current_setting('my.name', true) is null; select current_setting('my.name')";
  const [stranger, starter] = [await enter(), await enter({ options: "-c my.name=first" })];
  for (const sql of [
    "set my.name = 'a'",
    "set my.name = 'a'; reset all",
    "begin; set local my.name = 'a'; commit",
    "begin; set my.name = 'a'; rollback",
    "begin; savepoint s; set my.name = 'a'; rollback to s; commit",
    "select keep('MY.Name')",
    "select run('set my.name = a')",
    "select set_config('my.name', 'a', true), 1 / (random() * 0)::int",
    "reset my.name",
  ]) {
    const pair = await enter();
    await same(pair, look);
    await same(pair, sql);
    for (const each of [stranger, pair, starter, pair, starter, stranger]) {
      await same(each, look);
    }
    await same(pair, "discard all");
    await same(stranger, look);
    await same(pair, look);
    await same(pair, `set local debug_parallel_query = on; ${look}`);
    pair.forEach((each) => void each.close());
  }
  for (const many of [
    "select count(keep('my.n' || n)), keep('my.name') from generate_series(1, 10000) n",
    "select keep('my.' || chr(228)), keep('my.name')",
  ]) {
    const pair = await enter();
    await same(pair, many);
    await same(pair, look);
    pair.forEach((each) => void each.close());
    await same(stranger, look);
  }
});

t.test("a client keeps the custom settings that it has had in a lost transaction", async (t) => {
  const [login, owner] = [await pooled(t, port), await loginAt(t, port)()];
  for (const sql of ["set local my.name = 'a'", "select keep('my.name')"]) {
    const client = await login();
    await client.query(`begin; ${sql}`);
    await owner.query(`select pg_terminate_backend(${await value(client, process)}, 30000)`);
    await client.query("rollback");
    t.equal(await value(client, "select current_setting('my.name', true) = ''"), "t", sql);
  }
});

t.test("a placeholder that a library has defined doesn't keep its value for the next client", async (t) => {
  const { enter, same } = await pairs(t);
  const [one, other] = [await enter(), await enter()];
  await same(one, "set plpgsql.print_strict_params = on");
  await same(one, "select run('select'); show plpgsql.print_strict_params");
  await same(other, "select run('select'); show plpgsql.print_strict_params");
  await same(one, "show plpgsql.print_strict_params");
});

t.test("clients that have had the same custom settings need no handover", async (t) => {
  const login = await pooled(t, port);
  const clients = [await login(), await login()];
  // A virtual transaction id counts the transactions of its process.
  const sql = `select split_part(virtualtransaction, '/', 2), set_config('my.name', 'a', true)
    from pg_locks where pid = (${process}) limit 1`;
  const counts: number[] = [];
  for (const client of [...clients, ...clients, ...clients]) {
    counts.push(Number.parseInt((await value(client, sql)) ?? "", 10));
  }
  t.equal((counts[5] as number) - (counts[1] as number), 4);
});

t.test("a session keeps the defaults of its login", async (t) => {
  const { change, enter, same } = await pairs(t);
  await change("create role tenant login; grant weak, other to tenant");
  const sessions = [await enter({ user: "tenant" })];
  const look = `select *, current_setting('app.tenant', true) is null, current_setting('client_encoding'),
    current_setting('quorate.read'), current_setting('max_stack_depth') from shown`;
  for (const defaults of [
    ["set search_path = one, public", "set timezone = 'Asia/Tokyo'", "set app.tenant = 'a ''b'' = ü'"],
    ["set role = weak", "set app.tenant = ''", "set datestyle = German", "set client_encoding = LATIN1"],
    ["reset all", "set role = other", "set work_mem = '5MB'", "set quorate.read = current"],
    ["reset all"],
  ]) {
    await change(defaults.map((each) => `alter role tenant ${each}`).join(";"));
    sessions.push(await enter({ user: "tenant" }), await enter({ user: "tenant", TimeZone: "Europe/Rome" }));
    for (const sql of [look, "set work_mem = '9MB'; set datestyle = SQL", look, "reset all", look]) {
      for (const session of sessions) {
        await same(session, sql);
      }
    }
  }
  const [first, second] = sessions as [Pair, Pair];
  await same(second, "set app.tenant = 'x'");
  await same(first, look);
  await same(second, look);
  await same(sessions[3] as Pair, `set role other; reset role; ${look}`);
});

t.test("a session takes its defaults and custom settings to the next gateway process", async (t) => {
  const processes = new GatewayProcesses();
  t.teardown(() => processes.end());
  const server = { host: "127.0.0.1", port };
  processes.configure({ listen: { port: 0 }, server, authentication: { method: "trust" }, workers: 1 });
  const [old, owner] = [await processes.start(), await loginAt(t, port)()];
  await owner.query("create role mover login; alter role mover set app.tenant = 'old'");
  const client = await loginAt(t, old.port)({ user: "mover" });
  await client.query("select keep('my.name')");
  await owner.query("alter role mover set app.tenant = 'new'");
  const closed = new Promise((resolve) => old.child.once("close", resolve));
  await processes.start("--take-over");
  await closed;
  const look = "select current_setting('app.tenant') || '|' || current_setting('my.name')";
  t.equal(await value(client, look), "old|");
});

t.test("a statement is read by the defaults of its own session", async (t) => {
  const { change, enter } = await pairs(t);
  await change("create role dated login");
  const [before] = await enter({ user: "dated" });
  await change("alter role dated set datestyle = 'ISO, DMY'");
  const [after] = await enter({ user: "dated" });
  for (const client of [before, after]) {
    client.send(wire.parse("day", "select date '01/02/2020'"), wire.sync());
    await client.until(1);
  }
  const run = (client: RawClient) => {
    client.send(wire.bind("", "day"), wire.execute(""), wire.sync());
    return client.until(1).then(answerOf);
  };
  t.same(
    [await run(before), await run(after), await run(before)],
    ["2020-01-02", "2020-02-01", "2020-01-02"],
  );
});

t.test("a session whose default role was revoked doesn't continue as its session user", async (t) => {
  const { change, enter } = await pairs(t);
  await change("create role demoted login; grant weak to demoted; alter role demoted set role = weak");
  const [before] = await enter({ user: "demoted" });
  await change("alter role demoted reset all; revoke weak from demoted");
  const [after] = await enter({ user: "demoted" });
  t.equal(await value(before, "select current_user"), "E42501");
  t.equal(await value(after, "select current_user"), "demoted");
});

t.test("a client that gives itself other defaults or placeholders gains nothing", async (t) => {
  const { change, enter } = await pairs(t);
  await change("create role audited login; alter role audited set log_statement = ddl");
  const hex = (text: string): string => Buffer.from(text).toString("hex");
  const look = `select concat_ws('|', current_user, current_setting('log_statement'), current_setting('quorate.branch'),
    current_setting('my.name', true))`;
  const [neighbour] = await enter({ user: "audited" });
  await neighbour.query("set my.name = 'a'");
  for (const sql of [
    "set quorate_own.defaults = default",
    `set quorate_own.defaults = 'log_statement', '${hex("none")}'`,
    `set quorate_own.defaults = 'role', '${hex("postgres")}'`,
    `set quorate_own.defaults = 'session_authorization', '${hex("postgres")}'`,
    `set quorate_own.defaults = 'quorate.branch', '${hex("x")}'`,
    "set quorate_own.defaults = 'work_mem', 'no hex'",
    "set quorate_own.placeholders = 'my.name log_statement', 'quorate.x y'",
  ]) {
    const [client] = await enter({ user: "audited" });
    await client.query("set my.name = 'a'");
    await client.query(sql);
    t.match(await value(client, look), /^audited\|ddl\|(\|a)?$/, sql);
    client.close();
    t.equal(await value(neighbour, look), "audited|ddl||a");
  }
});

t.test("a login without a password notices changed rights and login triggers", async (t) => {
  const { change, enter } = await pairs(t);
  await change("create role trusted login");
  await change("create database trusting");
  const names = { user: "trusted", database: "trusting" };
  for (const [grant, revoke] of [
    ["grant set on parameter log_statement to trusted", "revoke set on parameter log_statement from trusted"],
    ["grant set on parameter log_statement to public", "revoke set on parameter log_statement from public"],
    ["alter role trusted superuser", "alter role trusted nosuperuser"],
  ] as const) {
    const isLetIn = async () => (await enter({ ...names, log_statement: "ddl" }))[0].cancelKey !== undefined;
    await change(grant);
    t.ok(await isLetIn(), grant);
    await change(revoke);
    t.notOk(await isLetIn(), revoke);
  }
  const [, owner] = await enter({ database: "trusting" });
  await enter(names);
  await owner.query(`create function note() returns event_trigger language plpgsql
      as $$ begin perform set_config('my.login', 'seen', false); end $$;
    create event trigger note on login execute function note()`);
  t.equal(await value((await enter(names))[0], "show my.login"), "seen");
});

t.test("a login that no server has answered in time still gets the present defaults", async (t) => {
  const { change, enter, same } = await pairs(t);
  await change("create role hurried login");
  const look = "select current_setting('search_path') || current_setting('timezone')";
  const [occupant] = await enter({ user: "hurried" });
  for (const defaults of ["set search_path = two", "set timezone = 'Asia/Tokyo'", "reset all"]) {
    await same(await enter({ user: "hurried" }), look);
    await occupant.query("begin");
    await change(`alter role hurried ${defaults}`);
    const late = await enter({ user: "hurried" });
    await occupant.query("commit");
    const answer = await late[0].query(look);
    t.equal(answerOf(answer), await value(late[1], look), defaults);
    const isTold = readable(answer).some((line) => line.startsWith("S TimeZone="));
    t.equal(isTold, !defaults.includes("search_path"), "the client hears of a new time zone");
  }
});

t.test("RESET returns to a startup parameter of Quorate at once", async (t) => {
  const { enter, same } = await pairs(t);
  const look =
    "show quorate.read; show quorate.snapshot; show quorate.max_staleness; show quorate.staleness_timeout";
  const limits = "-c quorate.max_staleness=9s -c quorate.staleness_timeout=70";
  const [pair, other] = [
    await enter({ options: `-c quorate.read=session -c quorate.snapshot=always ${limits}` }),
    await enter(),
  ];
  for (const reset of [
    "reset quorate.read; reset quorate.snapshot; reset quorate.max_staleness",
    "reset all",
    "select run('reset all')",
  ]) {
    await same(pair, "set quorate.read = eventual; set quorate.snapshot = local");
    await same(other, look);
    await same(pair, `${reset}; ${look}`);
    t.equal(await value(pair[0], "show quorate.report_commit_lsn"), "on");
  }
});

t.test("RESET keeps the bound of a read level beside a startup parameter with another limit", async (t) => {
  const login = await pooled(t, port);
  const client = await login({ options: "-c quorate.read=bounded(500ms) -c quorate.max_staleness=9s" });
  for (const requests of [
    ["select run('reset all')"],
    ["reset all"],
    ["begin", "reset quorate.max_staleness"],
  ]) {
    for (const request of requests) {
      await client.query(request);
    }
    t.equal(await value(client, "show quorate.max_staleness"), "500ms", requests.join());
  }
});

/** Sends the same messages through the gateway and directly, and compares the answers up to the last ReadyForQuery. */
async function sameAnswers(test: Test, pair: readonly RawClient[], ...messages: Buffer[]): Promise<void> {
  const requests = messages.filter((each) => "QS".includes(each.toString("latin1", 0, 1))).length;
  const [found, wanted] = await Promise.all(
    pair.map(async (client) => {
      client.send(...messages);
      return readable((await client.until(requests)).filter(({ type }) => type !== "S"));
    }),
  );
  test.same(found, wanted);
}

t.test("a setting that is committed under the tag ROLLBACK stays with its client", async (t) => {
  const { enter, same } = await pairs(t);
  const [pair, other] = [await enter(), await enter()];
  // From PostgreSQL 18 on, it is an implicit block, which can't be prepared on this server.
  await sameAnswers(
    t,
    pair,
    unsynced("set work_mem = '3MB'"),
    unsynced("prepare transaction 'x'"),
    wire.sync(),
  );
  await same(other, "show work_mem");
  await same(pair, "show work_mem");
});

t.test("a Close that the server has skipped leaves the statement, also beside PREPARE", async (t) => {
  const { change, enter, same } = await pairs(t);
  const pair = await enter();
  await change("create table passing (a int)");
  await sameAnswers(t, pair, wire.parse("s", "select * from passing"), wire.sync());
  await same(pair, "set search_path = nowhere");
  await same(pair, "prepare p as select");
  await sameAnswers(t, pair, wire.describe("P", "none"), wire.closeStatement("s"), wire.sync());
  await same(pair, "reset search_path");
  await sameAnswers(t, pair, wire.describe("S", "s"), wire.sync());
  await sameAnswers(t, pair, wire.closeStatement("s"), wire.sync(), wire.query("deallocate p"));
  await sameAnswers(t, pair, wire.describe("S", "s"), wire.sync());
});

t.test("a client doesn't get another one's unnamed statement", async (t) => {
  const { enter } = await pairs(t);
  const [pair, other] = [await enter(), await enter()];
  await sameAnswers(t, other, unsynced("select 'not yours'"), wire.sync());
  const use = [wire.bind("", ""), wire.execute(""), wire.sync()];
  await sameAnswers(t, pair, wire.parse("s", "prepare p as select"), ...use);
});

t.test("statements are named and removed in the order of their messages", async (t) => {
  const { parse, closeStatement, query, sync } = wire;
  const use = (name: string) => [wire.bind("", name), wire.execute(""), sync()];
  const prepare = "prepare p as select 1";
  const conversations = [
    [[query(prepare)], [unsynced("discard all"), parse("t", "select 3"), sync()], use("t")],
    [[query(`deallocate all; ${prepare}`), query("execute p")]],
    [[query(`select run('${prepare}')`), query("execute p")]],
    [[unsynced("deallocate all"), unsynced(prepare), ...use("s")]],
    [[unsynced("select 1 / 0"), unsynced(prepare), sync(), ...use("s")]],
    [[unsynced("select 1 / 0"), unsynced(prepare), sync(), query("execute s")]],
    [[unsynced("deallocate all"), unsynced("select 1 / 0"), closeStatement("s"), sync()], use("s")],
    [[query("select 1 / 0; deallocate all"), closeStatement("t"), ...use("s")]],
  ];
  const { enter, same } = await pairs(t);
  for (const batches of conversations) {
    const pair = await enter();
    for (const batch of [[parse("s", "select 2"), sync()], ...batches]) {
      await sameAnswers(t, pair, ...batch);
    }
    pair.forEach((each) => void each.close());
    const next = await enter();
    await same(next, "begin; select name from pg_prepared_statements; rollback");
    next.forEach((each) => void each.close());
  }
});

t.test("a setting that RESET ALL overlooks stays with its client", async (t) => {
  const { enter, same } = await pairs(t);
  const [pair, other] = [await enter(), await enter()];
  await same(pair, "set work_mem = '1MB'");
  await same(pair, "set local work_mem to default; reset all");
  await same(other, "show work_mem");
  await same(pair, "show work_mem");
});
