/** What `cluster recover` does when the elections of the recovery fail, too: it says why, and tries the next node. */
import type { RecordedRecovery } from "@quorate/config/cluster-record.ts";
import { failedElections, termsOf } from "@quorate/consensus/internal/era-witnesses.ts";
import { manage } from "@quorate/proto/management.ts";
import type { Shard } from "../deployment/deployment.ts";
import { takeSightings } from "../deployment/observe.ts";
import { say } from "../report.ts";
import { pictureOf } from "../status/cluster-status.ts";
import { quoteOf } from "../status/no-leader.ts";

export class Attempts {
  readonly #cluster: Shard;
  readonly #address: string;
  /** Each node gets one turn, because every attempt uses up many terms. */
  readonly #tried = new Set<string>();

  /** `address` is that of the node which plans. */
  constructor(cluster: Shard, address: string) {
    this.#cluster = cluster;
    this.#address = address;
  }

  /** Returns why the recovery has no leader yet, or nothing while its elections haven't failed. */
  async look(recovery: RecordedRecovery): Promise<string[]> {
    const sightings = await takeSightings(this.#cluster);
    const terms = sightings.flatMap(({ status }) => (status === undefined ? [] : termsOf(status)));
    if (failedElections(terms, recovery.term) === 0) {
      return [];
    }
    const { nodes } = pictureOf(this.#cluster.file.cluster, sightings);
    const founders = nodes.filter(({ id }) => ![...recovery.empty, ...recovery.lost].includes(id));
    const ids = founders.map(({ id }) => id);
    const quotes = founders.flatMap(quoteOf);
    const next = recovery.witnesses === undefined ? undefined : await this.#beginNext(recovery, ids);
    if (next === undefined) {
      const cure = "If you remove the cause there, the recovery finishes by itself.";
      return [`the elections of ${ids.join(", ")} fail. ${cure}`, ...quotes];
    }
    say([`${ids.join(", ")} can't lead, so ${next} is tried, whose log is as new.`, ...quotes].join(" "));
    return [];
  }

  /** A refusal is no error here: a node that crashes is ready for the comparison of logs only now and then. */
  async #beginNext({ lost }: RecordedRecovery, failed: readonly string[]): Promise<string | undefined> {
    for (const id of failed) {
      this.#tried.add(id);
    }
    const plan = await manage(this.#address, "planRecovery", {}).catch(() => undefined);
    const isNew = plan?.stage === "possible" && !plan.survivors.some((id) => this.#tried.has(id));
    if (!isNew || plan.witnesses === undefined) {
      return undefined;
    }
    const begun = await manage(this.#address, "beginRecovery", { lost, isLossless: true }).catch(
      () => undefined,
    );
    return begun?.survivors.join(", ");
  }
}
