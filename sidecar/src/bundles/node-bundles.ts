/**
 * Keeps this node's Postgres in line with the bundles that the cluster's settings list (docs/internals/decisions.md#0060-bundles-are-rows-and-a-setting). It gets
 * their files, makes the view before each start, and restarts a Postgres that has missed a rollout. On the leader it
 * also keeps the bundles in the database. In a cluster without bundles it has no timer and no files.
 */
import { existsSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { messageOf } from "@quorate/common";
import { localQuery, ownSession } from "@quorate/common/postgres/local-sql.ts";
import { Ticker } from "@quorate/common/ticker.ts";
import { bundlesIn, forMajor, type ListedBundle } from "@quorate/config/bundles/list.ts";
import { bundlesInRows, putIntoRows, removeOtherRows } from "@quorate/config/bundles/rows.ts";
import { BundleStore } from "@quorate/config/bundles/store.ts";
import { makeView } from "@quorate/config/bundles/view.ts";
import { majorOfNode } from "@quorate/config/majors.ts";
import { readRulesetText } from "@quorate/config/node-formats.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import { twinDir } from "@quorate/config/twin.ts";
import type { Check } from "@quorate/consensus";
import type { BundleContents } from "@quorate/proto/management.ts";
import { peerAddresses } from "../backup/peers.ts";
import type { SettingsOnTrial } from "../cluster/cluster-settings.ts";
import { type RecordStore, refuse } from "../cluster/record-store.ts";
import type { Part } from "../part.ts";
import { leadsWithQuorum } from "../roles.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import { waitsForItsTurn } from "./link-plan.ts";
import { restartInTurn } from "./own-restart.ts";
import { RunningView } from "./running-view.ts";
import type { Programs } from "./scratch.ts";
import { BundleSupply } from "./supply.ts";

export type NodeBundlesOptions = {
  /** What sidecar.json said at the start. */
  readonly config: SidecarConfig;
  readonly settings: SettingsOnTrial;
  readonly recordStore: RecordStore;
  /** The node exists only after this part, because its status and its configuration depend on the bundles. */
  readonly node: () => SidecarNode;
};

/** At this interval the node tests that its files are still there, and repeats a failed trial. */
const idleMs = 30_000;
const soonMs = 2_000;
/** A command that has begun with a trial restarts the nodes in its own order, so they wait this long for it. */
const commandMs = 60_000;
/** A bundle that a command has brought stays this long without being listed. */
const stagedMs = 6 * 3_600_000;

/** Before Postgres runs, the nodes of a local cluster know each other only from this file. */
function peersInRulesetFile({ dir, node }: SidecarConfig): string[] {
  const cohort = peerAddresses(readRulesetText(nodePaths(dir).data));
  return cohort.filter(({ id }) => id !== node.id).map(({ grpc }) => grpc);
}

export class NodeBundles implements Part {
  readonly #options: NodeBundlesOptions;
  readonly store: BundleStore;
  readonly supply: BundleSupply;
  readonly #view: RunningView;
  readonly #ticker = new Ticker(idleMs, () => this.#tick());
  /** By checksum: until when a bundle is kept that the settings don't list. */
  readonly #staged = new Map<string, number>();
  #tail: Promise<unknown> = Promise.resolve();
  /** The result of the last look at the list. `problems` are by name. */
  #found: { readonly problems: ReadonlyMap<string, string>; readonly afterRestart: readonly string[] };
  #listed: { readonly of: unknown; readonly all: readonly ListedBundle[] } = { of: undefined, all: [] };
  #major: number | undefined;
  /** A sentence about each bundle that works now, but not with the programs of the next start. */
  #lostByRestart: readonly string[] = [];
  /** The situation in which the ticker was last woken. */
  #woken = "";
  #rowsProblem: string | undefined;
  /** Why it isn't known whether the database has the bundles. */
  #rowsUnread: string | undefined;
  #commandUntilMs = 0;
  #restartDueSinceMs: number | undefined;
  #state: "new" | "awake" | "suspended" | "ended" = "new";

  constructor(options: NodeBundlesOptions) {
    this.#options = options;
    const { config, recordStore, node } = options;
    this.store = new BundleStore(config.dir);
    this.#view = new RunningView(this.store);
    this.#found = { problems: new Map(), afterRestart: [] };
    this.supply = new BundleSupply({
      config: () => node().configWithoutBundles,
      store: this.store,
      peers: () => [...new Set([...recordStore.peers, ...peersInRulesetFile(config)])],
      query: () => (this.#isOpen ? this.#query : undefined),
    });
  }

  readonly #query = (sql: string, values: readonly string[] = []) => {
    const { dir, ports } = this.#options.config;
    return localQuery({ socketDirectory: nodePaths(dir).run, port: ports.postgres }, sql, {
      values,
      options: `${ownSession} -c event_triggers=off`,
      applicationName: "quorate sidecar",
    });
  };

  get #isOpen(): boolean {
    return this.#options.node().control?.consistent === true;
  }

  /** For all major versions. This is asked for with each status, so the setting is parsed only when it changes. */
  get listed(): readonly ListedBundle[] {
    const { current } = this.#options.settings;
    if (this.#listed.of !== current) {
      this.#listed = { of: current, all: bundlesIn(current) };
    }
    return this.#listed.all;
  }

  get #isUnused(): boolean {
    return this.listed.length === 0 && this.#view.linked.length === 0;
  }

  /** Work on the node's bundles runs one piece after the other. It must not wait for the supervisor. */
  inTurn<T>(work: () => Promise<T>): Promise<T> {
    const result = this.#tail.then(work);
    this.#tail = result.catch(() => undefined);
    return result;
  }

  apply(config: SidecarConfig): SidecarConfig {
    return this.#view.apply(
      config,
      this.listed.map(({ name }) => name),
    );
  }

  /** The programs of the next start, for a node that has data. */
  get #programs(): Programs {
    const { dir, postgres } = this.#options.node().configWithoutBundles;
    this.#major = majorOfNode(dir) ?? this.#major;
    return { binDir: postgres.binDir, major: this.#major ?? 0 };
  }

  /** Call this only while no Postgres runs. Postgres starts without a bundle that can't be had or fails its trial. */
  async beforeStart(): Promise<void> {
    if (this.listed.length === 0 && !this.#view.exists) {
      return;
    }
    await this.inTurn(async () => {
      const programs = this.#programs;
      const wanted = forMajor(this.listed, programs.major);
      const prepared = await this.supply.prepare(wanted, programs);
      // A server that an interrupted trial has left stops when its directory is gone.
      for (const name of ["next", "trial"]) {
        await rm(join(this.store.directory, name), { recursive: true, force: true });
      }
      const { problems } = await (wanted.length === 0
        ? this.#view.remove().then(() => prepared)
        : this.#view.make(this.#options.node().configWithoutBundles, prepared));
      this.#note(problems, []);
    });
  }

  #note(
    all: ReadonlyMap<string, string>,
    afterRestart: readonly string[],
    lost: readonly string[] = [],
  ): void {
    const { logger, watchers } = this.#options.node();
    const problems = new Map([...all].filter(([name]) => !lost.includes(name)));
    this.#lostByRestart = lost.map(
      (name) =>
        `${name} works now, but the newly installed PostgreSQL would start without it: ${all.get(name)}`,
    );
    for (const [name, problem] of problems) {
      if (this.#found.problems.get(name) !== problem) {
        logger.warn({ bundle: name }, problem);
      }
    }
    this.#found = { problems, afterRestart };
    watchers.publish();
  }

  /** Returns why the running Postgres doesn't have this bundle, or undefined if it has it or needn't. */
  problemOf({ name, major, sha256 }: ListedBundle): string | undefined {
    this.#major ??= majorOfNode(this.#options.config.dir);
    const { problems, afterRestart } = this.#found;
    const isLinked = this.#view.linked.some((each) => each.sha256 === sha256);
    if (major !== this.#major || (isLinked && !problems.has(name))) {
      return undefined;
    }
    const waitsFor = afterRestart.includes(name) ? "a restart of Postgres" : "its files";
    return problems.get(name) ?? `${name} is waiting for ${waitsFor}`;
  }

  /** Adds a check to those of the probes. Unlike them, it has a result from the moment at which Postgres starts. */
  withCheck(others: readonly Check[]): readonly Check[] {
    if (others.length === 0 || this.listed.length === 0) {
      return others;
    }
    const name = "extension_bundles";
    const { previousSettings } = this.#options.recordStore.record;
    const rollout = { before: previousSettings && bundlesIn(previousSettings), linked: this.#view.linked };
    const due = this.listed.filter(
      (each) => this.#found.problems.has(each.name) || !waitsForItsTurn(each, rollout),
    );
    const lacks = [
      ...due.flatMap((each) => this.problemOf(each) ?? []),
      ...this.#view.regained.map((library) => `${library} is waiting for a restart of Postgres`),
    ];
    const risks = [...this.#lostByRestart, ...(this.#rowsProblem === undefined ? [] : [this.#rowsProblem])];
    const reason = (lacks.length > 0 ? lacks : risks).join("; ").replace(/\p{Cc}/gu, " ");
    // No database uses a new bundle before its rollout has ended, so the node may serve reads until then.
    const isRolledOut = previousSettings === null;
    const restarts = isRolledOut
      ? "and restarts Postgres by itself"
      : "but restarts Postgres only when the unfinished change of extensions or settings continues";
    const mend = `The node keeps trying${lacks.length > 0 ? `, ${restarts}` : ""}. If this lasts, fix the cause, or run "quorate extension update" or "quorate extension remove" (docs/extensions.md).`;
    const stops = isRolledOut ? (["lead", "read"] as const) : (["lead"] as const);
    if (reason === "" && this.#rowsUnread !== undefined) {
      return [...others, { name, state: "unknown", stops: [], reason: this.#rowsUnread, mend: "" }];
    }
    return [
      ...others,
      reason === ""
        ? { name, state: "ok", stops: ["lead"], reason, mend: "" }
        : { name, state: "failed", stops: lacks.length > 0 ? stops : [], reason, mend },
    ];
  }

  /** What the running Postgres has, in words. */
  get shown(): string {
    return this.#view.linked.map(({ name, version }) => `${name} ${version}`).join(", ");
  }

  /** Gives the running Postgres what it can take, and returns whether the rest needs a restart. */
  async catchUp(): Promise<boolean> {
    const node = this.#options.node();
    const linked = (): string => this.#view.linked.map(({ sha256 }) => sha256).join();
    const before = linked();
    await this.inTurn(async () => {
      const { run } = node.supervisor;
      const programs = this.#programs;
      const wanted = forMajor(this.listed, programs.major);
      const prepared = await this.#view.retry(programs.binDir, await this.supply.prepare(wanted, programs));
      if (node.supervisor.phase === "running" && node.supervisor.run === run) {
        const names = wanted.map(({ name }) => name);
        const { afterRestart } = await this.#view.follow(names, prepared.ready);
        const lost = this.#view.lostByRestart(programs.binDir, prepared);
        this.#note(prepared.problems, [...afterRestart, ...this.#view.regained], lost);
      }
      await this.tidy();
    });
    if (before !== linked()) {
      await node.loadSettings();
    }
    return this.#found.afterRestart.length > 0;
  }

  /** A command has brought or tried these bundles, and is about to list them. */
  stage(checksums: readonly string[]): void {
    const nowMs = performance.now();
    for (const sha256 of checksums) {
      this.#staged.set(sha256, nowMs + stagedMs);
    }
    this.#commandUntilMs = nowMs + commandMs;
  }

  /** Removes the files of bundles that nothing needs any more, and those of `dropped` unless they are listed. */
  async tidy(dropped?: string): Promise<void> {
    const { config, recordStore } = this.#options;
    const { settings, previousSettings } = recordStore.record;
    const listed = [...bundlesIn(settings), ...bundlesIn(previousSettings), ...this.#view.linked];
    const kept = new Set(listed.map(({ sha256 }) => sha256));
    for (const [sha256, untilMs] of this.#staged) {
      if (sha256 === dropped || untilMs < performance.now()) {
        this.#staged.delete(sha256);
      }
    }
    // A twin may still have to take its bundles from here. A node without a record doesn't know what is needed.
    if (!existsSync(twinDir(config.dir)) && (recordStore.record.version > 0 || dropped !== undefined)) {
      await this.supply.keepOnly(new Set([...kept, ...this.#staged.keys()]));
    }
  }

  /** Refuses unless these programs can load all of the bundles. */
  async tryAll(
    bundles: readonly ListedBundle[],
    programs = this.#programs,
  ): Promise<readonly BundleContents[]> {
    const { ready, problems } = await this.inTurn(() => this.supply.prepare(bundles, programs, true));
    if (problems.size > 0) {
      throw refuse(`${this.#options.config.node.id}: ${[...problems.values()].join("; ")}`);
    }
    return ready;
  }

  /** For an upgrade in place. Returns the bin directory of the new programs with their bundles. */
  async nextPrograms(programs: Programs, bundles = forMajor(this.listed, programs.major)): Promise<string> {
    if (bundles.length === 0) {
      return programs.binDir;
    }
    return this.inTurn(async () => {
      for (const { sha256 } of bundles) {
        await this.supply.open(sha256);
      }
      const trees = bundles.map(({ sha256 }) => this.store.treeOf(sha256));
      return makeView(join(this.store.directory, "next"), programs.binDir, trees);
    });
  }

  /** On the leader: writes the bundles into the database, unless it has them. It calls `lacks` before it writes one. */
  keepRows(bundles: readonly ListedBundle[], lacks?: () => void): Promise<void> {
    return this.inTurn(async () => {
      const present = bundles.length === 0 ? [] : await bundlesInRows(this.#query);
      for (const { sha256 } of bundles.filter((each) => !present.includes(each.sha256))) {
        lacks?.();
        await this.supply.open(sha256);
        await putIntoRows(this.#query, this.store, sha256);
      }
    });
  }

  /** On the leader, at the end of a rollout. */
  removeOtherRows(): Promise<void> {
    return this.inTurn(() => {
      const { settings, previousSettings } = this.#options.recordStore.record;
      const kept = [...bundlesIn(settings), ...bundlesIn(previousSettings)].map(({ sha256 }) => sha256);
      return removeOtherRows(this.#query, kept);
    });
  }

  /** A new shard and the new cluster of a major upgrade begin without the rows, and a superuser may delete them. */
  async completeRows(): Promise<void> {
    let isLacking = false;
    if (leadsWithQuorum(this.#options.node().status())) {
      const lacks = (): void => {
        isLacking = true;
      };
      await this.keepRows(this.listed, lacks).catch((error: unknown) => {
        if (isLacking) {
          this.#rowsProblem = `the database lacks a bundle, so backups lack it, too: ${messageOf(error)}`;
        } else {
          this.#rowsUnread = messageOf(error).replace(/\p{Cc}/gu, " ");
        }
        throw error;
      });
    }
    this.#rowsProblem = this.#rowsUnread = undefined;
  }

  async #tick(): Promise<number | undefined> {
    const { node, recordStore } = this.#options;
    if (!this.#isOpen || node().hold !== undefined) {
      return undefined;
    }
    try {
      const needsRestart = await this.catchUp();
      await this.completeRows().catch(() => undefined);
      const nowMs = performance.now();
      this.#restartDueSinceMs = needsRestart ? (this.#restartDueSinceMs ?? nowMs) : undefined;
      // During a rollout, its command restarts the nodes.
      const isOwnTask = recordStore.record.previousSettings === null && nowMs > this.#commandUntilMs;
      if (this.#restartDueSinceMs !== undefined && isOwnTask) {
        const why = `the bundles have changed: ${this.#found.afterRestart.join(", ")}`;
        const isWanted = (): boolean => this.#state === "awake";
        await restartInTurn(node(), recordStore.peers, {
          why,
          waitedMs: nowMs - this.#restartDueSinceMs,
          isWanted,
        });
      }
    } catch (error) {
      node().logger.warn(`can't bring the bundles up to date: ${messageOf(error)}`);
    }
    if (this.#isUnused) {
      void this.#ticker.stop();
    }
    const lacksFile = this.listed.some(
      ({ name, sha256 }) => this.#found.problems.has(name) && !this.store.has(sha256),
    );
    return lacksFile || this.#restartDueSinceMs !== undefined ? soonMs : undefined;
  }

  noticed(): void {
    if (this.#state !== "awake" || (this.#isUnused && this.#woken === "")) {
      return;
    }
    const { node, recordStore } = this.#options;
    const { supervisor, control } = node();
    const situation = `${recordStore.revision} ${supervisor.run} ${control?.state} ${control?.consistent}`;
    if (situation !== this.#woken) {
      this.#woken = this.#isUnused ? "" : situation;
      this.#ticker.runIn(0);
    }
  }

  recordChanged(): void {
    this.noticed();
  }

  suspend(isSuspended: boolean): void {
    this.#state = isSuspended ? "suspended" : "awake";
    this.#woken = "";
    if (isSuspended) {
      void this.#ticker.stop();
    }
    this.noticed();
  }

  end(): void {
    this.#state = "ended";
    void this.#ticker.stop();
  }
}
