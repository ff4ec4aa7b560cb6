/** One shard, while somebody looks and its nodes stay the same. */
import { type Logger, messageOf } from "@quorate/common";
import { failedChecks, isChecked } from "@quorate/consensus";
import type { Shard } from "@quorate/control/deployment/deployment.ts";
import type { ClusterPicture, Sighting } from "@quorate/control/status/cluster-status.ts";
import { collectEvents } from "@quorate/control/status/events.ts";
import { followPicture } from "@quorate/control/status/watch.ts";
import { readRuleset } from "@quorate/proto/coordination/coordinator-shell.ts";
import type { ShardDetails, ShardView, Story } from "@quorate/web/api.ts";
import { detailsOf } from "./details.ts";
import { recent } from "./recent.ts";
import { holdOf, provenMargin, shardView, workingOf, writesOf } from "./shard-view.ts";
import { storiesOf } from "./stories.ts";

export type Known = { view?: ShardView; details?: ShardDetails; stories?: readonly Story[] };

const drawMs = 50;
const maxEvents = 300;
/** Nodes that change their leader have better things to do than to answer us. */
const sparingMs = 5_000;
const settleMs = 1_000;
const maxPutOffMs = 15_000;

export class ShardWatch {
  readonly known: Known;
  readonly stop: () => void;
  /** Asks what the nodes don't tell by themselves, if that is due. */
  readonly ask: () => void;
  #picture: ClusterPicture | undefined;
  #shape = "";
  #wroteAtMs = Number.NEGATIVE_INFINITY;
  #changedAtMs = 0;
  #waitsSinceMs: number | undefined;

  /** `changed` is for what must be shown at once, not for positions in the log. */
  constructor(cluster: Shard, before: Known, changed: () => void, log: Logger) {
    this.known = { ...before };
    const details = recent(async () => {
      if (this.#picture !== undefined) {
        this.known.details = await detailsOf(cluster, this.#picture);
        changed();
      }
    });
    const stories = recent(async () => {
      const events = await collectEvents(cluster, maxEvents).catch(() => undefined);
      this.known.stories =
        events === undefined ? (this.known.stories ?? []) : storiesOf(cluster.file.cluster, events.all);
      changed();
    });
    let askedAtMs = Number.NEGATIVE_INFINITY;
    this.ask = () => {
      const nowMs = performance.now();
      const hasSettled =
        this.known.view?.writes === "yes"
          ? nowMs - this.#changedAtMs > settleMs
          : nowMs - this.#wroteAtMs > sparingMs;
      if (this.#picture !== undefined && (hasSettled || nowMs - askedAtMs > maxPutOffMs)) {
        askedAtMs = nowMs;
        const isCalm = nowMs - this.#changedAtMs > 5_000;
        Promise.all([details(isCalm ? 5_000 : 1_500), stories(isCalm ? 15_000 : 1_500)]).catch(
          (error: unknown) => log.warn(`the page lacks details: ${messageOf(error)}`),
        );
      }
    };
    this.stop = followPicture(
      cluster,
      (picture, sightings) => this.#see(picture, sightings) && changed(),
      drawMs,
    );
  }

  #see(picture: ClusterPicture, sightings: readonly Sighting[]): boolean {
    const nowMs = performance.now();
    const { leader, term, nodes } = picture;
    const text = sightings
      .map(({ status }) => status?.ruleset)
      .find((each) => each?.version === picture.ruleset?.version);
    const ruleset = text ? readRuleset(text) : undefined;
    const leading = sightings.find(({ id }) => id === leader)?.status;
    const isStalled = (leading?.waiting ?? 0) > 0 && picture.commitLsn === this.#picture?.commitLsn;
    this.#waitsSinceMs = isStalled ? (this.#waitsSinceMs ?? nowMs) : undefined;
    const seen = {
      picture,
      ruleset,
      followers: leading?.followers ?? [],
      hold: holdOf(leading, nowMs - (this.#waitsSinceMs ?? nowMs)),
    };
    const writes = writesOf(seen, nowMs - this.#wroteAtMs);
    const working = workingOf(seen);
    const fitness = nodes.map((node) => `${isChecked(node)} ${failedChecks(node).map(({ stops }) => stops)}`);
    const shape = [
      writes,
      term,
      ruleset?.version,
      ...working,
      ...nodes.map(({ role }) => role),
      fitness,
    ].join();
    const isNew = shape !== this.#shape;
    let margin = this.known.view?.margin ?? null;
    if (isNew) {
      margin = writes === "yes" || writes === "stuck" ? provenMargin(seen) : null;
      this.#changedAtMs = nowMs;
    }
    this.#wroteAtMs = ["yes", "stuck", "suspended"].includes(writes) ? nowMs : this.#wroteAtMs;
    this.#shape = shape;
    this.#picture = picture;
    this.known.view = shardView(seen, writes, margin, Date.now());
    return isNew;
  }
}
