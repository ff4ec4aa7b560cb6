/**
 * Reconciles one Cluster. Each pass observes it, updates its objects, takes at most one step, and reports the status.
 */
import { isDeepStrictEqual } from "node:util";
import { type Logger, messageOf, sleep } from "@quorate/common";
import { oldestPeer, type Ways, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import type { BackupAccess } from "@quorate/config/cluster-backup.ts";
import { usablePart } from "../decide/accept.ts";
import { isWait, type Step } from "../decide/facts.ts";
import { Announcer } from "../decide/news.ts";
import { type Report, statusOf } from "../decide/report.ts";
import { problemOf } from "../decide/sights.ts";
import { nextSteps } from "../decide/steps.ts";
import { labels, suffixes } from "../names.ts";
import { nameOf } from "../objects/common.ts";
import type { Roster } from "../roster.ts";
import { perform, withUnacceptedLoss } from "./actions.ts";
import { ApiError, type Objects } from "./api.ts";
import { BucketTrial } from "./bucket-trial.ts";
import { Database } from "./database.ts";
import { LoginTrial } from "./login-trial.ts";
import { ObjectSync } from "./object-sync.ts";
import { type Observation, observeCluster } from "./observation.ts";
import type { OwnedObjects } from "./owned-objects.ts";
import { RosterStore } from "./roster-store.ts";
import { withRotated } from "./secrets.ts";

/** Changes wake the keeper. The timer is for disks that fill, and for users' secrets. */
const restMs = { least: 500, busy: 3_000, idle: 10_000 };
const longestRetryMs = 300_000;

const waysOf = (cluster: string): Ways => ({
  rolling: `install the operator of ${oldestPeer.release}, and let it upgrade the cluster`,
  stopped: `run "kubectl delete deployment,pod -l ${labels.cluster}=${cluster}"`,
});

type Failure = { readonly count: number; readonly retryAtMs: number; readonly text: string };

export class Reconciler {
  readonly owned: OwnedObjects;
  readonly database = new Database(() => this.wake());
  readonly #bucketTrial = new BucketTrial(
    async (access) =>
      this.database.askLeader(undefined, "checkBackups", { ...access, step: "read", allRights: true }),
    () => this.wake(),
  );
  readonly #loginTrial: LoginTrial;
  readonly #rosterStore: RosterStore;
  readonly #announcer = new Announcer();
  readonly #log: Logger;
  /** By the step's text. */
  readonly #failures = new Map<string, Failure>();
  /** It stays until the next look begins, because a look that is under way has seen the time before its end. */
  #current: { readonly step: Step; state: "running" | "done" | "failed" } | undefined;
  #woken = Promise.withResolvers<void>();
  #ended = false;

  constructor(owned: OwnedObjects, log: Logger) {
    this.owned = owned;
    this.#rosterStore = new RosterStore(owned);
    this.#loginTrial = new LoginTrial(owned, this.database, () => this.wake());
    this.#log = log;
    void this.#run();
  }

  wake(): void {
    this.#woken.resolve();
  }

  end(): void {
    this.#ended = true;
    this.wake();
  }

  async #run(): Promise<void> {
    let complained = "";
    while (!this.#ended) {
      this.#woken = Promise.withResolvers();
      let isReady = false;
      try {
        isReady = await this.#turn();
        complained = "";
      } catch (error) {
        if (complained !== messageOf(error)) {
          this.#log.warn(`can't look after the cluster: ${messageOf(error)}`);
        }
        complained = messageOf(error);
      }
      const timer = setTimeout(() => this.wake(), isReady ? restMs.idle : restMs.busy);
      await Promise.all([sleep(restMs.least), this.#woken.promise]);
      clearTimeout(timer);
    }
    this.database.close();
  }

  async #turn(): Promise<boolean> {
    const { api, owner } = this.owned;
    const cluster = await api.get("Cluster", owner.namespace, owner.name);
    if (cluster?.metadata?.uid !== owner.uid || cluster.metadata.deletionTimestamp !== undefined) {
      return true;
    }
    const report = await this.#work(cluster).catch((error: unknown) => ({
      problems: [messageOf(error)],
      work: [],
    }));
    if (report === undefined) {
      return false;
    }
    const now = new Date().toISOString().replace(/\.\d+/, "");
    const roster = this.#rosterStore.copy ?? cluster.status?.roster;
    const status = {
      ...statusOf(report, cluster.metadata.generation ?? 0, cluster.status, now),
      ...(roster && { roster }),
    };
    if (!isDeepStrictEqual(status, cluster.status)) {
      await api.putStatus("Cluster", cluster, status);
    }
    for (const news of this.#announcer.news(cluster.status, status, performance.now())) {
      this.owned.tell(...news);
    }
    return status.conditions.every((each) => each.status === "True");
  }

  /** Returns the roster, including the note of a step that has just ended. */
  async #roster({ status }: Objects["Cluster"]): Promise<Roster | undefined> {
    const read = await this.#rosterStore.read(status?.roster);
    const { state, step } = this.#current ?? {};
    const roster =
      read && state === "done" && step?.note ? await this.#rosterStore.write(step.note(read)) : read;
    if (state !== "running") {
      this.#current = undefined;
    }
    return roster;
  }

  /** Returns undefined if there is nothing to report yet. */
  async #work(cluster: Objects["Cluster"]): Promise<Report | undefined> {
    const objectSync = new ObjectSync(this.owned);
    const { problems } = objectSync;
    const before = await this.#roster(cluster);
    // Without a leader the change may be the repair, and there is no archive to lose.
    const whyNotAccess = (access: BackupAccess, choice: string) =>
      this.database.isLeaderless ? undefined : this.#bucketTrial.whyNot(access, performance.now(), choice);
    const given = cluster.spec as Record<string, unknown>;
    const { spec, waits } = usablePart(given, before, this.database.unableToBeHome(before));
    const wanted = await this.#rosterStore.accept(spec, before, whyNotAccess).catch((error: unknown) => {
      problems.push(`The spec isn't used: ${messageOf(error)}`);
      return before;
    });
    if (wanted === undefined) {
      return { problems, work: [] };
    }
    const { paused } = cluster.spec as { paused: boolean };
    const first = await this.#rosterStore.keys(wanted);
    const logins = await this.#loginTrial.usable(wanted, before, first);
    problems.push(...logins.problems);
    const accepted = await this.#rosterStore.write(logins.roster);
    const keys =
      first && (await this.#rosterStore.withAuthority(first, (own) => this.database.newerAuthority(own)));
    const roster = paused ? accepted : await this.#rosterStore.write(await objectSync.addresses(accepted));
    const passwords =
      paused || keys === undefined
        ? new Map()
        : await objectSync.secrets(
            roster,
            withRotated(this.owned, keys, this.database.rotatedSecrets),
            logins.bindPassword,
          );
    const observed = await observeCluster(this.owned, this.database, { roster, keys, passwords });
    const look = await withUnacceptedLoss(observed, this.database);
    const sights = [...look.sights.values()];
    const isHeard = sights.every(({ isHeard, writer }) => isHeard || writer !== undefined);
    const peers = sights.flatMap(({ statuses }) =>
      [...statuses].map(([name, { sidecarVersion }]) => ({ name, release: sidecarVersion })),
    );
    // Any pod that is made or replaced now would get this release, and run beside those nodes.
    const refusal = whyNotBeside(peers, waysOf(this.owned.owner.name));
    if (refusal !== undefined) {
      problems.unshift(refusal);
    } else if (!paused) {
      await objectSync.objects(look, isHeard);
    }
    // Pods are still made: a node starts without the secret, and only a running one can give the keys back.
    if (keys === undefined) {
      const name = nameOf(this.owned.owner, suffixes.keys);
      throw new Error(`the secret ${name} is gone. docs/kubernetes.md says how to get it back from a node`);
    }
    if (!isHeard) {
      return undefined;
    }
    const steps = paused || refusal !== undefined ? [] : [...nextSteps(look.facts)];
    await this.#step(steps, look);
    const gatewayPods = look.pods.filter(({ metadata }) => metadata?.labels?.[labels.part] === "gateway");
    return {
      seen: {
        facts: look.facts,
        pictures: sights.map(({ picture }) => picture),
        writing: sights.flatMap(({ picture, writer }) => (writer ? picture.cluster : [])),
        gateways: objectSync.gateways ?? this.owned.cached("Deployment", suffixes.gateway),
        autoscaler: this.owned.cached("HorizontalPodAutoscaler", suffixes.gateway),
        gatewayProblem: gatewayPods.map(problemOf).find(Boolean),
      },
      problems: [...problems, ...steps.flatMap(({ text }) => this.#failures.get(text)?.text || [])],
      warnings: logins.warnings,
      work: paused
        ? ["Paused"]
        : [...[this.#current?.step ?? [], steps].flat().map(({ text }) => text), ...waits, ...logins.waits],
    };
  }

  async #step(steps: readonly Step[], look: Observation): Promise<void> {
    if (this.#current !== undefined) {
      return;
    }
    // Each new spec can bring new steps that fail. One that is missing only for a moment keeps its pause.
    for (const [text, { retryAtMs }] of this.#failures) {
      const isStale =
        retryAtMs + longestRetryMs < performance.now() && steps.every((each) => each.text !== text);
      if (steps.length === 0 || isStale) {
        this.#failures.delete(text);
      }
    }
    const step = steps.find(
      (each) => !isWait(each) && (this.#failures.get(each.text)?.retryAtMs ?? 0) <= performance.now(),
    );
    if (step === undefined) {
      return;
    }
    const { action, note, text, reason } = step;
    const { count = 0 } = this.#failures.get(text) ?? {};
    if (action === undefined) {
      await this.#rosterStore.write(note?.(look.facts.roster) ?? look.facts.roster);
      this.wake();
    } else {
      this.#current = { step, state: "running" };
      const current = this.#current;
      const done = (): void => {
        current.state = "done";
        this.#failures.delete(text);
      };
      const failed = (error: unknown): void => {
        current.state = "failed";
        // The budget may not have counted the last pod yet.
        const isEarly = error instanceof ApiError && error.status === 429 && count < 3;
        const retryAtMs = performance.now() + Math.min(longestRetryMs, 2_000 * 2 ** count);
        this.#failures.set(text, {
          count: count + 1,
          retryAtMs,
          text: isEarly ? "" : `${text} has failed: ${messageOf(error)}`,
        });
      };
      void perform(action, look, this.owned, this.database)
        .then(done, failed)
        .finally(() => this.wake());
    }
    if (count === 0) {
      this.owned.tell("Normal", reason, text);
    }
  }
}
