/** Runs the node's twin during a major upgrade, and goes from stage to stage when an operator says so (lib/config/src/twin.ts). */
import { existsSync } from "node:fs";
import { rename, rm } from "node:fs/promises";
import path from "node:path";
import { ChildRunner, killLeftover, type Logger, removeDurable, writeDurable } from "@quorate/common";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { resourceManagerLike } from "@quorate/config/resource-manager.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import {
  mayFollow,
  stanzaOf,
  type TwinStage,
  type TwinState,
  twinConfig,
  twinDir,
} from "@quorate/config/twin.ts";
import type { RequestOf } from "@quorate/proto/management.ts";
import { refuse } from "../cluster/record-store.ts";
import { killLeftovers } from "../postgres-process.ts";
import { keepSuperseding, rememberOldStanza, supersedeBackups } from "./old-backups.ts";
import { checkTwin } from "./twin-check.ts";
import { makeTwinFiles, stateFile, writeState } from "./twin-files.ts";

export type TwinOptions = {
  /** Returns the node's configuration as its file has it now. */
  readonly config: () => SidecarConfig;
  readonly leads: () => boolean;
  /** Stops all of the old node but its gateway. */
  readonly retire: () => Promise<void>;
  readonly restart: () => void;
  readonly logger: Logger;
};

const sidecarMain = path.resolve(import.meta.dirname, "../main.ts");
const stopTimeoutMs = 40_000;

export class Twin {
  readonly #options: TwinOptions;
  readonly #dir: string;
  #state: TwinState | undefined;
  #running: ChildRunner | undefined;
  #changes: Promise<unknown> = Promise.resolve();

  constructor(state: TwinState | undefined, options: TwinOptions) {
    this.#state = state;
    this.#options = options;
    this.#dir = options.config().dir;
  }

  /** Returns undefined if no upgrade is under way. */
  get state(): TwinState | undefined {
    return this.#state;
  }

  /**
   * A retired node must not answer any more, because the nodes of the new cluster take the addresses of the old one.
   */
  get hasRetired(): boolean {
    return this.#state?.stage.name === "retired" || this.#state?.stage.name === "moving";
  }

  start(): Promise<void> {
    keepSuperseding(this.#dir, this.#options);
    return this.#inTurn(() => this.#start());
  }

  /** With SIGUSR2, the twin doesn't hand over its leadership. */
  stop(signal: "SIGTERM" | "SIGUSR2"): Promise<void> {
    return this.#inTurn(() => this.#stop(signal));
  }

  begin(request: RequestOf<"beginTwin">): Promise<void> {
    const { plan, binDir, dryRun } = request;
    return this.#inTurn(async () => {
      const config = this.#options.config();
      if (this.#state === undefined) {
        await checkTwin(config, request);
      } else if (this.#state.plan.id !== plan.id) {
        throw refuse(`${config.node.id} is part of another upgrade: cancel that first`);
      }
      if (!dryRun && this.#state === undefined) {
        await makeTwinFiles(config, plan);
        await this.#put({ plan, binDir, stage: { name: "beside" } });
        await this.#start();
      }
    });
  }

  goTo(stage: TwinStage): Promise<void> {
    return this.#inTurn(async () => {
      const state = this.#state;
      if (state === undefined || !mayFollow(state.stage.name, stage.name)) {
        throw refuse(
          `an upgrade can't go from the stage "${state?.stage.name ?? "none"}" to "${stage.name}"`,
        );
      }
      if (stage.name === "moving") {
        await this.#stop("SIGTERM");
        await killLeftovers(nodePaths(this.#dir).data, stopTimeoutMs);
      }
      const retires = stage.name === "retired" && state.stage.name !== "retired";
      await (retires && rememberOldStanza(this.#options.config()));
      await this.#put({ ...state, stage });
      if (retires) {
        const { config, leads, retire, logger } = this.#options;
        const wasLeader = leads();
        await retire();
        if (wasLeader) {
          await supersedeBackups(config(), stanzaOf(config().cluster, state.plan), logger);
        }
      } else if (stage.name === "moving") {
        setImmediate(this.#options.restart);
      }
    });
  }

  /** With `keep`, the twin's files stay under another name. */
  end(keep: boolean): Promise<void> {
    return this.#inTurn(async () => {
      const state = this.#state;
      if (state === undefined) {
        return;
      }
      if (state.stage.name !== "beside" && state.stage.name !== "moved") {
        throw refuse(`an upgrade can't end in the stage "${state.stage.name}"`);
      }
      await this.#stop("SIGUSR2");
      const aside = path.join(this.#dir, `twin-${state.plan.id}`);
      if (existsSync(twinDir(this.#dir))) {
        await rename(twinDir(this.#dir), aside);
      }
      if (!keep) {
        await rm(aside, { recursive: true, force: true });
      }
      await removeDurable(stateFile(this.#dir));
      this.#state = undefined;
    });
  }

  #inTurn(work: () => Promise<void>): Promise<void> {
    const done = this.#changes.then(work);
    this.#changes = done.catch(() => undefined);
    return done;
  }

  async #put(state: TwinState): Promise<void> {
    await writeState(this.#dir, state);
    this.#state = state;
    this.#options.logger.info(
      { stage: state.stage.name },
      `the upgrade to PostgreSQL ${state.plan.major} goes on`,
    );
  }

  async #start(): Promise<void> {
    const { config, logger } = this.#options;
    const { root, pidFile, sidecarLog } = nodePaths(twinDir(this.#dir));
    const state = this.#state;
    if (state === undefined || state.stage.name === "moved" || this.#running || !existsSync(root)) {
      return;
    }
    const file = path.join(root, machineFiles.config);
    const twin = twinConfig(config(), state);
    const postgres = { ...twin.postgres, ...resourceManagerLike(nodePaths(this.#dir).data) };
    await writeDurable(file, JSON.stringify({ ...twin, postgres }, undefined, 2), { mode: 0o644 });
    await killLeftover(pidFile, file, (pid) =>
      logger.info({ pid }, "the twin's sidecar restarts; its Postgres continues"),
    );
    const spec = { name: "twin", args: [sidecarMain, "--config", file], logFile: sidecarLog };
    const child = new ChildRunner(spec, { log: logger, fatalCodes: new Set([2]) });
    this.#running = child;
    child.start();
  }

  async #stop(signal: NodeJS.Signals): Promise<void> {
    const running = this.#running;
    this.#running = undefined;
    await running?.stop(stopTimeoutMs, signal);
    if (this.#state !== undefined) {
      await killLeftovers(nodePaths(twinDir(this.#dir)).data, stopTimeoutMs);
    }
  }
}
