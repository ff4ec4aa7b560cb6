// needs: postgres
/** One table or one database comes back from a past moment, into the running cluster. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdirSync, readdirSync } from "node:fs";
import path from "node:path";
import { commandLine, descendants, processFacts, sendSignal } from "@quorate/common";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, quorateBin } from "@quorate/lab/clusters/cluster.ts";
import { test } from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";

test("restore --table and --database", async (t) => {
  const on = await LoopbackMachines.start(t, 2, true);
  const scratch = path.join(on.root, "tmp");
  mkdirSync(scratch);
  chmodSync(scratch, 0o755);
  let leader = 1;
  const sql = async (text: string, database = "app"): Promise<unknown[]> => {
    const server = { host: on.file(leader, "run"), port: on.port(leader) + 2, user: "postgres", database };
    const results = await withClient(server, (client) => client.query({ text, rowMode: "array" }));
    return [results].flat().at(-1)?.rows.flat() ?? [];
  };
  const digest = (table: string, database?: string) =>
    sql(`select count(*), md5(string_agg(t::text, '' order by t::text)) from ${table} t`, database);
  const databases = () => sql("select datname::text from pg_database where oid >= 16384 order by 1");
  const isClean = (): boolean =>
    readdirSync(scratch).length === 0 &&
    !readdirSync("/proc").some((pid) => commandLine(Number(pid)).includes(`${scratch}/`));

  await on.until(
    "the first backup",
    async () => JSON.parse(await on.done(1, "status --json")).backup.count > 0,
  );
  await sql("create database old");
  await sql("create table notes as select i, md5(i::text) from generate_series(1, 100000) i", "old");
  await on.done(1, "backup now");
  await sql("delete from notes where i = 5", "old");
  await sql("create database shop");
  await sql(
    "create table orders as select generate_series(1, 50000) as id; alter table orders owner to app",
    "shop",
  );
  const notes = await digest("notes", "old");
  const [moment] = await sql("select clock_timestamp()::text");
  await sql("delete from orders where id > 7", "shop");
  await sql("drop database old");

  const start = (args: readonly string[], env: object = {}) => {
    const words = [quorateBin, "restore", "--dir", on.file(2), "--to-time", String(moment), ...args];
    const child = spawn(process.execPath, words, { env: { ...process.env, TMPDIR: scratch, ...env } });
    let said = "";
    for (const output of [child.stdout, child.stderr]) {
      output.on("data", (piece) => {
        said += piece;
      });
    }
    const ended = once(child, "close").then(([code]) => {
      t.comment(`restore ${args.join(" ")}\n${said}`);
      return { code, said };
    });
    return { pid: child.pid ?? 0, ended };
  };
  const restore = (...args: string[]) => start(args).ended;
  /** The command stops itself when it has sent a mebibyte. */
  const inTheMiddle = async (...args: string[]) => {
    const command = start(args, { QUORATE_TEST_END_AT_STEP: "1", QUORATE_TEST_FREEZE: "yes" });
    // The launcher may run the command in another process.
    const frozen = () =>
      [processFacts(command.pid), ...descendants(command.pid)].find((each) => each?.state === "T")?.pid;
    await on.until("the first rows", () => frozen() !== undefined);
    return { ...command, pid: frozen() ?? command.pid };
  };

  await t.test("a table of a database that is newer than the backup", async (t) => {
    t.match(await restore("--database", "shop", "--table", "orders"), { code: 0 });
    t.same(await sql("select count(*)::int from orders_restored", "shop"), [50_000]);
    t.ok(isClean());
  });

  await t.test("the first database, as of now", async (t) => {
    await sql("create table t as select 7 as id");
    const { code, stdout } = await on.run(1, "restore latest --database app --json");
    t.match([code, JSON.parse(stdout)], [0, { name: "app_restored" }]);
    t.same(await sql("table t", "app_restored"), [7]);
    await sql("drop database app_restored with (force)");
  });

  for (const signal of ["SIGINT", "SIGKILL"] as const) {
    await t.test(`${signal} leaves nothing behind`, async (t) => {
      const before = await databases();
      const command = await inTheMiddle("--database", "old");
      await on.until("half a database", async () => (await databases()).length > before.length);
      sendSignal(command.pid, signal);
      sendSignal(command.pid, "SIGCONT");
      t.not((await command.ended).code, 0);
      await on.until("the removal", async () => isClean() && (await databases()).length === before.length);
      t.same(await databases(), before);
    });
  }

  await t.test("a dropped database comes back although the leader changes", async (t) => {
    const command = await inTheMiddle("--database", "old");
    await on.done(1, "failover --to n2");
    leader = 2;
    sendSignal(command.pid, "SIGCONT");
    const { code, said } = await command.ended;
    t.match({ code, said }, { code: 0, said: /the leader has changed/ });
    t.notMatch(said, /all of them/, "the other databases were left out");
    t.same(await databases(), ["old_restored", "shop"]);
    t.same(await digest("notes", "old_restored"), notes);
    t.ok(isClean());
  });

  await t.test("the audit trail names the certificate, and shows values but no secrets", async (t) => {
    const cert = path.join(on.root, "alice.pem");
    await on.done(2, `certs operator alice --out ${cert}`);
    const asAlice = async (...words: string[]): Promise<string> => {
      const { code, stdout, stderr } = await quorate(
        ...words,
        "--at",
        `127.0.0.1:${on.port(1)}`,
        "--cert",
        cert,
      );
      t.equal(code, 0, stderr || words.join(" "));
      return stdout;
    };
    await asAlice("cluster", "set", "work_mem=9MB", "app.jwt=hunter2");
    const { password } = JSON.parse(await asAlice("role", "create", "reporter", "--json"));
    t.match(await asAlice("job", "list"), /alice.*work_mem=9MB|work_mem=9MB.*alice/);
    const trail = await asAlice("events");
    t.comment(trail);
    t.match(trail, /alice settings_changed: .*settings.work_mem: from unset to "9MB"/);
    t.match(trail, /alice role: .*finished: quorate role create reporter/);
    t.match(trail, /n2 restore: .*finished: quorate restore .*--database old/);
    t.match(trail, /n1 failover: /);
    t.notMatch(trail, new RegExp(`hunter2|${password}|node_fenced`));
  });
});
