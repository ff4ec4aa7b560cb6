/**
 * What sidecar/src/recovery/ does around the decisions of era.ts and era-plan.ts, over the simulated network: it surveys
 * the nodes, passes the record on, and holds the election.
 */
import {
  canFulfil,
  cohortIds,
  type Era,
  type EraPlan,
  isChosen,
  lsn,
  type NodeId,
  type NodeView,
  type Position,
  planEra,
  proposeEra,
  type Remnant,
  term,
  withLife,
} from "@quorate/consensus";
import { type FencedLog, whyNotNewest } from "@quorate/consensus/era-witnesses.ts";
import { Random } from "@quorate/lab/random.ts";
import { type LogRecord, lastLsn, lastTerm } from "../log.ts";
import type { Machine } from "../node-host.ts";
import type { Postgres } from "../postgres.ts";
import type { Disk } from "../postgres-types.ts";
import type { World } from "../world.ts";

const askMs = 120;
const hearsMs = 300;

function commits(id: NodeId, { state, ruleset, followers }: NodeView): boolean {
  const rule = ruleset?.leaders.get(id);
  const heard = followers.flatMap(({ node, member, replyAgeMs }) =>
    member && replyAgeMs < hearsMs ? node : [],
  );
  return state === "leader" && rule !== undefined && canFulfil(rule, new Set([id, ...heard]));
}

/** A status knows where the log ends only in some states. */
type Sight = NodeView & { readonly ledTerm: number; readonly position: Position | null };

const positionOf = ({ records, flushed }: Disk): Position => ({
  term: term(lastTerm(records, flushed)),
  lsn: lsn(lastLsn(records, flushed)),
});

/** The applied one, and those in the rest of the log. */
function rulesetRecords({ disk, applied }: Postgres): LogRecord[] {
  const all = disk.records.slice(0, disk.flushed).filter(({ body }) => body.kind === "ruleset");
  return all.slice(
    Math.max(
      0,
      all.findLastIndex(({ index }) => index < applied),
    ),
  );
}

function sightOf(machine: Machine): Sight {
  const { postgres } = machine;
  const view = machine.view();
  const isKnown = postgres !== null && postgres.state !== "follower";
  const ledTerm = postgres === null ? 0 : (rulesetRecords(postgres)[0]?.term ?? 0);
  return { ...view, ledTerm, position: isKnown ? positionOf(postgres.disk) : null };
}

/** Undefined until its Postgres has been fenced by the era. */
function fencedLogOf(machine: Machine): FencedLog | undefined {
  const { id, era, postgres } = machine;
  if (era === undefined || postgres === null || postgres.fenceTerm < era.term) {
    return undefined;
  }
  const rulesets = rulesetRecords(postgres).flatMap(({ body }) =>
    body.kind === "ruleset" ? body.ruleset : [],
  );
  return {
    id,
    era,
    rulesets,
    position: positionOf(postgres.disk),
    incarnation: machine.view().incarnation ?? null,
  };
}

function remnantOf(id: NodeId, view: Sight, era: Era | undefined): Remnant {
  const { postgres, receiver, leader, promisedTerm, ledTerm, position, incarnation = null } = view;
  const kind =
    postgres === "absent" || postgres === "cloning" ? "empty" : postgres === "running" ? "ready" : "down";
  const streams = receiver?.state === "streaming" && receiver.lastMessageAgeMs < hearsMs;
  const hears = (streams && leader) || undefined;
  const log = { promisedTerm, ledTerm, position };
  return { id, kind, incarnation, aside: [], commits: commits(id, view), ...log, hears, era };
}

export class EraDesk {
  readonly #world: World;
  readonly #random: Random;
  /** What operators have agreed to. */
  readonly begun: (EraPlan & { kind: "possible"; region: string | undefined; term: number })[] = [];
  /** When each machine has stored each era. */
  readonly storedAtMs = new Map<string, number>();
  /** After a machine has stored something: the moments at which a kill matters most. */
  onStored: (machine: Machine) => void = () => undefined;

  constructor(world: World) {
    this.#world = world;
    this.#random = Random.stream(world.plan.seed, "eras");
    for (const machine of world.machines.values()) {
      this.#tick(machine);
    }
  }

  /** All nodes at once. `use` gets the answers that have come in time, unless the asker has died. */
  #ask<T>(from: Machine, read: (to: Machine) => T, use: (answers: Map<NodeId, T>) => void): void {
    const { network, machines, queue } = this.#world;
    const answers = new Map([[from.id, read(from)]]);
    for (const to of machines.values()) {
      const answer = (): void => {
        if (to !== from && to.sidecarUp) {
          const value = read(to);
          network.datagram(to.id, from.id, () => answers.set(to.id, value), false);
        }
      };
      network.datagram(from.id, to.id, answer, false);
    }
    queue.after(this.#random.between(15, askMs), () => from.sidecarUp && use(new Map(answers)));
  }

  #store(machine: Machine, era: Era | undefined): void {
    const before = machine.era;
    if (era !== undefined) {
      machine.takeEra(era);
    }
    if (machine.era !== before) {
      if (machine.era?.term !== before?.term) {
        this.storedAtMs.set(machine.id, this.#world.queue.nowMs);
      }
      this.onStored(machine);
    }
  }

  /** `region promote`, or without a region `cluster recover`. */
  command(at: Machine, region: string | undefined): void {
    if (at.sidecarUp) {
      const withEras = (views: Map<NodeId, Sight>): void =>
        this.#ask(
          at,
          ({ era }) => era,
          (eras) => this.#decide(at, region, views, eras),
        );
      this.#ask(at, sightOf, withEras);
    }
  }

  #decide(
    at: Machine,
    region: string | undefined,
    views: ReadonlyMap<NodeId, Sight>,
    eras: ReadonlyMap<NodeId, Era | undefined>,
  ): void {
    const { plan, machines } = this.#world;
    const nodes = plan.nodes.map(({ id }): Remnant => {
      const view = views.get(id);
      return view !== undefined && eras.has(id) ? remnantOf(id, view, eras.get(id)) : { id, kind: "silent" };
    });
    const [ahead] = [...views]
      .flatMap(([id, view]) => (eras.has(id) ? view : []))
      .sort((a, b) => (b.ruleset?.version ?? 0) - (a.ruleset?.version ?? 0));
    const rulesets = [ahead?.ruleset ?? [], ahead?.pending ?? []].flat();
    const verdict = planEra(rulesets, nodes, region);
    this.#world.note(`${at.id} plans for ${region}: ${"reason" in verdict ? verdict.reason : verdict.kind}`);
    const advised =
      "reason" in verdict ? /"quorate region promote (\w+)"/.exec(verdict.reason)?.[1] : undefined;
    if (advised !== undefined) {
      this.command(at, advised);
    }
    // Nothing keeps two recoveries of one region apart, so the operator makes sure that its other machines are off.
    const isOff = (id: NodeId): boolean =>
      !machines.get(id)?.up || plan.nodes.some((each) => each.id === id && each.region === "a");
    if (verdict.kind === "possible" && (region !== undefined || verdict.lost.every(isOff))) {
      const founders = plan.nodes
        .filter(({ id }) => verdict.survivors.includes(id))
        .map((member) => withLife(member, null, views.get(member.id)?.incarnation));
      const era = proposeEra({ rulesets, nodes, region, founders, witnesses: verdict.witnesses });
      this.#world.note(`${at.id} proposes era ${era.term} of ${verdict.survivors}`);
      this.begun.push({ ...verdict, region, term: era.term });
      this.#store(at, era);
    }
  }

  #tick(machine: Machine): void {
    this.#world.queue.after(this.#random.between(40, 160), () => this.#tick(machine));
    const { era } = machine;
    if (!machine.sidecarUp) {
      return;
    }
    if (era?.stage === "proposed") {
      this.#offer(machine, era);
    } else if (this.#random.chance(0.15)) {
      const take = (eras: Map<NodeId, Era | undefined>): void => {
        for (const each of eras.values()) {
          this.#store(machine, each);
        }
      };
      this.#ask(machine, (each) => each.era, take);
    }
    if (era?.stage === "chosen") {
      this.#finish(machine, era);
    }
  }

  #offer(machine: Machine, era: Era): void {
    const offer = (to: Machine): Era | undefined => {
      this.#store(to, [...cohortIds(era.first), ...(era.witnesses ?? [])].includes(to.id) ? era : undefined);
      return to.era;
    };
    this.#ask(machine, offer, (stored) => {
      for (const each of stored.values()) {
        this.#store(machine, each);
      }
      const choose = (): void => this.#store(machine, { ...era, stage: "chosen" });
      const compare = (logs: Map<NodeId, FencedLog | undefined>): void => {
        if (
          whyNotNewest(
            era,
            [...logs.values()].flatMap((log) => log ?? []),
          ) === null
        ) {
          choose();
        }
      };
      if (!isChosen(era, (id) => stored.get(id))) {
        return;
      }
      if (era.witnesses === undefined) {
        choose();
      } else {
        this.#ask(machine, fencedLogOf, compare);
      }
    });
  }

  #finish(machine: Machine, era: Era): void {
    const { machines, orchestrators, plan } = this.#world;
    const view = machine.view();
    const isInEra = ({ ruleset }: NodeView): boolean => (ruleset?.version ?? 0) >= era.first.version;
    if (isInEra(view) && commits(machine.id, view)) {
      this.#store(machine, { ...era, stage: "done" });
      return;
    }
    const founders = cohortIds(era.first).flatMap((id) => machines.get(id) ?? []);
    if (machine !== founders[0]) {
      return;
    }
    const region = plan.nodes.find(({ id }) => id === machine.id)?.region;
    const offer = (to: Machine): NodeView => {
      this.#store(to, founders.includes(to) ? era : undefined);
      return to.view();
    };
    this.#ask(machine, offer, (views) => {
      if (
        founders.every(({ id }) => views.has(id)) &&
        !founders.some(({ id }) => isInEra(views.get(id) ?? view))
      ) {
        const highestTerm = term(
          Math.max(era.term, ...founders.map(({ id }) => views.get(id)?.promisedTerm ?? 0)),
        );
        const request = { era: era.first, rulesets: [era.first], highestTerm };
        orchestrators[region === "a" ? 0 : 1]?.begin("an era begins", request);
      }
    });
  }
}
