/** The data directory of a stopped server becomes the first node's. It is renamed, so its size doesn't matter. */
import {
  constants,
  existsSync,
  lstatSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  realpathSync,
  statSync,
} from "node:fs";
import { rename, rm } from "node:fs/promises";
import path from "node:path";
import { livePid, makePostgresTempDirectory, messageOf, postgresUser, syncDirectory } from "@quorate/common";
import { whyNotOpenedAt } from "@quorate/common/postgres/newer-minor.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { quoteConfigValue } from "@quorate/wire/quote.ts";
import { cliErrors } from "../error-codes.ts";
import { betweenSteps } from "../interrupt.ts";
import { say } from "../report.ts";
import { postgresPrograms } from "../upgrades/installation.ts";
import { settingsInArguments } from "./carried-settings.ts";
import { check } from "./check.ts";
import { addOwnObjects, configFiles, finishFirst } from "./conversion.ts";
import { type Facts, readFacts } from "./facts.ts";
import { useNewerMinor } from "./findings.ts";
import { blocked, checkMajor } from "./primary.ts";
import { PrivateServer, privateMark, runProgram, stopServer, writeForPostgres } from "./private-server.ts";
import { bytesOf } from "./sql.ts";
import type { State, Workspace } from "./workspace.ts";

export type CheckedDirectory = NonNullable<State["directory"]>;

/** The old server's archive or standbys may still need its WAL. */
const keepsWal = { wal_keep_size: "1TB" };

const superuserSql = `select encode(${bytesOf("rolname")}, 'hex') as name from pg_authid where rolsuper and rolcanlogin order by oid limit 1`;

/** It must still lead there when `data` has been renamed, and pgBackRest must accept it. */
function checkLink(data: string, link: string): void {
  const target = readlinkSync(link);
  if (!path.isAbsolute(target)) {
    throw blocked(
      `${link} is a relative link, which would break the move or the backups: make it absolute, or remove it`,
    );
  }
  if (!existsSync(link)) {
    throw blocked(`${link} leads to ${target}, which doesn't exist, so backups would fail: remove the link`);
  }
  if ([target, realpathSync(link)].some((each) => `${each}/`.startsWith(`${data}/`))) {
    throw blocked(
      `${link} leads to ${target}, which would move with the data directory. Move that elsewhere and correct the link, or start the server and give its URL`,
    );
  }
}

/** Refuses links and files that would break the move or the backups. `data` is a real path. */
export function checkEntries(data: string, directory = data): void {
  const { uid, gid } = postgresUser() ?? { uid: process.getuid?.(), gid: process.getgid?.() };
  for (const name of readdirSync(directory)) {
    const file = path.join(directory, name);
    const entry = lstatSync(file);
    if (entry.isSymbolicLink()) {
      // The conversion replaces the configuration.
      if (directory !== data || !configFiles.includes(name)) {
        checkLink(data, file);
      }
      continue;
    }
    const rights = entry.mode >> (entry.uid === uid ? 6 : entry.gid === gid ? 3 : 0);
    const needed = entry.isDirectory() ? constants.R_OK | constants.X_OK : constants.R_OK;
    if ((rights & needed) !== needed) {
      throw blocked(
        `${file} can't be read by the node's user (id ${uid}), so backups would fail: remove it, or change its owner or mode`,
      );
    }
    if (entry.isDirectory()) {
      checkEntries(data, file);
    }
  }
}

/** Returns its major version. */
async function checkFiles(data: string, nodeDir: string): Promise<number> {
  const has = (name: string): boolean => existsSync(path.join(data, name));
  const major = Number(readFileSync(path.join(data, "PG_VERSION"), "utf8"));
  checkMajor(major, data);
  const pidFile = path.join(data, "postmaster.pid");
  if (livePid(pidFile, privateMark) !== undefined) {
    await stopServer(data, "SIGINT"); // An interrupted check has left it.
  }
  if (livePid(pidFile) !== undefined) {
    throw blocked(`PostgreSQL still runs on ${data}. Stop it, or give its URL instead of the directory`);
  }
  if (has("postmaster.pid")) {
    throw blocked(
      `${pidFile} exists, so PostgreSQL has crashed, or runs in a container or on another machine. If you are sure that it doesn't run, remove that file. The adoption then recovers the data`,
    );
  }
  const sign = ["standby.signal", "recovery.signal", "backup_label"].find(has);
  if (sign !== undefined) {
    throw blocked(
      `${data} has ${sign}, so it is a standby or a backup, and may lack commits. Adopt the primary, or first promote this server and stop it`,
    );
  }
  const uid = postgresUser()?.uid ?? process.getuid?.();
  if (statSync(data).uid !== uid) {
    throw blocked(`${data} must belong to the user who will run the node (id ${uid}): use "chown -R"`);
  }
  checkEntries(data);
  let target = nodeDir;
  while (!existsSync(target)) {
    target = path.dirname(target);
  }
  const devices = [data, path.dirname(data), target].map((each) => statSync(each).dev);
  if (new Set(devices).size > 1 || `${realpathSync(target)}/`.startsWith(`${data}/`)) {
    throw blocked(
      `${data} can't be renamed to a place in ${nodeDir}, because it is a mount point, contains that directory, or is on another file system. Choose another --dir, or start the server and give its URL`,
    );
  }
  return major;
}

/** The server runs with empty files of its own. It reads the old ones only for its views, and never loads them. */
async function readWithFiles(server: PrivateServer, given: Readonly<Record<string, string>>): Promise<Facts> {
  const { data } = server.place;
  const found = (what: string, ...files: (string | undefined)[]): string => {
    const file = files.find((each) => each !== undefined && path.isAbsolute(each) && existsSync(each));
    if (file === undefined) {
      throw blocked(
        `the server's ${what} can't be found: copy it into ${data}, with the files that it includes`,
      );
    }
    return file;
  };
  const config = found("postgresql.conf", given["config_file"], path.join(data, "postgresql.conf"));
  await server.sql.query("select 1");
  await writeForPostgres(server.configFile, `include ${quoteConfigValue(config)}\n`);
  const named = await server.sql.list(
    "select setting from pg_file_settings where name = 'hba_file' order by seqno desc",
  );
  const beside = [path.dirname(config), data].map((each) => path.join(each, "pg_hba.conf"));
  const hba = found("pg_hba.conf", given["hba_file"], named[0], ...beside);
  await writeForPostgres(server.hbaFile, `include "${hba.replaceAll('"', '""')}"\n`);
  return readFacts(server.sql, given);
}

async function readStopped(data: string, binDir: string): Promise<{ facts: Facts; superuser: string }> {
  const run = await makePostgresTempDirectory("quorate-check-");
  const place = { binDir, data, run };
  // It says where the configuration is, and our own start overwrites it.
  const optionsFile = path.join(data, "postmaster.opts");
  const last = existsSync(optionsFile) ? readFileSync(optionsFile, "utf8") : "";
  const options = last.includes(privateMark) ? "" : last;
  try {
    const printed = await new PrivateServer(place, "").single(superuserSql, keepsWal);
    const superuser = Buffer.from(/name = "(\w+)"/.exec(printed)?.[1] ?? "", "hex").toString();
    if (superuser === "") {
      throw blocked(`${data} has no superuser that can log in: give one LOGIN in single-user mode`);
    }
    const server = new PrivateServer(place, superuser);
    await server
      .start(keepsWal)
      .finally(() =>
        options === "" ? rm(optionsFile, { force: true }) : writeForPostgres(optionsFile, options),
      );
    using _session = server.sql;
    return { facts: await readWithFiles(server, settingsInArguments(options)), superuser };
  } finally {
    if (livePid(path.join(data, "postmaster.pid"), privateMark) !== undefined) {
      await stopServer(data, "SIGINT");
    }
    await rm(run, { recursive: true, force: true });
  }
}

async function checkMinor(data: string, binDir: string): Promise<void> {
  const harm = await whyNotOpenedAt(data, await runProgram(binDir, "postgres", ["--version"]));
  if (harm !== undefined) {
    throw blocked(`${data} can't be adopted: ${harm}. ${useNewerMinor}`);
  }
}

/** It starts and stops a server there, so it recovers a crashed directory. Otherwise it changes no data. */
export async function checkDirectory(
  given: string,
  nodeDir: string,
  acceptsLoss: boolean,
): Promise<CheckedDirectory> {
  if (!["PG_VERSION", "global/pg_control"].every((name) => existsSync(path.join(given, name)))) {
    throw blocked(
      `--adopt needs a URL like postgresql://user@host, or a data directory that this user can read`,
    );
  }
  const data = realpathSync(given);
  const binDir = await postgresPrograms(await checkFiles(data, path.resolve(nodeDir)));
  await checkMinor(data, binDir);
  const { facts, superuser } = await readStopped(data, binDir);
  await checkMinor(data, binDir); // After a crash, only the WAL may have had the newer minor's changes.
  const plan = await check(facts, { where: data, isRunning: false, acceptsLoss, more: [] });
  return { from: data, superuser, plan };
}

/** Returns the highest timeline. Once the directory has gone from its place, the old service can't start any more. */
export async function takeDirectory(
  workspace: Workspace,
  state: State,
  directory: CheckedDirectory,
  config: SidecarConfig,
): Promise<number> {
  const { from, superuser } = directory;
  if (!existsSync(workspace.moved)) {
    await workspace.save({ ...state, directory });
    await rename(from, workspace.moved).catch((error: unknown) =>
      Promise.reject(blocked(`can't move ${from}: ${messageOf(error)}. Start the server, and give its URL`)),
    );
    // From now on, a server that somebody has started since the check would show here.
    if (existsSync(path.join(workspace.moved, "postmaster.pid"))) {
      await rename(workspace.moved, from);
      throw blocked(`somebody has started PostgreSQL on ${from} meanwhile. Stop it, and disable its service`);
    }
    await syncDirectory(path.dirname(from));
    await syncDirectory(path.dirname(workspace.moved));
    say(`moved ${from} into ${workspace.dir}. If this command is interrupted, run it again`);
  }
  betweenSteps();
  const server = new PrivateServer(
    { binDir: config.postgres.binDir, data: workspace.moved, run: workspace.run },
    superuser,
  );
  try {
    await server.start(keepsWal);
    await addOwnObjects(server.sql, config);
  } catch (error) {
    throw cliErrors.error(
      "adoption_failed",
      `the data can't be converted: ${messageOf(error)}. It is now in ${workspace.moved}. Run the command again, or move that directory back to ${from} and start the old server. It may have got the cluster's roles, and lost its physical replication slots`,
    );
  } finally {
    await server.stop();
  }
  const timeline = await finishFirst(server, config);
  await workspace.install(workspace.moved);
  return timeline;
}
