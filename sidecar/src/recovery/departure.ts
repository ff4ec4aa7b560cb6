/**
 * A node's part in `quorate leave` (lib/control/src/leave/cutover.ts). First all nodes are held, so that no election
 * follows the leader's shutdown. Then each one stops for good, and keeps its data.
 */

import { nodePaths } from "@quorate/config/node-paths.ts";
import { removalByLeaving } from "@quorate/config/removal.ts";
import type { ReplyOf, RequestOf } from "@quorate/proto/management.ts";
import { askProgram } from "../cluster/cluster-settings.ts";
import { refuse } from "../cluster/record-store.ts";
import type { SidecarNode } from "../sidecar-node.ts";
import type { RemovalWatch } from "./removal-watch.ts";

/** If the command dies before it has stopped the nodes, the cluster can fail over again after this time. */
const holdMs = 120_000;

export class Departure {
  readonly #node: () => SidecarNode;
  readonly #removalWatch: RemovalWatch;
  #held: { readonly into: string; readonly untilMs: number } | undefined;
  /** Earlier attempts have ended, but their requests may still arrive. None of those outlives this process. */
  #current: { readonly into: string; readonly attempt: number } | undefined;
  #lastStep: Promise<unknown> = Promise.resolve();

  constructor(node: () => SidecarNode, removalWatch: RemovalWatch) {
    this.#node = node;
    this.#removalWatch = removalWatch;
  }

  get #heldFor(): string | undefined {
    return this.#held !== undefined && performance.now() < this.#held.untilMs ? this.#held.into : undefined;
  }

  /** Returns why the node takes part in no election. */
  get hold(): string | undefined {
    const into = this.#heldFor;
    return into && `"quorate leave" is handing the database over to ${into}`;
  }

  /** One step at a time, so that an "undo" can't finish after a later "stop". */
  take(request: RequestOf<"leave">): Promise<ReplyOf<"leave">> {
    const reply = this.#lastStep.then(() => this.#takeNow(request));
    this.#lastStep = reply.catch(() => undefined);
    return reply;
  }

  #admit({ step, into, attempt }: RequestOf<"leave">, id: string): void {
    const { leftFor, hold } = this.#removalWatch;
    // An "undo" would revive a node that was removed for another reason.
    if (leftFor === undefined && hold !== undefined) {
      throw refuse(hold);
    }
    const other = leftFor ?? this.#heldFor ?? into;
    if (other !== into) {
      throw refuse(
        `${id} has already given the database to the server in ${other}. If that server is gone, see "Go back" in docs/leave.md`,
      );
    }
    if (step !== "look") {
      if (this.#current?.into === into && attempt < this.#current.attempt) {
        throw refuse(`this request is from a "quorate leave" that has ended`);
      }
      this.#current = { into, attempt: step === "undo" ? attempt + 1 : attempt };
    }
  }

  async #takeNow(request: RequestOf<"leave">): Promise<ReplyOf<"leave">> {
    const { step, into } = request;
    const node = this.#node();
    this.#admit(request, node.config.node.id);
    const leads = node.control?.state === "leader";
    if (step === "hold") {
      this.#held = { into, untilMs: performance.now() + holdMs };
    } else if (step === "stop") {
      // A fast shutdown sends all WAL to the standbys.
      await this.#removalWatch.leave(removalByLeaving(into), leads ? "fast" : "immediate");
    } else if (step === "undo") {
      await this.#undo(node);
    }
    const hasLeft = this.#removalWatch.leftFor !== undefined;
    const shutdown = hasLeft && node.data.exists() ? await this.#lastShutdown(node) : null;
    return { leads, hasLeft, promisedTerm: node.promise?.term ?? 0, shutdown };
  }

  async #undo(node: SidecarNode): Promise<void> {
    const wasHeld = this.#held !== undefined;
    this.#held = undefined;
    if (this.#removalWatch.leftFor !== undefined) {
      await this.#removalWatch.restore();
    } else if (
      wasHeld &&
      node.data.exists() &&
      !node.memory.current.operatorStopped &&
      !node.sleep.isSuspended
    ) {
      await node.supervisor.start(); // a crash during the hold was not followed by a restart
    }
  }

  /** The last checkpoint, if Postgres has ended with it as the leader. */
  async #lastShutdown({ config }: SidecarNode): Promise<ReplyOf<"leave">["shutdown"]> {
    const control = await askProgram(config, "pg_controldata", ["-D", nodePaths(config.dir).data]);
    const field = (name: string): string => new RegExp(`^${name}: +(.+)`, "m").exec(control)?.[1] ?? "";
    return field("Database cluster state") === "shut down"
      ? { term: Number(field("Latest checkpoint's TimeLineID")), lsn: field("Latest checkpoint location") }
      : null;
  }
}
