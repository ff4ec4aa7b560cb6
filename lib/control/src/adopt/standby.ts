/** A physical standby of the primary that is being adopted. It leaves nothing there, because its slots are temporary. */
import { statSync } from "node:fs";
import path from "node:path";
import { type Limits, limitNames } from "@quorate/backup/control-file.ts";
import { lsnOf } from "@quorate/backup/wal-archive.ts";
import { codeOf, formatBytes, messageOf, readLog, sleep, withinRoom } from "@quorate/common";
import { cliErrors } from "../error-codes.ts";
import { say, warn } from "../report.ts";
import { postgresPrograms } from "../upgrades/installation.ts";
import { replaceConfiguration } from "./conversion.ts";
import { type Login, type Primary, positionOf } from "./primary.ts";
import {
  longWorkMs,
  makePostgresDirectory,
  nowAndThen,
  PrivateServer,
  runProgram,
  writeForPostgres,
} from "./private-server.ts";
import type { State, Workspace } from "./workspace.ts";

/** How PostgreSQL says that a standby can never follow its primary again. */
const hopeless =
  /has already been removed|forked off current|is not in this server's history|is ahead of the WAL flush/;
/** For a standby that has no connection to the primary. */
const unconnectedMs = 60_000;
/** A copy may show no progress for this long, during the primary's checkpoint and while it is synced to disk. */
const silentCopyMs = 3_600_000;
/** A standby counts as caught up when it replays what the primary has within this time. */
const closeMs = 1_000;
const maxRounds = 10;
/** Each checkpoint makes the primary write whole pages into its WAL again. */
const maxCheckpoints = 2;

class CopyLost extends Error {}

/** A copy brings its own WAL. So the slot moves on meanwhile, or a long copy could fill the primary's disk. */
const advanceSql = `select pg_replication_slot_advance(slot_name, redo_lsn)
  from pg_replication_slots, pg_control_checkpoint() where slot_name = $1 and restart_lsn < redo_lsn`;
const advanceMs = 30_000;

const replaySql = "select pg_last_wal_replay_lsn()::text as lsn, pg_is_wal_replay_paused() as paused";

export class Standby {
  readonly server: PrivateServer;
  readonly #workspace: Workspace;
  readonly #state: State;
  readonly #primary: Primary;

  private constructor(workspace: Workspace, state: State, primary: Primary, binDir: string) {
    const [{ source }] = state.logins as [Login];
    this.server = new PrivateServer({ binDir, data: workspace.copy, run: workspace.run }, source.user);
    this.#workspace = workspace;
    this.#state = state;
    this.#primary = primary;
  }

  /** Copies the primary unless a usable copy is there, and returns when that has caught up. `bytes` is its size. */
  static async follow(workspace: Workspace, state: State, primary: Primary, bytes = 0): Promise<Standby> {
    const standby = new Standby(workspace, state, primary, await postgresPrograms(primary.major));
    if (workspace.hasCopy) {
      await standby.#checkOrigin();
    }
    await workspace.save({ ...state, stoppedFor: undefined });
    await makePostgresDirectory(workspace.run);
    // It keeps the WAL from the end of the copy until the standby has a slot of its own.
    const slot = state.name;
    await primary.sql.query("select pg_create_physical_replication_slot($1, true, true)", [slot]);
    const follows = workspace.hasCopy && (await standby.#resume());
    if (!follows) {
      await standby.#copy(bytes);
      await standby.#stream();
    }
    await primary.sql.query("select pg_drop_replication_slot($1)", [slot]);
    return standby;
  }

  async #checkOrigin(): Promise<void> {
    const { field } = await this.server.control();
    if (field("Database system identifier") !== (await positionOf(this.#primary)).system) {
      throw cliErrors.error(
        "directory_in_use",
        `${this.#workspace.copy} is a copy of another server than ${this.#primary.address}. Correct the URL, or remove that copy as docs/adopt.md says`,
      );
    }
  }

  async #resume(): Promise<boolean> {
    try {
      await this.#stream();
      return true;
    } catch (error) {
      if (!(error instanceof CopyLost)) {
        throw error;
      }
      warn(`The earlier copy can't follow any more, so it is made again: ${error.message}`);
      return false;
    }
  }

  async #copy(bytes: number): Promise<void> {
    const [workspace, { address, sql }] = [this.#workspace, this.#primary];
    await workspace.discardCopy();
    await makePostgresDirectory(workspace.copy);
    await workspace.makeTablespaces();
    const tablespaces = await sql.query<{ oid: number; place: string }>(
      "select oid, place from pg_tablespace, pg_tablespace_location(oid) place where place like '/%'",
    );
    const { logins } = this.#state;
    const conninfo = await workspace.conninfoWithoutPassword(logins);
    const escaped = (place: string): string => place.replaceAll("=", "\\=");
    const args = [
      ...[`--pgdata=${workspace.copy}`, `--dbname=${conninfo}`, "--wal-method=stream", "--checkpoint=fast"],
      ...["--progress", "--no-password", "--no-manifest", "--sync-method=syncfs"],
      ...tablespaces.map(
        ({ oid, place }) =>
          `--tablespace-mapping=${escaped(place)}=${escaped(path.join(workspace.tablespaces, `pg_${oid}`))}`,
      ),
    ];
    say(`copying ${address}`);
    const tell = nowAndThen();
    let advancedMs = Number.NEGATIVE_INFINITY;
    const onOutput = (chunk: string): void => {
      if (performance.now() - advancedMs > advanceMs) {
        advancedMs = performance.now();
        // If the session has broken, its next query says so.
        sql.query(advanceSql, [this.#state.name]).catch(() => undefined);
      }
      const [, done, total] = [...chunk.matchAll(/\b(\d+)\/(\d+) kB/g)].at(-1) ?? [];
      if (done !== undefined) {
        tell(`copied ${formatBytes(1024 * Number(done))} of ${formatBytes(1024 * Number(total))}`);
      }
    };
    try {
      await withinRoom({ what: "the copy", directory: workspace.dir, bytes }, undefined, (signal) =>
        runProgram(this.server.place.binDir, "pg_basebackup", args, {
          env: { PGPASSWORD: logins[0]?.secret.password || undefined },
          idleTimeoutMs: silentCopyMs,
          maxOutputBytes: 16_384,
          signal,
          onOutput,
        }),
      );
    } catch (error) {
      await workspace.discardCopy();
      const said = messageOf(error)
        .match(/^(pg_basebackup: |WARNING: ).*/gm)
        ?.join("\n");
      throw codeOf(error) === "no_room"
        ? error
        : cliErrors.error(
            "adoption_failed",
            `the copy of ${address} has failed:\n${said ?? messageOf(error)}`,
          );
    }
    await replaceConfiguration(workspace.copy);
    await writeForPostgres(path.join(workspace.copy, "standby.signal"), "");
  }

  async #stream(): Promise<void> {
    const conninfo = await this.#workspace.keepLogins(this.#state.logins);
    const limits = await this.#primary.sql.row<Limits>(
      `select ${limitNames.map((name) => `current_setting('${name}')::int as ${name}`).join(", ")}`,
    );
    const settings = {
      primary_conninfo: `${conninfo} application_name=${this.#state.name}`,
      wal_receiver_create_temp_slot: "on",
      // The copies of logical slots need this (slots.ts).
      hot_standby_feedback: "on",
      wal_retrieve_retry_interval: "1s",
      // The other machines stop following a little earlier, and get the rest from this one.
      wal_keep_size: "1GB",
      "quorate.restoring_tablespaces": this.#workspace.tablespaces,
    };
    await this.server.launch(settings, limits);
    await this.catchUp();
    // Those of an earlier attempt to take over would keep WAL, and their originals may be gone.
    await this.server.sql.query(
      "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_type = 'logical'",
    );
  }

  /** Returns when little is left to replay. */
  async catchUp(): Promise<void> {
    for (let round = 0; round < maxRounds; round++) {
      const startedMs = performance.now();
      await this.replay((await positionOf(this.#primary)).lsn);
      if (performance.now() - startedMs < closeMs) {
        return;
      }
    }
  }

  /**
   * Makes a checkpoint on the primary and then here, so that little is left to write at a stop. The next start replays
   * all WAL since that checkpoint began, so a slow one is followed by another, which finds less to write.
   */
  async checkpoint(): Promise<void> {
    for (let round = 0; round < maxCheckpoints; round++) {
      const startedMs = performance.now();
      await this.#primary.sql.query("checkpoint", [], longWorkMs);
      await this.replay((await positionOf(this.#primary)).lsn);
      await this.server.sql.query("checkpoint", [], longWorkMs);
      if (performance.now() - startedMs < closeMs) {
        return;
      }
    }
  }

  async #isConnected(): Promise<boolean> {
    const found = await this.#primary.sql.list(
      "select 1 from pg_stat_replication where application_name = $1 and state in ('catchup', 'streaming')",
      [this.#state.name],
    );
    return found.length > 0;
  }

  /**
   * Returns when the standby has replayed this position of the primary. It must also stream from that very server,
   * because after a failover the same position may belong to another history.
   */
  async replay(lsn: string, timeoutMs = Number.POSITIVE_INFINITY): Promise<void> {
    const { server } = this;
    const [startedMs, tell] = [performance.now(), nowAndThen()];
    let last = { lsn: "", atMs: startedMs };
    let offset = statSync(server.logFile).size;
    for (;;) {
      const now = await server.ask<{ lsn: string; paused: boolean }>(replaySql);
      const isConnected = await this.#isConnected();
      const missing = now && Number(lsnOf(lsn) - lsnOf(now.lsn));
      if (missing !== undefined && missing <= 0 && isConnected) {
        return;
      }
      const log = await readLog(server.logFile, offset);
      offset = log.offset;
      const verdict = log.lines.find((line) => hopeless.test(line));
      if (verdict !== undefined) {
        throw new CopyLost(verdict.replace(/^.*(ERROR|FATAL|LOG): +/, ""));
      }
      const nowMs = performance.now();
      last = now === undefined || now.lsn === last.lsn ? last : { lsn: now.lsn, atMs: nowMs };
      const patienceMs = now === undefined || isConnected ? longWorkMs : unconnectedMs;
      if (now?.paused === true || nowMs - last.atMs > patienceMs || nowMs - startedMs > timeoutMs) {
        throw server.failure(`the standby doesn't catch up with ${this.#primary.address}`);
      }
      tell(
        missing === undefined
          ? "the standby replays the WAL from the time of the copy"
          : `the standby has ${formatBytes(Math.max(missing, 0))} of WAL left to replay`,
      );
      await sleep(Math.min(500, 10 + (nowMs - startedMs) / 20));
    }
  }

  [Symbol.dispose](): void {
    this.server.sql.end();
  }
}
