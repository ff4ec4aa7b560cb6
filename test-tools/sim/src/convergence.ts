/** Whether a simulated cluster has healed: every node follows the leader and has its log. */
import type { Ruleset } from "@quorate/consensus";
import { lastLsn } from "./log.ts";
import type { Machine } from "./node-host.ts";

type Machines = ReadonlyMap<string, Machine>;

export function hasConverged(machines: Machines, leader: Machine | null): boolean {
  const records = leader?.postgres?.disk.records;
  const ruleset = leader?.postgres?.appliedRuleset ?? null;
  if (
    leader === null ||
    records === undefined ||
    ruleset === null ||
    !cohortSettled(machines, leader, ruleset)
  ) {
    return false;
  }
  for (const machine of machines.values()) {
    const { postgres, disk } = machine;
    if (machine === leader) {
      continue;
    }
    const follows = postgres?.receiver?.streaming === true && postgres.receiver.leader === leader.id;
    const last = disk?.records.at(-1);
    if (!follows || last === undefined || records[last.index] !== last || records.length - last.index > 30) {
      return false;
    }
  }
  return true;
}

/** No change of the rules is left half done, and every counted node still has the life that was counted. */
function cohortSettled(machines: Machines, leader: Machine, ruleset: Ruleset): boolean {
  if (ruleset.intent !== undefined || leader.postgres?.leading?.pending !== null) {
    return false;
  }
  return ruleset.cohort.every(({ id, incarnation }) => machines.get(id)?.incarnation === incarnation);
}

export function describeMachines(machines: Machines, leader: Machine | null): string {
  const rules = leader?.postgres?.appliedRuleset;
  const unfinished = rules?.intent === undefined ? "" : `ruleset ${rules.version} is a step only; `;
  const nodes = [...machines.values()]
    .map((machine) => {
      const { postgres, disk } = machine;
      return `${machine.id} ${postgres?.state ?? "down"} ${lastLsn(disk?.records ?? [])} promised ${machine.promisedTerm}`;
    })
    .join("; ");
  return `${unfinished}${nodes}`;
}
