/**
 * Preferred leaders and a paused failover in an ordinary world. Nodes learn of the pause at different times, and count it
 * down on their own clocks. The first orchestrator's desk stands in for the leader's sidecar, which hands over.
 */
import { initialReturn, type Leadership, leaderOf, type NodeId, stepReturn } from "@quorate/consensus";
import type { Random } from "@quorate/lab/random.ts";
import type { Status } from "./machine-status.ts";
import type { LeadershipPlan, WorldPlan } from "./script.ts";
import { simDetectorOptions } from "./sim-options.ts";
import type { World } from "./world.ts";

const lookMs = 100;

export function withLeadership(plan: WorldPlan, random: Random): WorldPlan {
  const atMs = random.between(0, plan.safetyMs);
  const lateMs = Object.fromEntries(plan.nodes.map(({ id }) => [id, random.pick([0, 0, 50, 1_500])]));
  const leadership: LeadershipPlan = {
    ...(random.chance(0.5) && { zone: random.pick(plan.nodes).zone }),
    priorities: Object.fromEntries(plan.nodes.map(({ id }) => [id, random.below(3)])),
    returnAfterMs: random.pick([0, 100, 400]),
    ...(random.chance(0.6) && { pause: { atMs, ms: random.between(200, 4_000), lateMs } }),
  };
  return { ...plan, automatic: true, leadership };
}

export class LeadershipDesk {
  readonly #world: World;
  /** By each node's clock. */
  readonly #learntAtMs = new Map<string, number>();
  /** The place of each Postgres in it stands for its pid. */
  readonly #runs: object[] = [];
  #state = initialReturn;
  /** Returns that were begun. */
  readonly returns: { readonly to: NodeId; readonly atMs: number }[] = [];

  constructor(world: World) {
    this.#world = world;
  }

  /** The status with what that node knows. */
  told(from: string, status: Status): Status {
    const { plan, queue } = this.#world;
    if (plan.leadership === undefined) {
      return status;
    }
    const { pause, job: _, ...preference } = plan.leadership;
    let leadership: Leadership = { ...preference, version: 1 };
    if (pause !== undefined && queue.nowMs >= pause.atMs + (pause.lateMs?.[from] ?? 0)) {
      const ownMs = this.#world.clock(from).monotonicMs(queue.nowMs);
      const learntAtMs = this.#learntAtMs.get(from) ?? ownMs;
      this.#learntAtMs.set(from, learntAtMs);
      leadership = {
        ...preference,
        version: 2,
        pause: { id: "p", leftMs: Math.max(0, learntAtMs + pause.ms - ownMs) },
      };
    }
    const postgres = this.#world.machines.get(from)?.postgres ?? null;
    if (postgres !== null && !this.#runs.includes(postgres)) {
      this.#runs.push(postgres);
    }
    const pid = postgres === null ? null : this.#runs.indexOf(postgres);
    return { ...status, view: { ...status.view, leadership, pid } };
  }

  /** Again and again, from now on. */
  look(): void {
    const { plan, queue, orchestrators } = this.#world;
    const desk = orchestrators[0]?.desk;
    if (plan.leadership === undefined || desk === undefined) {
      return;
    }
    queue.after(lookMs, () => this.look());
    const observation = desk.observation;
    const own = leaderOf(observation)?.id;
    if (own === undefined) {
      return;
    }
    const { job } = plan.leadership;
    const busy =
      job !== undefined && queue.nowMs >= job.fromMs && queue.nowMs < job.toMs ? "a job runs" : null;
    const { state, step } = stepReturn(
      this.#state,
      { observation, own, busy, attempts: this.returns.length },
      simDetectorOptions,
    );
    this.#state = state;
    if (step.kind === "handOver" && desk.switchover(step.to)) {
      this.#world.note(`the leadership returns: ${step.reason}`);
      this.returns.push({ to: step.to, atMs: queue.nowMs });
      this.#state = initialReturn;
    }
  }
}
