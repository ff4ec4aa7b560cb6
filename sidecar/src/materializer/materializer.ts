/**
 * Runs the materializer on the leader, while the cluster has unfinished workflows. Decision 0013 explains why it is a
 * process of its own. All its state is in the database, so the next leader's materializer continues where this one
 * stops.
 */

import path from "node:path";
import { fileURLToPath } from "node:url";
import { type ChildExit, ChildRunner, diskRoom, type Logger, run } from "@quorate/common";
import { type LocalServer, localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { Ticker } from "@quorate/common/ticker.ts";
import { restoredTable } from "@quorate/config/cluster-record.ts";
import {
  type ImportReport,
  type ImportSpec,
  importNeedsSchema,
  importReportSchema,
} from "@quorate/config/import-spec.ts";
import { ShardList, sidecarAddress } from "@quorate/config/shard-list.ts";
import { loadSidecarConfig } from "@quorate/config/sidecar-config.ts";
import { isTooNewSql } from "@quorate/config/sql-versions.ts";
import { type NodeStatus, useClientAccess } from "@quorate/proto";
import { manageOften } from "@quorate/proto/kept-clients.ts";
import type { Description } from "@quorate/proto/management.ts";
import {
  crashPrefix,
  type DiskAnswer,
  type DiskQuestion,
  type ExitNotice,
  type NodeDisk,
  type SlotAnswer,
  type SlotQuestion,
  unfinishedWorkflowsSql,
} from "@quorate/proto/tables/workflow-records.ts";
import { checkOtherNodes } from "../checks/provisions.ts";
import type { Part } from "../part.ts";

type MaterializerOptions = {
  /** This is the path of sidecar.json. */
  readonly file: string;
  readonly postgres: LocalServer;
  readonly status: () => NodeStatus;
  /** The addresses of the other sidecars of this cluster. */
  readonly peers: () => readonly string[];
  /** Gets the lines of its log; without it they go to our standard output. */
  readonly wrote: ((line: string) => void) | undefined;
  readonly logger: Logger;
};

const main = fileURLToPath(import.meta.resolve("@quorate/materializer/main.ts"));
/** Polling at this interval finds a workflow that was started in SQL. The command line notifies the sidecar at once. */
const pollMs = 15_000;
/** The first poll waits this long, because a new leader has more urgent work. */
const settleMs = 300;
const healthyAfterMs = 5_000;
const askTimeoutMs = 2_000;
/** A restored shard runs no workflows, because it still has those of the original. */
const mayRunSql = `select from pg_extension where extname = 'quorate_workflows' and to_regclass('${restoredTable}') is null
  and not ${isTooNewSql}`;

export class Materializer implements Part {
  readonly #options: MaterializerOptions;
  /**
   * Identifies the term that this node leads, and the run of its Postgres. It is undefined while the node doesn't
   * lead.
   */
  #leadership: string | undefined;
  readonly #child: ChildRunner;
  /** Is set from a start of the process until its end has been dealt with. `reason` is what it has said of a crash. */
  #run: { readonly leadership: string | undefined; reason?: string } | undefined;
  /** It doesn't wait for a query, so that one which hangs in an old term holds up no later term. */
  readonly #ticker = new Ticker(pollMs, () => void this.#poll());
  #listing: Promise<Record<string, unknown>[]> | undefined;
  #ended = false;

  constructor(options: MaterializerOptions) {
    this.#options = options;
    // The process ends when its channel does, so it also ends if the sidecar is killed.
    this.#child = new ChildRunner(
      {
        name: "the materializer",
        args: [main, "--config", path.resolve(options.file)],
        ...(options.wrote && { wrote: options.wrote }),
        heard: (message) => void this.#answer(message as SlotQuestion | DiskQuestion | ExitNotice),
      },
      { log: options.logger, isOnDemand: true, healthyAfterMs, ended: (exit) => void this.#onExit(exit) },
    );
  }

  noticed(): void {
    const { state, postgres, term, pid } = this.#options.status();
    const leadership =
      state === "leader" && postgres === "running" && !this.#ended ? `${term} ${pid}` : undefined;
    if (leadership !== this.#leadership) {
      this.#leadership = leadership;
      this.#child.kill();
      this.lookIn(settleMs);
    }
  }

  keepsAwake(): string | undefined {
    return this.isRunning ? "a workflow runs" : undefined;
  }

  get isRunning(): boolean {
    return this.#run !== undefined;
  }

  /**
   * Lists the unfinished workflows, or none if Postgres doesn't answer. A materialised table follows its source for
   * ever, so it is listed only while it can't.
   */
  async underWay(): Promise<NonNullable<Description["workflows"]>> {
    if (!this.isRunning) {
      return [];
    }
    this.#listing ??= localQuery(
      this.#options.postgres,
      `${unfinishedWorkflowsSql("name, state, problem")}
         and (kind <> 'materialize' or state <> 'following' or problem is not null) order by started_at`,
      { applicationName: "quorate sidecar", options: `${ownSession} -c quorate.control=on` },
    )
      .catch(() => [])
      .finally(() => {
        this.#listing = undefined;
      });
    return (await this.#listing).map(({ name, state, problem }) => ({
      name: String(name),
      state: String(state),
      hasProblem: problem !== null,
    }));
  }

  end(): void {
    this.#ended = true;
    this.noticed();
  }

  /** The check runs in a process of its own, so that the sidecar never talks to a foreign server. */
  async checkImport(wish: ImportSpec, signal: AbortSignal): Promise<ImportReport> {
    const args = [main, "--config", this.#options.file, "--check-import"];
    const { stdout } = await run(process.execPath, args, { input: JSON.stringify(wish), signal });
    const answer = importReportSchema.extend({ needs: importNeedsSchema.optional() });
    const { source, findings, needs } = answer.parse(JSON.parse(stdout));
    // Before an upgrade the old cluster checks itself, and its nodes say nothing about the new one.
    const isAsked = needs !== undefined && wish.upgradeOf === undefined;
    const ofOthers = isAsked ? await checkOtherNodes(needs, this.#options.peers()) : [];
    return { source, findings: [...findings, ...ofOthers].sort((a, b) => a.level.localeCompare(b.level)) };
  }

  lookIn(afterMs: number): void {
    if (this.#leadership === undefined) {
      void this.#ticker.stop();
    } else {
      this.#ticker.runIn(afterMs);
    }
  }

  async #poll(): Promise<void> {
    const leadership = this.#leadership;
    if (this.#run !== undefined) {
      return;
    }
    const ask = (sql: string) =>
      localQuery(this.#options.postgres, sql, {
        applicationName: "quorate sidecar",
        options: ownSession,
      }).catch(() => []);
    const isNeeded = (await ask(mayRunSql)).length > 0 && (await ask(unfinishedWorkflowsSql("1"))).length > 0;
    if (isNeeded && leadership === this.#leadership && this.#run === undefined) {
      this.#run = { leadership };
      this.#child.start();
    }
  }

  /** Returns the sidecars of another shard, or undefined if the cluster is this node's own. */
  #sidecarsOf(cluster: string): string[] | undefined {
    const config = loadSidecarConfig(this.#options.file);
    const shard = new ShardList(this.#options.file, config).others().find(({ name }) => name === cluster);
    const ofShard = shard?.sidecars.map(sidecarAddress);
    if (ofShard !== undefined) {
      useClientAccess({ ...config, cluster }, ofShard);
    }
    return ofShard;
  }

  /**
   * Tells whether a node lacks the slot. A node that doesn't answer is ignored, because it can't be the next leader.
   */
  async #isLacking({ cluster, slot, sidecars }: SlotQuestion): Promise<boolean> {
    const ask = (address: string) =>
      manageOften(address, "lacksSlot", { name: slot }, askTimeoutMs).catch(() => false);
    if (sidecars !== undefined && cluster !== "") {
      useClientAccess({ ...loadSidecarConfig(this.#options.file), cluster }, sidecars);
    }
    const addresses = sidecars ?? this.#sidecarsOf(cluster) ?? this.#options.peers();
    return (await Promise.all(addresses.map(ask))).includes(true);
  }

  async #disksOf(cluster: string): Promise<NodeDisk[]> {
    const ask = (address: string): Promise<NodeDisk[]> =>
      manageOften(address, "describe", {}, askTimeoutMs).then(
        ({ node, disk }) => (disk === undefined ? [] : [{ node, ...disk }]),
        () => [],
      );
    const ofShard = this.#sidecarsOf(cluster);
    const own = async (): Promise<NodeDisk> => ({
      node: this.#options.status().node,
      ...(await diskRoom(loadSidecarConfig(this.#options.file).dir)),
      minFreeBytes: this.#options.status().disk?.minFreeBytes,
    });
    const others = (await Promise.all((ofShard ?? this.#options.peers()).map(ask))).flat();
    return ofShard === undefined ? [await own(), ...others] : others;
  }

  /**
   * Records a crash as the problem of the workflows, because the process can't do that itself. The next process
   * clears the problem when a workflow has caught up.
   */
  async #showCrash(reason: string): Promise<void> {
    const { postgres, status, logger } = this.#options;
    const problem = `${crashPrefix} on ${status().node} at ${new Date().toISOString()}, and is started again: ${reason}`;
    await localQuery(
      postgres,
      `update quorate.workflow_records set problem = $1 where id in (${unfinishedWorkflowsSql("id")})`,
      {
        values: [problem],
        statementTimeoutMs: askTimeoutMs,
        applicationName: "quorate sidecar",
        options: ownSession,
      },
    ).catch((error: unknown) =>
      logger.warn({ err: error, problem }, "the workflows can't be told of a crash"),
    );
  }

  async #answer(question: SlotQuestion | DiskQuestion | ExitNotice): Promise<void> {
    const run = this.#run;
    if (run === undefined) {
      return;
    }
    if ("endsFor" in question) {
      run.reason = question.endsFor;
      return;
    }
    const { id } = question;
    const answer: DiskAnswer | SlotAnswer =
      "disksOf" in question
        ? { id, disks: await this.#disksOf(question.disksOf).catch(() => []) }
        : { id, isLacking: await this.#isLacking(question).catch(() => false) };
    // The next process numbers its questions anew, and would take a late answer for its own.
    if (run === this.#run) {
      this.#child.say(answer);
    }
  }

  async #onExit({ how, code, signal, pauseMs }: ChildExit): Promise<void> {
    if (code !== 0 && this.#run?.leadership === this.#leadership) {
      await this.#showCrash(
        this.#run?.reason ?? (signal === null ? how : `${how}, perhaps for lack of memory`),
      );
    }
    this.#run = undefined;
    this.lookIn(pauseMs);
  }
}
