/** What `cluster recover` does when the elections of the recovery fail, too: it says why, and tries the next node. */
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import { failedElections, termsOf } from "@quorate/consensus/era-witnesses.ts";
import { manage, type ReplyOf } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { takeSightings } from "../deployment/observe.ts";
import { say } from "../report.ts";
import { pictureOf } from "../status/cluster-status.ts";
import { quoteOf } from "../status/no-leader.ts";

type Plan = ReplyOf<"planRecovery">;

const firstRoundMs = 30_000;

export class Attempts {
  readonly #cluster: Shard;
  readonly #address: string;
  /** Each node gets one turn in a round. A later round finds a node that the operator has repaired meanwhile. */
  readonly #tried = new Set<string>();
  /** The rounds get ever longer, because each attempt uses up many terms. */
  #roundMs = firstRoundMs;
  #roundBeganMs = performance.now();

  /** `address` is that of the node which plans. */
  constructor(cluster: Shard, address: string) {
    this.#cluster = cluster;
    this.#address = address;
  }

  /** Returns why the recovery has no leader yet, or nothing while it only needs time. */
  async look(recovery: RecordedRecovery): Promise<string[]> {
    const isFounder = ({ id }: { readonly id: string }): boolean =>
      ![...recovery.empty, ...recovery.lost].includes(id);
    const sightings = await takeSightings(this.#cluster);
    const founders = pictureOf(this.#cluster.file.cluster, sightings).nodes.filter(isFounder);
    const statuses = sightings.filter(isFounder).flatMap(({ status }) => status ?? []);
    const isDown = statuses.some(({ postgres }) => postgres === "crashed" || postgres === "failed");
    const isFailing = failedElections(statuses.map(termsOf), recovery.term) > 0;
    // Elections also fail while a node reads a long log, and one that is under way may succeed.
    const rests = statuses.every(({ state, position }) => state === "fenced" && position !== null);
    const ids = founders.map(({ id }) => id);
    const quotes = founders.flatMap(quoteOf);
    const next = isFailing && rests ? await this.#beginNext(recovery, ids) : undefined;
    if (next !== undefined) {
      say(
        [`${ids.join(", ")} can't lead, so ${next} is tried, which has every commit, too.`, ...quotes].join(
          " ",
        ),
      );
      return [];
    }
    const cure = "If you remove the cause, the recovery finishes by itself.";
    return isDown || (isFailing && quotes.length > 0)
      ? [`${ids.join(", ")} can't lead yet. ${cure}`, ...quotes]
      : [];
  }

  /** A refusal is no error here: a node that crashes is ready for the comparison of logs only now and then. */
  async #beginNext(
    { lost, witnesses }: RecordedRecovery,
    failed: readonly string[],
  ): Promise<string | undefined> {
    if (performance.now() - this.#roundBeganMs >= this.#roundMs) {
      this.#tried.clear();
      this.#roundBeganMs = performance.now();
      this.#roundMs *= 2;
    }
    for (const id of failed) {
      this.#tried.add(id);
    }
    const newFounderOf = (plan: Plan | undefined, stage: Plan["stage"]): string | undefined =>
      plan?.stage === stage && plan.witnesses !== undefined
        ? plan.survivors.find((id) => !this.#tried.has(id))
        : undefined;
    const refused = (): undefined => undefined;
    const plan = witnesses && (await manage(this.#address, "planRecovery", {}).catch(refused));
    if (newFounderOf(plan, "possible") === undefined) {
      return undefined;
    }
    const begun = await manage(this.#address, "beginRecovery", { lost, isLossless: true }).catch(refused);
    const next = newFounderOf(begun, "begun");
    if (next !== undefined) {
      this.#tried.add(next);
    }
    return next;
  }
}
