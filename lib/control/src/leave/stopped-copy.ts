/** Converts a stopped copy of a node: a private stock server replays its WAL, and cleans its catalogs. */
import { once } from "node:events";
import { closeSync, existsSync, openSync, readFileSync } from "node:fs";
import { rm, writeFile } from "node:fs/promises";
import path from "node:path";
import { modestMemory, reasonIn } from "@quorate/backup/archive-replay.ts";
import { replaceEndOfAutoConf, restoreHeading } from "@quorate/backup/auto-conf.ts";
import { limitsIn } from "@quorate/backup/control-file.ts";
import { replayEnvironment } from "@quorate/backup/plain-archive.ts";
import { lsnOf, lsnText } from "@quorate/backup/wal-archive.ts";
import {
  makePostgresTempDirectory,
  poll,
  socketDirectorySetting,
  spawnAsPostgres,
  splitHostPort,
} from "@quorate/common";
import type { LocalServer } from "@quorate/common/postgres/local-sql.ts";
import { type PeerAddress, peerAddresses } from "@quorate/config/cohort-addresses.ts";
import { readRulesetText } from "@quorate/config/node-formats.ts";
import pg from "pg";
import { accepts } from "../deployment/observe.ts";
import { say } from "../report.ts";
import { askStock, checkCatalogs, cleanCatalogs, recordedState, removeUnusedPasswords } from "./catalogs.ts";
import { refused, type StockDirectory } from "./stock-directory.ts";
import { otherLibraries, withSettings } from "./stock-settings.ts";

/** It lets stock PostgreSQL replay the WAL of releases up to 0.3 (extension/stock/). */
const oldWalModule = "quorate_old_wal";
/** In the copy, from when its replay has got far enough until the conversion ends. */
export const replayedFile = "quorate.replayed";
const port = 5432;
const reportEveryMs = 10_000;
/** A replay takes as long as it advances. One record may copy a whole database. */
const stallTimeoutMs = 6 * 3_600_000;

export const cohortIn = (data: string): PeerAddress[] => peerAddresses(readRulesetText(data));

/** A node that doesn't answer may still run elsewhere, so this only catches the mistake that can be seen from here. */
export async function checkNoneRuns(cohort: readonly PeerAddress[], advice: string): Promise<void> {
  const answers = await Promise.all(
    cohort.map(async ({ id, grpc }) => {
      const { host, port } = splitHostPort(grpc);
      return (await accepts(host, port)) ? [`${id} (${grpc})`] : [];
    }),
  );
  if (answers.flat().length > 0) {
    throw refused(
      `the cluster still runs on ${answers.flat().join(", ")}, so there would be two writable copies. ${advice}`,
    );
  }
}

async function privateSettings(
  stock: StockDirectory,
  scratch: string,
): Promise<Record<string, string | number>> {
  const modules = await stock
    .run("pg_config", ["--pkglibdir"])
    .catch(() => path.join(stock.program(".."), "lib"));
  const forOldWal = [path.join(modules, `${oldWalModule}.so`)].filter(existsSync);
  return {
    ...modestMemory,
    ...limitsIn(await stock.run("pg_controldata", ["-D", stock.data])),
    data_directory: stock.data,
    hba_file: path.join(scratch, "pg_hba.conf"),
    external_pid_file: "",
    listen_addresses: "",
    port,
    unix_socket_directories: socketDirectorySetting(scratch),
    ssl: "off",
    archive_mode: "off",
    primary_conninfo: "",
    sync_replication_slots: "off",
    synchronous_standby_names: "",
    hot_standby: "off",
    fsync: "on",
    recovery_min_apply_delay: 0,
    recovery_target_action: "promote",
    recovery_end_command: "",
    archive_cleanup_command: "",
    // Other libraries may be needed for their WAL, but no scheduled job or subscription must run yet.
    shared_preload_libraries: [...forOldWal, ...otherLibraries(stock.read("quorate.conf"))].join(),
    max_worker_processes: 0,
    max_logical_replication_workers: 0,
    logging_collector: "off",
    log_destination: "stderr",
    log_min_messages: "warning",
    lc_messages: "C",
  };
}

function whyEnded(log: string, otherwise = ""): Error {
  const advice = /resource manager with ID \d+ not registered/.test(log)
    ? `. WAL of Quorate 0.3 or earlier needs the module ${oldWalModule} in the stock installation (docs/leave.md)`
    : otherwise;
  return refused(`stock PostgreSQL has ended: ${reasonIn(log)}${advice}`);
}

/** Runs `work` when the server has left recovery, and then shuts it down. */
async function withPrivateServer(
  stock: StockDirectory,
  { recovery, advice }: Pick<Conversion, "recovery" | "advice">,
  work: (server: LocalServer) => Promise<void>,
): Promise<void> {
  const scratch = await makePostgresTempDirectory("quorate-leave-");
  const logFile = path.join(scratch, "log");
  await writeFile(path.join(scratch, "pg_hba.conf"), "local all all trust\n", { mode: 0o644 });
  const settings = Object.entries({ ...(await privateSettings(stock, scratch)), ...recovery });
  const args = ["-D", stock.data, ...settings.flatMap(([name, value]) => ["-c", `${name}=${value}`])];
  const output = openSync(logFile, "w");
  const child = spawnAsPostgres(stock.program("postgres"), args, {
    stdio: ["ignore", output, output],
    cwd: scratch,
    env: replayEnvironment(),
  });
  closeSync(output);
  const ended = once(child, "exit");
  const log = (): string => readFileSync(logFile, "utf8");
  const server = { socketDirectory: scratch, port };
  let [reportedMs, isPromoted] = [performance.now(), !stock.has("standby.signal")];
  const isOpen = async (): Promise<boolean> => {
    if ((child.exitCode ?? child.signalCode) !== null) {
      throw whyEnded(log(), advice && `. ${advice}`);
    }
    if (performance.now() - reportedMs > reportEveryMs) {
      reportedMs = performance.now();
      say(`  ${log().trimEnd().split("\n").at(-1)}`);
    }
    // A standby still replays all WAL that it can get. pg_ctl refuses until the server is in recovery.
    if (
      !isPromoted &&
      /redo starts at|redo is not required|consistent recovery state|waiting for WAL/.test(log())
    ) {
      isPromoted = await stock
        .run("pg_ctl", ["-D", stock.data, "--no-wait", "promote"])
        .then(Boolean, () => false);
    }
    return askStock(server, "select").then(Boolean, (error: unknown) =>
      error instanceof pg.DatabaseError && !error.code?.startsWith("57") ? Promise.reject(error) : false,
    );
  };
  try {
    await poll(isOpen, {
      what: "the WAL to be replayed",
      timeoutMs: stallTimeoutMs,
      progress: () => log().length,
    });
    await work(server);
    child.kill("SIGINT");
    if ((await ended)[0] !== 0) {
      throw whyEnded(log());
    }
  } finally {
    child.kill("SIGINT");
    await ended.catch(() => undefined);
    await rm(scratch, { recursive: true, force: true });
  }
}

export type Conversion = {
  /** Settings for the replay. */
  readonly recovery: Readonly<Record<string, string>>;
  /** What to do if the replay fails. */
  readonly advice?: string;
  /** The replay must get at least this far. */
  readonly endLsn?: bigint;
  /** The lines of `quorate login rules`. */
  readonly lines: readonly string[];
  readonly rules?: readonly string[] | undefined;
  /** Its configuration files are as old as the backup. */
  readonly isFromBackup?: boolean;
};

export async function convert(stock: StockDirectory, conversion: Conversion) {
  const { endLsn = 0n, lines, isFromBackup, rules } = conversion;
  say(`Stock PostgreSQL replays the WAL in ${stock.data}.`);
  await withPrivateServer(stock, conversion, async (server) => {
    const [row] = await askStock(
      server,
      "select pg_last_wal_replay_lsn()::text as lsn, pg_last_xact_replay_timestamp() as at",
    );
    if (lsnOf(String(row?.["lsn"] ?? "0/0")) < endLsn) {
      throw refused(
        `the replay has ended at ${row?.["lsn"]}, although the node's log goes on to ${lsnText(endLsn)}`,
      );
    }
    await stock.write(replayedFile, "");
    if (row?.["at"] instanceof Date) {
      say(`The last replayed commit is from ${row["at"].toISOString()}.`);
    }
    await checkCatalogs(
      server,
      "Except for missing extensions, these have to be changed in a cluster that Quorate runs.",
    );
    if (isFromBackup) {
      const { settings, nodes } = await recordedState(server);
      // Nodes may have joined since the backup.
      await checkNoneRuns(
        nodes,
        "Stop it, and restore again, because it may have made more commits (docs/leave.md)",
      );
      await stock.write("quorate.conf", withSettings(stock.read("quorate.conf"), settings));
    }
    await removeUnusedPasswords(server);
    await cleanCatalogs(server);
  });
  await replaceEndOfAutoConf(stock.data, restoreHeading, []);
  await stock.configure(lines, rules && { rules });
  await stock.removeOurFiles();
  say(`${stock.data} is a stock data directory now. Start it with:\n  ${stock.startCommand}`);
}
