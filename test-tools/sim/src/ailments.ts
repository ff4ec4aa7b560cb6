/**
 * Worlds with one ailment that doesn't go away by itself: a server runs, but accepts no connection, has a slow disk, or
 * has lost WAL. Before anything heals, the cluster must have cured it, or left it alone where no cure is safe.
 */

import { type Check, type CohortNode, canFulfil, sessionsCheck } from "@quorate/consensus";
import { Random } from "@quorate/lab/random.ts";
import { lastLsn, lastTerm } from "./log.ts";
import type { Machine } from "./node-host.ts";
import { type Ailment, ailments, type WorldPlan } from "./script.ts";
import { quietWorld } from "./storms.ts";
import { World } from "./world.ts";

const beginsAtMs = 3_000;
/** A node notices within this time that it accepts no session. It is shorter than the delay of the leader's row. */
const noticeMs = 2_000;
const slowFlushMs = 700;

export function ailmentOf(seed: number, random: Random, nodes: readonly CohortNode[]): WorldPlan {
  return {
    ...quietWorld(seed, nodes, 0),
    automatic: true,
    pace: "calm",
    clockRates: {},
    leaseMs: 0,
    heartbeatMs: 150,
    thinkMs: random.pick([60, 300]),
    reads: 0.2,
    safetyMs: 22_000,
    ailment: ailments[seed % ailments.length] ?? "no sessions",
    steps: [],
  };
}

const passed: Check = { name: sessionsCheck, state: "ok", stops: [], reason: "", mend: "" };
const failed: Check = { ...passed, state: "failed", stops: ["lead", "serve"], reason: "no shared memory" };

/** Returns what is wrong at the end of the safety phase, or null. */
type Verdict = () => string | null;

type WalLoss = {
  /** If its sidecar restarts too, nobody can tell damaged WAL from a disk that was restored from a snapshot. */
  readonly sidecarToo: boolean;
  /** Pages that the lost records changed are on disk, so the server can't become consistent without those records. */
  readonly isNeeded?: boolean;
};

export class AilingWorld extends World {
  readonly #random: Random;
  /** What each run of Postgres that accepts no connection has noticed of that. */
  readonly #noticed = new Map<object | null, Check>();
  #isSlow: (machine: Machine) => boolean = () => false;
  #ioMegabytesPerSecond: (machine: Machine) => number = () => 0;

  constructor(plan: WorldPlan, ailment: Ailment, keepTrace = false) {
    super(plan, keepTrace);
    this.#random = Random.stream(plan.seed, "ailment");
    for (const machine of this.machines.values()) {
      machine.health = () => ({
        checks: [this.#noticed.get(machine.postgres) ?? passed],
        delays: {
          processorMs: 0,
          diskMs: 0,
          flushMs: this.#isSlow(machine) ? slowFlushMs : 0,
          ioMegabytesPerSecond: this.#ioMegabytesPerSecond(machine),
        },
      });
    }
    this.queue.at(beginsAtMs, () => {
      const leader = this.leader() ?? this.checker.fail("I8", "no leader in a calm world");
      this.note(`--- ${ailment}`);
      const verdict = this.#begin(ailment, leader);
      this.queue.at(plan.safetyMs - 1, () => {
        const wrong = verdict();
        if (wrong !== null) {
          this.checker.fail("cure", `${ailment}: ${wrong}`);
        }
      });
    });
  }

  #begin(ailment: Ailment, leader: Machine): Verdict {
    const all = [...this.machines.values()];
    const [one = leader, other = leader] = this.#random.shuffle(all.filter((each) => each !== leader));
    const before = this.checker.elections;
    const elections = (wanted: number): string | null =>
      this.checker.elections - before === wanted
        ? null
        : `${this.checker.elections - before} elections instead of ${wanted}`;
    const allServe = (): string | null =>
      all.some((each) => each.acceptsNone) ? "a server still accepts no connection" : null;
    const isReplaced = (): string | null => (this.leader() === leader ? `${leader.id} still leads` : null);
    switch (ailment) {
      case "no sessions":
        this.#refuse([leader], this.#random.chance(0.5) ? { ...failed, cure: "restart" } : failed);
        return () => isReplaced() ?? allServe() ?? elections(1);
      case "no sessions on a follower":
        this.#refuse([one], { ...failed, cure: "restart" });
        return () => allServe() ?? elections(0);
      case "no sessions anywhere":
        this.#refuse(all, { ...failed, cure: "restart" });
        return allServe;
      case "no sessions anywhere, and no cure":
        this.#refuse(all, failed);
        return () => elections(0);
      case "a source that serves no fetch":
        return this.#failOver(leader, one, other);
      case "a slow disk":
        this.#isSlow = (machine) => machine === leader;
        return () => isReplaced() ?? elections(1);
      case "slow disks everywhere":
        this.#isSlow = () => true;
        return () => elections(0);
      case "a load that slows every leader":
        this.#isSlow = (machine) => machine === this.leader();
        return () => elections(1);
      case "a large sort":
        this.#isSlow = (machine) => machine === leader;
        this.#ioMegabytesPerSecond = (machine) => (machine === leader ? 80 : 1);
        return () => elections(0);
      case "a slow disk under a replicated load":
        this.#isSlow = (machine) => machine === leader;
        this.#ioMegabytesPerSecond = () => 10;
        return () => isReplaced() ?? elections(1);
      case "damaged WAL":
        this.#loseWal(one, { sidecarToo: this.#random.chance(0.5) });
        return () => this.#whyIgnored(one) ?? elections(1);
      case "damaged WAL, and a follower is gone":
        this.#loseWal(one, { sidecarToo: false });
        other.powerCut();
        return () => this.#whyIgnored(one);
      case "an older disk, and a follower is gone":
        this.#loseWal(one, { sidecarToo: true });
        other.powerCut();
        return () => elections(0);
      case "an inconsistent follower":
        this.#loseWal(one, { sidecarToo: this.#random.chance(0.5), isNeeded: true });
        return () => this.#whyIgnored(one) ?? elections(1);
      case "an inconsistent leader that misses the election":
        this.#loseWal(leader, { sidecarToo: false, isNeeded: true });
        leader.powerCut();
        this.queue.after(this.#random.between(4_000, 6_000), () => leader.boot());
        return () => isReplaced() ?? this.#whyIgnored(leader) ?? elections(1);
      case "an inconsistent leader, and a follower is gone":
        this.#loseWal(leader, { sidecarToo: this.#random.chance(0.5), isNeeded: true });
        other.powerCut();
        return () => this.#whyIgnored(leader);
      case "an inconsistent leader, whose last commits are on a follower that is gone":
        this.network.block(leader.id, other.id);
        this.queue.after(400, () => {
          this.#loseWal(leader, { sidecarToo: false, isNeeded: true });
          one.powerCut();
          this.network.unblock(leader.id, other.id);
        });
        return () => null;
      case "an inconsistent leader that is the operator's candidate":
        this.#loseWal(leader, { sidecarToo: false, isNeeded: true });
        return this.#insistOn(leader);
      case "a half-blind orchestrator":
        this.#blind([leader, ...(this.#random.chance(0.3) ? [one] : [])], this.#random.chance(0.7));
        return () => elections(0);
      case "an orchestrator that misses a leader change":
        this.#blind([one], false, this.orchestrators.slice(1));
        this.queue.after(1_500, () => this.orchestrators[0]?.begin("an operator", { candidate: one.id }));
        return () => (this.leader() === one ? elections(1) : `${one.id} doesn't lead`);
      case "a sidecar that is dead for good":
        leader.crashSidecar();
        this.#blind([leader], true);
        this.queue.after(12_000, () => leader.crashPostgres());
        return () => (this.leader() === null ? "no node leads" : elections(1));
      default:
        return ailment satisfies never;
    }
  }

  /** The orchestrators no longer hear these nodes. Those that restart have never heard them. */
  #blind(machines: readonly Machine[], restart: boolean, orchestrators = this.orchestrators): void {
    for (const orchestrator of orchestrators) {
      for (const { id } of machines) {
        this.network.block(id, orchestrator.name);
      }
      if (restart) {
        orchestrator.crash();
        this.queue.after(this.#random.between(50, 3_000), () => orchestrator.start());
      }
    }
  }

  /** A leader that a quorum hears is not replaced for silence. In these worlds no report is late, so an orchestrator has no excuse. */
  protected override replacesLeader(by: string): void {
    const leader = this.leader();
    if (leader === null || this.network.open(leader.id, by)) {
      return;
    }
    const { followers, ruleset } = leader.view();
    const hearing = followers.filter(({ replyAgeMs }) => replyAgeMs < 2 * this.plan.heartbeatMs);
    const rule = ruleset?.leaders.get(leader.id);
    if (rule !== undefined && canFulfil(rule, new Set([leader.id, ...hearing.map(({ node }) => node)]))) {
      this.checker.fail(
        "heard",
        `${by} replaces ${leader.id}, which it doesn't hear, although a quorum does`,
      );
    }
  }

  /** Until each of them restarts. Connections that exist continue. */
  #refuse(machines: readonly Machine[], check: Check): void {
    for (const machine of machines) {
      const { postgres } = machine;
      machine.refuseConnections();
      this.queue.after(this.#random.between(0, noticeMs), () => this.#noticed.set(postgres, check));
    }
  }

  /** The old leader has the longest log, the operator's candidate the shortest, and no check has failed yet. */
  #failOver(leader: Machine, candidate: Machine, other: Machine): Verdict {
    const [operator] = this.orchestrators;
    leader.refuseConnections();
    this.network.slow(leader.id, other.id, 80);
    this.network.slow(leader.id, candidate.id, 400);
    // So that the old leader's report is never too late to count.
    this.network.slow(operator?.name ?? "", candidate.id, 30);
    return this.#insistOn(candidate);
  }

  /** Only an operator changes the leader, and tries three times. */
  #insistOn(candidate: Machine): Verdict {
    const [operator] = this.orchestrators;
    for (const orchestrator of this.orchestrators) {
      orchestrator.automatic = false;
    }
    let attempts = 0;
    const tryAgain = (): void => {
      if (this.leader() !== candidate && attempts < 3 && operator?.idle === true) {
        attempts += Number(operator.begin("an operator fails over", { candidate: candidate.id }));
      }
      this.queue.after(100, () => this.healed || tryAgain());
    };
    this.queue.after(600, tryAgain);
    return () => (this.leader() === candidate ? null : `${candidate.id} doesn't lead after three attempts`);
  }

  #loseWal(machine: Machine, { sidecarToo, isNeeded = false }: WalLoss): void {
    const applied = machine.postgres?.applied ?? 0;
    machine.crashPostgres();
    const { disk } = machine;
    if (disk !== null) {
      disk.lostUpTo = { term: lastTerm(disk.records, applied), lsn: lastLsn(disk.records, applied) };
      disk.records.length = (isNeeded ? applied : disk.records.length) - 3;
      disk.flushed = disk.records.length;
      disk.limit = isNeeded ? applied : Math.min(disk.limit, disk.flushed);
    }
    if (sidecarToo) {
      machine.crashSidecar();
      this.queue.after(50, () => machine.startSidecar());
    }
  }

  #whyIgnored({ id }: Machine): string | null {
    const leader = this.leader();
    const counts = leader?.view().followers.some(({ node, ignored }) => node === id && !ignored);
    return counts === true || leader?.id === id ? null : `${id} doesn't count`;
  }
}
