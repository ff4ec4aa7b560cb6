// needs: postgres
/** What a session begins with, and what it leaves in its server process, belongs to one client. */

import assert from "node:assert/strict";
import { freePort, poll } from "@quorate/common";
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import type { Test } from "tap";
import t from "tap";
import { ensurePostgres } from "../../scripts/build-postgres.ts";
import { startLoadedServer } from "../../scripts/lib/postgres/loaded.ts";
import { startTestGateway } from "./lib/gateway.ts";
import { RawClient, readable, wire } from "./lib/raw-client.ts";
import { answerOf } from "./lib/scene.ts";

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
    create view shown as select concat_ws('|', current_user, session_user, current_setting('work_mem'),
      current_setting('timezone'), current_setting('datestyle'), current_setting('search_path'),
      nullif(current_setting('app.tenant', true), ''));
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
