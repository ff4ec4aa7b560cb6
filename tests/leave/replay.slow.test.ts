// needs: postgres, stock
/** The replay of a copy gets every commit, or refuses. Plain servers stand in for the nodes. */
import assert from "node:assert";
import { once } from "node:events";
import {
  appendFileSync,
  existsSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  writeFileSync,
} from "node:fs";
import { createServer } from "node:net";
import path from "node:path";
import { lockDirectory, poll } from "@quorate/common";
import { checkLibraries, prepareStandby } from "@quorate/control/leave/cutover.ts";
import { StockDirectory } from "@quorate/control/leave/stock-directory.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { StockServer } from "@quorate/lab/servers/stock-server.ts";
import { type Test, test } from "tap";
import { ensurePgbackrest } from "../../scripts/pgbackrest.ts";
import { bin, leave, patience, refuses } from "./lib.ts";

const sql = (server: StockServer, text: string) => server.column(text, "postgres");

async function newNode(t: Test, settings: string): Promise<StockServer> {
  const node = await StockServer.prepare(t, bin);
  await node.run("initdb", "-D", node.data, "-U", "postgres", "-A", "trust", "--no-sync", "--wal-segsize=1");
  writeFileSync(path.join(node.data, "quorate.conf"), "max_prepared_transactions = '2'\n");
  appendFileSync(
    path.join(node.data, "postgresql.conf"),
    `include 'quorate.conf'\nfsync = off\nautovacuum = off\nwal_keep_size = 64\n${settings}\n`,
  );
  return node;
}

async function beginTimeline(server: StockServer): Promise<void> {
  writeFileSync(path.join(server.data, "standby.signal"), "");
  await server.start("recovery_target_timeline=current");
  await sql(server, "select pg_promote()");
}

async function rowsIn(server: StockServer): Promise<string> {
  await server.start();
  const rows = await sql(server, "select id from kept order by 1");
  await server.remove();
  return rows.join();
}

test("a restored backup", async (t) => {
  const { command } = await ensurePgbackrest();
  const node = await newNode(t, "archive_mode = on");
  const file = path.join(node.dir, "pgbackrest.conf");
  const repository = path.join(node.dir, "repository");
  const conf = {
    stanza: "main",
    text: `[global]\nrepo1-path=${repository}\nlog-level-file=off\ncompress-type=lz4\nrepo1-bundle=y\n[global:restore]\narchive-mode=off\n`,
  };
  writeFileSync(file, conf.text);
  const options = [
    `--config=${file}`,
    "--stanza=main",
    `--pg1-path=${node.data}`,
    `--lock-path=${node.dir}/lock`,
  ];
  appendFileSync(
    path.join(node.data, "postgresql.conf"),
    `archive_command = '${command} ${options.join(" ")} archive-push %p'\n`,
  );
  await node.start();
  const pgbackrest = (...args: string[]) =>
    node.run(command, ...options, `--pg1-socket-path=${node.dir}`, `--pg1-port=${node.port}`, ...args);
  await pgbackrest("stanza-create");
  await sql(node, "create table kept (id int)");
  await pgbackrest("--start-fast", "backup");

  const archived = (name: string): string | undefined =>
    readdirSync(repository, { recursive: true, encoding: "utf8" })
      .map((each) => path.join(repository, each))
      .find((each) => path.basename(each).replace(/-.*/, "") === name);
  const untilArchived = (name: string) => poll(() => archived(name), { what: name, ...patience });
  /** Returns the segment that has the row. */
  const commit = async (id: number): Promise<string> => {
    await sql(node, `insert into kept values (${id})`);
    const [name = ""] = await sql(node, "select pg_walfile_name(pg_switch_wal() - 1)");
    await untilArchived(name);
    return name;
  };
  await commit(1);
  const middle = await commit(2);
  await sql(node, "select pg_create_restore_point('point')");
  await commit(3);
  await node.stop();
  // Timeline 2 is skipped, as after a failed election.
  await node.run("/bin/touch", path.join(node.data, "pg_wal/00000002.history"));
  await beginTimeline(node);
  const last = await commit(4);
  await node.stop("immediate");
  t.match(last, /^00000003/);

  const restore = async (t: Test, ...options: string[]): Promise<StockServer> => {
    const server = await StockServer.prepare(t, bin);
    await server.restore({ conf, options, usesLatest: true });
    return server;
  };
  const without = async (file = "", work: () => Promise<void>, instead?: string): Promise<void> => {
    const aside = path.join(node.dir, "aside");
    renameSync(file, aside);
    void (instead && writeFileSync(file, instead));
    await work().finally(() => renameSync(aside, file));
  };
  const look = async (server: StockServer): Promise<void> => {
    await server.start();
    await server.untilPrimary();
    await server.stop();
  };
  const converts = async (t: Test, server: StockServer, rows: string, ...args: string[]): Promise<void> => {
    t.equal((await leave(t, server, "--restored", ...args)).code, 0);
    t.equal(await rowsIn(server), rows);
  };

  await t.test("stays in recovery until the repository is whole", async (t) => {
    const server = await restore(t);
    const fails = (reason: RegExp, title: string) => async () =>
      refuses(t, await leave(t, server, "--restored"), reason, title);
    await without(archived(middle), fails(/was not promoted.*--accept-loss/s, "a missing segment"));
    await without(archived(middle), fails(/was not promoted/, "a damaged segment"), "damage");
    await without(archived(last), fails(/can't read the end/, "a damaged last segment"), "damage");
    await without(archived("00000003.history"), fails(/can't get 00000003.history/, "a missing history"));
    await without(repository, fails(/repository or its stanza is missing/, "no repository"));
    {
      using _lock = lockDirectory(server.data);
      await fails(/another "quorate leave"/, "two commands")();
    }
    await converts(t, server, "1,2,3,4");
  });

  await t.test("finds the configuration that PGBACKREST_CONFIG names", async (t) => {
    const server = await StockServer.prepare(t, bin);
    const environment = { PGBACKREST_CONFIG: file, PGBACKREST_STANZA: "main" };
    const variables = Object.entries(environment).map((each) => each.join("="));
    const places = [`--pg1-path=${server.data}`, `--lock-path=${server.dir}/lock`];
    await server.run("/usr/bin/env", ...variables, command, ...places, "restore");
    t.notMatch(readFileSync(path.join(server.data, "postgresql.auto.conf"), "utf8"), /^restore.*--config/m);
    Object.assign(process.env, environment);
    t.teardown(() => Object.keys(environment).map((name) => delete process.env[name]));
    await converts(t, server, "1,2,3,4");
  });

  await t.test("needs --accept-loss for an older timeline", async (t) => {
    const server = await restore(t, "--target-timeline=1");
    refuses(t, await leave(t, server, "--restored"), /--target-timeline=0x00000003/, "before its start");
    await look(server);
    refuses(t, await leave(t, server, "--restored"), /has left recovery before/, "after its start");
    await converts(t, server, "1,2,3", "--accept-loss");
  });

  await t.test("ends at a gap with --accept-loss", async (t) => {
    const server = await restore(t);
    await without(archived(middle), () => converts(t, server, "1", "--accept-loss"));
  });

  await t.test("that was started before must have reached the end", async (t) => {
    const early = await restore(t, "--target-timeline=3");
    await without(archived(last), () => look(early));
    refuses(t, await leave(t, early, "--restored"), /has left recovery before/, "an early promotion");
    await early.remove();
    const whole = await restore(t, "--target-timeline=3");
    await look(whole);
    await converts(t, whole, "1,2,3,4");
  });

  await t.test("reaches the target that the user has named", async (t) => {
    const server = await restore(t, "--type=name", "--target=point", "--target-action=promote");
    await without(archived(middle), async () =>
      refuses(t, await leave(t, server, "--restored"), /before configured recovery target/, "a gap"),
    );
    await look(server);
    await converts(t, server, "1,2");
  });

  await t.test("may end within a record of several segments", async (t) => {
    await node.start();
    await sql(node, "insert into kept values (5)");
    const [open = ""] = await sql(
      node,
      "select pg_walfile_name(pg_logical_emit_message(false, '', repeat('x', 3000000), true))",
    );
    const done = `select from pg_ls_archive_statusdir() where name ~ 'ready' having count(*) = 0`;
    await poll(async () => (await sql(node, done)).length === 1, { what: "the archiver", ...patience });
    await node.stop("immediate");
    t.equal(archived(open), undefined);
    await converts(t, await restore(t), "1,2,3,4,5");
  });

  await t.test("asks nodes that have joined since, and drops nothing in a closed database", async (t) => {
    const joined = createServer((socket) => socket.destroy()).unref();
    await once(joined.listen(0, "127.0.0.1"), "listening");
    const ports = { postgres: 1, grpc: (joined.address() as { port: number }).port, http: 3 };
    const nodes = [{ id: "n9", zone: "a", region: "r", host: "127.0.0.1", ports, machine: "m" }];
    await node.start();
    await sql(node, "create schema quorate_cluster");
    await sql(
      node,
      `create table quorate_cluster.record as select '${JSON.stringify({ nodes })}'::jsonb as record`,
    );
    await sql(node, "create role quorate_monitor");
    await sql(node, "create database closed");
    await node.column("create table theirs ()", "closed");
    await node.column("alter table theirs owner to quorate_monitor", "closed");
    await sql(node, "alter database closed allow_connections false");
    await commit(6);
    await node.stop("immediate");
    const server = await restore(t);
    refuses(
      t,
      await leave(t, server, "--restored"),
      /still runs on n9/,
      "a node that the backup doesn't know",
    );
    await once(joined.close(), "close");
    refuses(
      t,
      await leave(t, server, "--restored"),
      /closed, table (public\.)?theirs belongs to/,
      "a user's table",
    );
  });
});

/** Makes the server's directory look like that of a stopped node. */
function dressAsNode({ dir }: StockServer): void {
  mkdirSync(path.join(dir, "state"));
  const secret = { passwordFile: "data/PG_VERSION" };
  const config = {
    cluster: "main",
    tokenFile: "data/PG_VERSION",
    node: { id: "n1" },
    ports: { postgres: 1, grpc: 2, http: 3 },
    postgres: { binDir: bin },
    replication: secret,
    app: secret,
  };
  writeFileSync(path.join(dir, "sidecar.json"), JSON.stringify(config));
}

test("a stopped node keeps its logical slot, with the changes that nobody has read", async (t) => {
  const node = await newNode(t, "wal_level = logical");
  await node.start();
  await sql(node, "create table kept (id int)");
  await sql(node, "create publication everything for all tables");
  await sql(node, "select pg_create_logical_replication_slot('capture', 'pgoutput')");
  await sql(node, "insert into kept values (1), (2)");
  await node.stop();
  // A follower has this file.
  writeFileSync(path.join(node.data, "standby.signal"), "");
  dressAsNode(node);
  const copy = await StockServer.prepare(t, bin);
  t.equal((await leave(t, copy, "--from-nodes", node.dir, "--accept-loss")).code, 0);
  await copy.start();
  const kinds = `select chr(get_byte(data, 0)) from pg_logical_slot_get_binary_changes(
    'capture', null, null, 'proto_version', '1', 'publication_names', 'everything')`;
  t.equal((await sql(copy, kinds)).join(""), "BRIIC");
});

test("a standby needs the libraries that the cluster preloads", async (t) => {
  const standby = await newNode(t, "");
  const put = (name: string, text = "") => writeFileSync(path.join(standby.data, name), text);
  put("backup_label");
  put("standby.signal");
  put("postgresql.auto.conf", "primary_conninfo = 'target_session_attrs=primary'\n");
  const request = { data: standby.data, binDir: bin };
  put("quorate.conf", "shared_preload_libraries = 'quorate,pg_stat_statements,absent'\nssl = 'on'\n");
  // It refuses before it asks the cluster.
  await t.rejects(prepareStandby(undefined as never, request), /can't load.*"absent".*Nothing was changed/s);
  put("quorate.conf", "shared_preload_libraries = 'quorate,pg_stat_statements'\nssl = 'on'\n");
  await t.resolves(checkLibraries(new StockDirectory(request)), "control");
});

test("a former leader that has the next term's log, but hasn't replayed it", async (t) => {
  const former = await newNode(t, "");
  const next = await StockServer.prepare(t, bin);
  await former.run("/bin/cp", "-a", former.data, next.data);
  const fileOf = (server: StockServer, table: string) =>
    sql(server, `select pg_relation_filepath('${table}')`);

  await former.start();
  await sql(former, "create unlogged table dropped (id int)");
  await sql(former, "select pg_logical_emit_message(true, '', repeat('x', 5000000))");
  const droppedFile = await fileOf(former, "dropped");
  await former.stop("immediate");
  // As if all its transactions had been marked as aborted.
  const control = await former.run("pg_controldata", former.data);
  const firstId = Number(/NextXID: +0:(\d+)/.exec(control)?.[1]);
  const statuses = path.join(former.data, "pg_xact/0000");
  writeFileSync(statuses, readFileSync(statuses).fill(0b1010_1010, Math.ceil(firstId / 4)));

  await beginTimeline(next);
  await sql(next, "create table kept (id int)");
  t.same(await fileOf(next, "kept"), droppedFile, "the next leader uses the file number again");
  for (const id of [1, 2, 3, 4]) {
    await sql(next, `insert into kept values (${id})`);
  }
  await sql(next, "select pg_logical_emit_message(true, '', repeat('y', 1500000))");
  await withClient(next.superuser("postgres"), (client) =>
    client.query("begin; insert into kept values (5); prepare transaction 'p'"),
  );
  await next.stop("immediate");
  await next.run("/bin/sh", "-c", 'cp data/pg_wal/00000002* "$0/pg_wal"', former.data);

  dressAsNode(former);
  const copies = [await StockServer.prepare(t, bin), await StockServer.prepare(t, bin)];
  const runs = await Promise.all(
    copies.map((each) => leave(t, each, "--from-nodes", former.dir, "--accept-loss")),
  );
  const [copy, ...more] = copies.filter((_, at) => runs[at]?.code === 0);
  t.same(more, [], "only one of two commands gets the database");
  t.ok(existsSync(path.join(former.dir, "state/removed.json")), "and the other one leaves the marker");
  assert(copy !== undefined);
  await copy.start();
  await t.resolves(sql(copy, "commit prepared 'p'"));
  t.same(await sql(copy, "select id from kept order by 1"), ["1", "2", "3", "4", "5"]);
  t.same(await sql(copy, "select to_regclass('dropped')"), ["null"]);
});
