// needs: postgres, other-majors, earlier-release, alone
/**
 * Two shards on machines of the last release get this one while clients transfer money between them. It prints how long
 * they have waited (docs/upgrade.md). upgrade-shards-killed.slow.test.ts also kills the command.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync } from "node:fs";
import path from "node:path";
import { createInterface } from "node:readline";
import { killTree, messageOf, run, runningRelease, sleep } from "@quorate/common";
import { sqlVersion } from "@quorate/common/upgrade-window.ts";
import type { JobStatus } from "@quorate/control/jobs/view.ts";
import { withClient } from "@quorate/lab/checkers/contents.ts";
import { quorate, quorateBin } from "@quorate/lab/clusters/cluster.ts";
import {
  type BuiltRelease,
  ensureRelease,
  lastRelease,
  whyNoRelease,
} from "@quorate/lab/machines/releases.ts";
import type pg from "pg";
import t, { type Test } from "tap";
import { LoopbackMachines } from "./lib/loopback-machines.ts";
import { valuesAt } from "./shards/lib/growth.ts";

/**
 * The command is killed when it prints the first of these lines, is run again, and is killed at the next one. An election
 * follows the last line at once. After that kill, the cluster must finish the job by itself.
 */
const kills =
  process.env["QUORATE_KILLS"] === undefined
    ? [undefined]
    : ["runs Quorate", "the gateways hold", "holds new transactions"];
const perShard = 2;
const machines = Array.from({ length: 2 * perShard }, (_, at) => at + 1);
const restMs = 20;

/** Stored values of many types, with indexes, a foreign key between shards, a sequence and transaction ids. */
const schema = `create type mood as enum ('sad', 'calm');
  create table accounts (id int primary key, credit int default 0, mail text unique, amount numeric(12, 4),
    at timestamptz, doc jsonb, during int4range, mood mood, long text);
  create index on accounts using gin (doc);
  create table transfers (payer int references accounts, id bigserial, tx bigint default txid_current(), primary key (payer, id));
  select quorate.shard_table('accounts', 'id'), quorate.shard_table('transfers', 'payer')`;
const rows = `insert into accounts
  select i, 0, 'mail' || i, i / 7.0, timestamptz '2026-01-01 00:00Z' + i * interval '1 hour', jsonb_build_object('n', i % 5),
    int4range(i, i + 3), (enum_range(null::mood))[i % 2 + 1], repeat(md5(i::text), 300)
  from generate_series(1, 100) i`;
const storedSql = `select md5(string_agg((id, mail, amount, at, doc, during, mood, long)::text, '' order by id)),
  count(*) filter (where doc @> '{"n": 2}') from accounts`;

/** It writes on one connection and reads from followers on another, and never connects again. Its accounts are its own, and some are on each shard. */
class Payer {
  readonly ids: string[] = [];
  readonly errors: string[] = [];
  longestMs = 0;
  #goesOn = true;
  readonly #ended: Promise<void>;

  constructor(url: string, first: number, readUrl: string) {
    const pay = async (client: pg.Client, reader: pg.Client): Promise<void> => {
      for (let turn = 0; this.#goesOn; turn++) {
        const [payer, payee] = [first + (turn % 9), first + (turn % 9) + 1];
        const sinceMs = performance.now();
        await client.query("begin");
        await client.query("update accounts set credit = credit - 1 where id = $1", [payer]);
        await client.query("update accounts set credit = credit + 1 where id = $1", [payee]);
        const made = await client.query("insert into transfers (payer) values ($1) returning id", [payer]);
        await client.query("commit");
        this.ids.push(made.rows[0].id);
        await reader.query("select credit from accounts where id = $1", [payer]);
        this.longestMs = Math.max(this.longestMs, performance.now() - sinceMs);
        await sleep(restMs); // the pace of the load
      }
    };
    this.#ended = withClient(url, (client) => withClient(readUrl, (reader) => pay(client, reader))).catch(
      (error: unknown) => void this.errors.push(messageOf(error)),
    );
  }

  stop(): Promise<void> {
    this.#goesOn = false;
    return this.#ended;
  }
}

/** The installation is going to be replaced, which writes new files, so hard links do. */
async function copyOf(test: Test, release: BuiltRelease): Promise<BuiltRelease> {
  const root = mkdtempSync(`${release.root}-`);
  test.teardown(() => rmSync(root, { recursive: true, force: true }));
  await run("cp", ["--archive", "--link", `${release.root}/.`, root], { timeoutMs: 120_000 });
  chmodSync(root, 0o755);
  return { ...release, root, node: path.join(root, path.relative(release.root, release.node)) };
}

/** Returns the command's exit code and signal. */
function runCommand(
  dir: string,
  killAt: string | undefined,
  heard: (line: string) => void,
): Promise<unknown[]> {
  const command = spawn(process.execPath, [quorateBin, "cluster", "upgrade", "--dir", dir]);
  for (const input of [command.stdout, command.stderr]) {
    createInterface({ input }).on("line", (line) => {
      if (
        killAt !== undefined &&
        line.includes(killAt) &&
        command.pid !== undefined &&
        command.exitCode === null
      ) {
        killTree(command.pid);
      }
      heard(line);
    });
  }
  return once(command, "close");
}

async function upgradeShards(test: Test): Promise<void> {
  const earlier = await copyOf(test, await ensureRelease(lastRelease));
  const on = await LoopbackMachines.start(test, perShard, false, earlier);
  const addShard = async () => JSON.parse(await on.done(1, "shard add --accept-limits --json"));
  const { tokens } = await addShard();
  await Promise.all(machines.slice(perShard).map((machine, at) => on.join(machine, 1, tokens[at])));
  test.match(await addShard(), { joined: true });
  await on.done(1, "database shard app");
  const login = (await on.done(1, "url")).split("@")[0];
  const urlOf = (machine: number, offset = 0): string =>
    `${login}@127.0.0.1:${on.port(machine) + offset}/app?sslmode=no-verify`;
  await valuesAt(urlOf(1), schema);
  await valuesAt(urlOf(1), rows);
  const stored = await valuesAt(urlOf(1), storedSql);
  const versionsSql = `select current_setting('quorate.sql_version') || ' ' || extversion from pg_extension where extname = 'quorate_sharding'`;
  const versions = async () =>
    new Set((await Promise.all(machines.map((each) => on.sql(each, versionsSql)))).flat());
  await on.until("the last release on all", async () => (await versions()).size === 1);
  test.same([...(await versions())], [`${earlier.sqlVersion} ${earlier.sqlVersion}`], "control");

  // Only the nodes of home have gateways.
  const payers = machines
    .slice(0, perShard)
    .map((machine) => new Payer(urlOf(machine), 10 * machine, urlOf(machine, 1)));
  test.teardown(() => Promise.all(payers.map((each) => each.stop())));
  const goOn = async (): Promise<void> => {
    const before = payers.map(({ ids }) => ids.length);
    await on.until("transfers", () =>
      payers.every(({ ids, errors }, at) => errors.length > 0 || ids.length > (before[at] ?? 0) + 10),
    );
  };
  await goOn();
  test.has(await quorate("node", "install-over", earlier.root), { code: 0 });
  on.release = undefined;

  const sinceMs = performance.now();
  let hasPaused = false;
  const heard = (line: string): void => {
    console.log(`# ${Math.round(performance.now() - sinceMs)} ms: ${line}`);
    if (!hasPaused && line.includes("the gateways hold")) {
      hasPaused = true;
      console.log(
        `# the longest transfers before the pause: ${payers.map(({ longestMs }) => Math.round(longestMs))} ms`,
      );
      for (const payer of payers) {
        payer.longestMs = 0;
      }
    }
  };
  for (const killAt of kills) {
    const wanted = killAt === undefined ? [0, null] : [null, "SIGKILL"];
    if (!test.same(await runCommand(on.file(1), killAt, heard), wanted, killAt ?? "the command ends")) {
      return;
    }
  }
  await goOn();
  heard("the clients continue");
  const upgrades = async (): Promise<string[]> =>
    JSON.parse(await on.done(1, "job list --json")).jobs.flatMap(({ command, state }: JobStatus) =>
      command.includes("cluster upgrade") ? [state] : [],
    );
  await on.until("the end of the job", async () => !(await upgrades()).includes("running"));
  test.same(await upgrades(), ["done"], "one job has done it all");
  test.same([...(await versions())], [`${sqlVersion} ${sqlVersion}`], "all nodes have this release");
  await goOn();
  await Promise.all(payers.map((each) => each.stop()));
  console.log(
    `# the longest transfers from the pause on: ${payers.map(({ longestMs }) => Math.round(longestMs))} ms`,
  );

  test.same(
    payers.flatMap(({ errors }) => errors),
    [],
    "no client gets an error, or loses its connection",
  );
  const acknowledged = payers.flatMap(({ ids }) => ids).sort();
  test.same(
    (await valuesAt(urlOf(1), "select id from transfers")).sort(),
    acknowledged,
    "each transfer is there once",
  );
  test.same(await valuesAt(urlOf(1), "select sum(credit)::int from accounts"), [0], "and whole");
  test.same(await valuesAt(urlOf(1), storedSql), stored);
  test.same(await valuesAt(urlOf(1), "select max(tx) < txid_current() from transfers"), [true]);
  await test.rejects(
    valuesAt(urlOf(1), "insert into accounts (id, mail) values (101, 'mail1'), (102, 'mail2')"),
    { code: "23505" },
  );
  for (const shard of ["main", "s2"]) {
    const status = JSON.parse(await on.done(1, `status --shard ${shard} --json`));
    const wanted = { sidecar: runningRelease, ...(shard === "main" && { gateway: runningRelease }) };
    test.has(Object.values(status.versions), Array(perShard).fill(wanted), shard);
  }
}

t.setTimeout(0); // each wait has a limit of its own
t.test(
  `shards of release ${lastRelease.version}`,
  { skip: (await whyNoRelease(lastRelease)) ?? false },
  upgradeShards,
);
