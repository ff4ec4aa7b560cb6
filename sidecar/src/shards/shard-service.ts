/** What a sidecar does because its cluster is a shard. Only the leader has work. */
import { type BackupReport, reportOf, servingChoice } from "@quorate/backup/backup-report.ts";
import { nodeRepository } from "@quorate/backup/node-repositories.ts";
import { type Logger, messageOf, type PostgresOwner } from "@quorate/common";
import { Ticker } from "@quorate/common/ticker.ts";
import { repositoryChoices } from "@quorate/config/backup-config.ts";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import { pointSchema } from "@quorate/config/restore-points.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { Topology } from "@quorate/config/topology.ts";
import type { NodeStatus } from "@quorate/proto";
import {
  type ShardHandlers,
  ShardRefusal,
  type ShardReply,
  type ShardRequest,
} from "@quorate/proto/shards.ts";
import type { Registry } from "prom-client";
import { localHistory } from "../backup/archive-watch.ts";
import { leadsWithQuorum } from "../roles.ts";
import { pointIsOutdated } from "../sleep/steps.ts";
import { answerOutcome, answerSkipIds, answerTakeBlock, checkAsker } from "./answers.ts";
import { Blocks } from "./blocks.ts";
import { forgetOldDecisions, neededSinceMs } from "./old-decisions.ts";
import { OtherShards } from "./other-shards.ts";
import { type Lister, listerOfTwo, PointLister } from "./point-lister.ts";
import { missingBefore } from "./point-reach.ts";
import { Resolver } from "./resolver.ts";
import { RestorePointScheduler } from "./restore-point-scheduler.ts";
import { databasesKept, isHome, Sessions } from "./sessions.ts";
import { answerBackups, ShardLeaders } from "./shard-leaders.ts";
import { registerShardMetrics } from "./shard-metrics.ts";
import { ShardSleep } from "./shard-sleep.ts";

export type ShardServiceOptions = {
  /** This is the path of sidecar.json. `config` is what it said at the start. */
  readonly file: string;
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly owner: PostgresOwner;
  readonly status: () => NodeStatus;
  readonly backups: () => BackupReport | undefined;
  readonly topology: () => Topology | undefined;
  readonly suspension?: {
    readonly takePart: (request: ShardRequest<"sleep">) => Promise<ShardReply<"sleep">>;
    readonly wake: () => void;
  };
  readonly registry: Registry;
  readonly logger: Logger;
};

/** This state lives for as long as the node leads one term, in one run of its Postgres. */
type Leadership = {
  readonly situation: string;
  readonly identifier: string;
  readonly resolver: Resolver;
  /** The sessions are separate, so that a locked sequence delays no decision. */
  readonly sessions: { readonly decisions: Sessions; readonly blocks: Sessions };
  readonly over: AbortController;
  readonly lister: Lister | undefined;
  /** Undefined unless this is home, and makes backups. */
  readonly points: () => RestorePointScheduler | undefined;
};

/** The resolver polls at this interval, and sooner when a transaction becomes old enough to be aborted. */
const pollMs = 500;
/**
 * A leader that hands over polls this often, because running transactions may wait for prepared ones, and all new
 * ones wait for the running ones.
 */
const minPollMs = 50;
const blocksMs = 200;
const slowBlocksMs = 1_000;
const skipIdsMs = 30_000;
const forgetMs = 60_000;
/** A point closes a segment of WAL on each shard. So it follows `archive.timeoutSeconds`, within these bounds. */
const minPointMs = 5_000;
const maxPointMs = 60_000;
const pointRetryMs = 15_000;

export class ShardService {
  readonly sleep: ShardSleep;
  readonly #options: ShardServiceOptions;
  readonly #others: OtherShards;
  readonly #leaders: ShardLeaders;
  readonly #resolved: (outcome: string) => void;
  #leadership: Leadership | undefined;
  #ended = false;

  constructor(options: ShardServiceOptions) {
    this.#options = options;
    this.#others = new OtherShards(options.file, options.config);
    this.sleep = new ShardSleep(options.config.cluster, this.#others);
    this.#leaders = new ShardLeaders(options.config, this.#others, (point) => this.#backups(point));
    this.#resolved = registerShardMetrics(
      options.registry,
      () => this.#leadership?.resolver.doubts.length ?? 0,
    );
  }

  get oldestInDoubtMs(): number {
    return (this.#leadership?.resolver.doubts ?? []).reduce(
      (oldest, { ageMs }) => Math.max(oldest, ageMs),
      0,
    );
  }

  get points(): RestorePointScheduler | undefined {
    return this.#leadership?.points();
  }

  /** On home, makes a restore point unless the newest one has all commits. Returns what prevents that. */
  async completePoints(): Promise<string[]> {
    const problemOf = (error: unknown) => [`no restore point has the last commits: ${messageOf(error)}`];
    return (await this.points?.turn(true).then(() => [], problemOf)) ?? [];
  }

  /** Returns when home's counter of transaction ids has reached `below`. */
  async letHomeSkipIds(home: string, database: string, below: bigint): Promise<void> {
    for (let next = 0n; next < below;) {
      const asker = { shard: this.#options.config.cluster, identifier: this.#leading().identifier };
      const request = { asker, database, below: String(below) };
      next = BigInt((await this.#others.ask([home], "skipIds", request, skipIdsMs)).next);
    }
  }

  async lacksPoint(): Promise<string[]> {
    return (await this.points?.isComplete()) === false ? [pointIsOutdated] : [];
  }

  get handlers(): ShardHandlers {
    const { backups, status, suspension } = this.#options;
    const answering = (certified: string | undefined, work: keyof Leadership["sessions"]) => {
      const { identifier, sessions } = this.#leading();
      return { identifier, others: this.#others.all(), certified, sql: sessions[work].sql };
    };
    return {
      outcome: (request, certified) => answerOutcome(request, answering(certified, "decisions")),
      takeBlock: (request, certified) => answerTakeBlock(request, answering(certified, "blocks")),
      skipIds: (request, certified) => answerSkipIds(request, answering(certified, "blocks")),
      backups: ({ point }) => this.#backups(point),
      listPoint: async ({ asker, point }, certified) => {
        checkAsker(asker, answering(certified, "blocks"));
        await this.#leading().lister?.list(pointSchema.parse(JSON.parse(point)));
        return {};
      },
      sleep: async (request, certified) => {
        checkAsker(request.asker, answering(certified, "blocks"));
        this.#leadingWithQuorum();
        return (
          suspension?.takePart(request) ?? Promise.reject(new ShardRefusal("this node can't be suspended"))
        );
      },
      wake: async () => {
        if (status().sleep === "suspended") {
          this.sleep.wasWokenByShard(status());
          suspension?.wake();
        }
        if (status().sleep !== undefined || !leadsWithQuorum(status())) {
          throw new ShardRefusal("this node is no leader that stays awake", true);
        }
        return {};
      },
      doubts: async () => {
        const { resolver } = this.#leadingWithQuorum();
        await resolver.look(false);
        return {
          doubts: resolver.doubts,
          neededSinceMs: neededSinceMs(Date.now(), resolver.oldestBegunMs, backups()),
        };
      },
    };
  }

  #leading(): Leadership {
    if (this.#leadership === undefined) {
      throw new ShardRefusal("this node doesn't lead", true);
    }
    return this.#leadership;
  }

  #leadingWithQuorum(): Leadership {
    const leadership = this.#leading();
    if (!leadsWithQuorum(this.#options.status())) {
      throw new ShardRefusal("this leader may have been replaced", true);
    }
    return leadership;
  }

  /** `point` is a restore point as JSON, or empty. */
  async #backups(point: string): Promise<ShardReply<"backups">> {
    const { lister } = this.#leadingWithQuorum();
    const { config, paths, status, backups } = this.#options;
    const all = backups();
    const report = reportOf(servingChoice(all), all) ?? undefined;
    if (point === "" || lister === undefined) {
      return answerBackups(config, report);
    }
    const history = await localHistory(paths.data, status().term);
    const archive = { shard: config.cluster, pgbackrest: lister.repository.pgbackrest, history, report };
    return answerBackups(config, report, await missingBefore(pointSchema.parse(JSON.parse(point)), archive));
  }

  noticed(): void {
    const status = this.#options.status();
    const { state, postgres, term, pid, systemIdentifier } = status;
    void (this.#ended ? this.sleep.end() : this.sleep.noticed(status));
    const leads = state === "leader" && postgres === "running" && systemIdentifier !== null && !this.#ended;
    const situation = leads ? `${term} ${pid}` : undefined;
    if (situation === this.#leadership?.situation) {
      return;
    }
    this.#leadership?.over.abort();
    this.#leadership?.sessions.decisions.end();
    this.#leadership?.sessions.blocks.end();
    this.#leadership = leads && situation !== undefined ? this.#lead(situation, systemIdentifier) : undefined;
  }

  end(): void {
    this.#ended = true;
    this.noticed();
    this.#others.close();
  }

  #lead(situation: string, identifier: string): Leadership {
    const { config, paths, status, logger } = this.#options;
    const server = { socketDirectory: paths.run, port: config.ports.postgres };
    const sessions = {
      decisions: new Sessions(server, "quorate resolver"),
      blocks: new Sessions(server, "quorate sequences", true),
    };
    const self = { shard: config.cluster, identifier };
    const shards = this.#others;
    const { sql } = sessions.decisions;
    const resolver = new Resolver({
      self,
      sql,
      shards,
      nowMs: () => performance.now(),
      resolved: this.#resolved,
      logger,
    });
    const blocks = new Blocks(self, sessions.blocks.sql, shards);
    const over = new AbortController();
    const repeat = this.#repeat.bind(this, over.signal);
    let isNew = true;
    repeat("look for transactions in doubt", 0, pollMs, async () => {
      await resolver.look(isNew || status().quiesced);
      isNew = false;
      return status().quiesced ? minPollMs : Math.max(minPollMs, Math.min(pollMs, resolver.nextDueInMs));
    });
    repeat("fetch values of sequences", 0, slowBlocksMs, async () => {
      // Home draws from the sequences itself, so it needn't log in to each database to look for any.
      const leadsHome = this.#options.topology()?.shards[0]?.name === config.cluster;
      return !leadsHome && (await blocks.turn()) < databasesKept ? blocksMs : slowBlocksMs;
    });
    repeat("remove old decisions", forgetMs, forgetMs, async () => {
      await forgetOldDecisions(sessions.blocks.sql, shards, Date.now());
      return forgetMs;
    });
    const lister = this.#lister(over.signal);
    const points = lister ? this.#makePoints(sessions.blocks, lister, over.signal) : () => undefined;
    return { situation, identifier, resolver, sessions, over, lister, points };
  }

  #lister(signal: AbortSignal): Lister | undefined {
    const { config, backups } = this.#options;
    const [first, second] = repositoryChoices.map((choice) => {
      const found = nodeRepository(config, choice, signal);
      return found && new PointLister(config.cluster, found, `${found.paths.root}/points`);
    });
    return first && second ? listerOfTwo({ first, second }, () => servingChoice(backups())) : first;
  }

  #makePoints({ sql }: Sessions, lister: Lister, signal: AbortSignal): Leadership["points"] {
    const { cluster: home, backup } = this.#options.config;
    const timeoutMs = (backup?.archive.timeoutSeconds ?? 0) * 1_000;
    const intervalMs = Math.min(maxPointMs, Math.max(minPointMs, timeoutMs));
    let points: RestorePointScheduler | undefined;
    let leadsHome: boolean | undefined;
    const retryMs = Math.min(intervalMs, pointRetryMs);
    const isAlone = (): boolean => this.#options.topology() !== undefined && this.#others.all().length === 0;
    this.#repeat(signal, "make a restore point of all shards", 0, retryMs, async () => {
      const recordedHome = this.#options.topology()?.shards[0]?.name;
      leadsHome ??=
        recordedHome === undefined ? await isHome(sql).catch(() => undefined) : recordedHome === home;
      if (leadsHome !== true) {
        return leadsHome === undefined ? slowBlocksMs : maxPointMs;
      }
      points ??= new RestorePointScheduler({
        home,
        shards: this.#leaders,
        lister,
        isAlone,
        intervalMs,
        signal,
      });
      return points.turn();
    });
    return () => (points?.isNeeded === true ? points : undefined);
  }

  /** `turn` returns the pause before the next one. While leaders change much may fail; each problem is logged once. */
  #repeat(
    signal: AbortSignal,
    what: string,
    firstMs: number,
    againMs: number,
    turn: () => Promise<number>,
  ): void {
    let lastProblem = "";
    const ticker = new Ticker(againMs, async () => {
      try {
        const pauseMs = await turn();
        lastProblem = "";
        return pauseMs;
      } catch (error) {
        const problem = messageOf(error);
        if (problem !== lastProblem && !signal.aborted) {
          this.#options.logger.warn({ problem }, `can't ${what} now`);
        }
        lastProblem = problem;
        return againMs;
      }
    });
    ticker.start(firstMs);
    signal.addEventListener("abort", () => void ticker.stop(), { once: true });
  }
}
