/** What a sidecar does because its cluster is a shard. Only the leader has work. Other clusters never load this folder. */
import type { BackupReport } from "@quorate/backup/backup-report.ts";
import { type Logger, messageOf, sleep } from "@quorate/common";
import type { NodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { addShards, type ShardHandlers, ShardRefusal } from "@quorate/proto/shards.ts";
import type { Registry } from "prom-client";
import { leadsWithQuorum } from "../roles.ts";
import { answerOutcome, answerTakeBlock } from "./answers.ts";
import { Blocks } from "./blocks.ts";
import { forgetOldDecisions, neededSinceMs } from "./old-decisions.ts";
import { OtherShards } from "./other-shards.ts";
import { Resolver } from "./resolver.ts";
import { databasesKept, Sessions } from "./sessions.ts";
import { registerShardMetrics } from "./shard-metrics.ts";

type ShardServiceOptions = {
  /** sidecar.json, and what it said at the start. */
  readonly file: string;
  readonly config: SidecarConfig;
  readonly paths: NodePaths;
  readonly status: () => NodeStatus;
  readonly backups: () => BackupReport | undefined;
  readonly registry: Registry;
  readonly logger: Logger;
};

/** While this node leads one term, in one run of its Postgres. */
type Leadership = {
  readonly situation: string;
  readonly identifier: string;
  readonly resolver: Resolver;
  /** Separate, so that a sequence that is locked delays no decision. */
  readonly sessions: { readonly decisions: Sessions; readonly blocks: Sessions };
  readonly over: AbortController;
};

/** Another look comes when a transaction may be aborted. */
const lookMs = 500;
/** For a leader that hands over: running transactions may wait for prepared ones, and all new ones wait for them. */
const shortestLookMs = 50;
const blocksMs = 200;
const slowBlocksMs = 1_000;
const forgetMs = 60_000;

export class ShardService {
  readonly #options: ShardServiceOptions;
  readonly #others: OtherShards;
  readonly #resolved: (outcome: string) => void;
  #leadership: Leadership | undefined;
  #ended = false;

  constructor(options: ShardServiceOptions) {
    this.#options = options;
    this.#others = new OtherShards(options.file, options.config);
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

  addTo(server: Parameters<typeof addShards>[0]): void {
    const { config, status, backups } = this.#options;
    const answering = (certified: string | undefined, work: keyof Leadership["sessions"]) => {
      const { identifier, sessions } = this.#leading();
      return { identifier, others: this.#others.all(), certified, sql: sessions[work].sql };
    };
    const handlers: ShardHandlers = {
      outcome: (request, certified) => answerOutcome(request, answering(certified, "decisions")),
      takeBlock: (request, certified) => answerTakeBlock(request, answering(certified, "blocks")),
      doubts: async () => {
        const { resolver } = this.#leading();
        if (!leadsWithQuorum(status())) {
          throw new ShardRefusal("this leader may have been replaced", true);
        }
        await resolver.look(false);
        return {
          doubts: resolver.doubts,
          neededSinceMs: neededSinceMs(Date.now(), resolver.oldestBegunMs, backups()),
        };
      },
    };
    addShards(server, handlers, config.tls !== undefined);
  }

  #leading(): Leadership {
    if (this.#leadership === undefined) {
      throw new ShardRefusal("this node doesn't lead", true);
    }
    return this.#leadership;
  }

  /** Called at each event of this node. */
  noticed(): void {
    const { state, postgres, term, pid, systemIdentifier } = this.#options.status();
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
      blocks: new Sessions(server, "quorate sequences"),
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
    void repeat("look for transactions in doubt", 0, lookMs, async () => {
      await resolver.look(isNew || status().quiesced);
      isNew = false;
      return status().quiesced
        ? shortestLookMs
        : Math.max(shortestLookMs, Math.min(lookMs, resolver.nextDueInMs));
    });
    void repeat("fetch values of sequences", 0, slowBlocksMs, async () => {
      const databases = await blocks.turn();
      return databases > 0 && databases < databasesKept ? blocksMs : slowBlocksMs;
    });
    void repeat("remove old decisions", forgetMs, forgetMs, async () => {
      await forgetOldDecisions(sessions.blocks.sql, shards, Date.now());
      return forgetMs;
    });
    return { situation, identifier, resolver, sessions, over };
  }

  /** `turn` returns the pause before the next one. While leaders change much may fail; each problem is logged once. */
  async #repeat(
    signal: AbortSignal,
    what: string,
    firstMs: number,
    againMs: number,
    turn: () => Promise<number>,
  ): Promise<void> {
    let pauseMs = firstMs;
    let lastProblem = "";
    while (!signal.aborted) {
      try {
        await sleep(pauseMs, signal);
        pauseMs = await turn();
        lastProblem = "";
      } catch (error) {
        pauseMs = againMs;
        const problem = messageOf(error);
        if (problem !== lastProblem && !signal.aborted) {
          this.#options.logger.warn({ problem }, `can't ${what} now`);
        }
        lastProblem = problem;
      }
    }
  }
}
