/**
 * Pure: what a load knows about its latest units of work, such as long transactions or large objects. A unit must be
 * there whole or not at all, and must be there if it was acknowledged.
 */

export type Found = "all" | "none" | "part";
/** either: the client got no answer. */
export type Expected = "all" | "none" | "either";

export type Units = { last: number; readonly expected: Record<number, Expected> };

/** So many are kept, so that each one is looked at again after several faults. */
const keptUnits = 6;

/** Forgets the oldest unit, and returns the id of a new one. */
export function beginUnit(units: Units): number {
  units.last += 1;
  units.expected[units.last] = "either";
  delete units.expected[units.last - keptUnits];
  return units.last;
}

/** Units below this id may be removed from the database. */
export const oldestUnit = (units: Units): number => units.last - keptUnits + 1;

export const idsOf = (units: Units): number[] => Object.keys(units.expected).map(Number);

export type Finding = { readonly id: number; readonly isLost: boolean; readonly text: string };

/** Compares, and notes that a unit which was seen must stay. One that is missing may still arrive. */
export function judgeUnits(units: Units, found: ReadonlyMap<number, Found>): Finding[] {
  return idsOf(units).flatMap((id): Finding[] => {
    const [expected, is] = [units.expected[id], found.get(id) ?? "none"];
    if (is === "part") {
      return [{ id, isLost: expected === "all", text: `only a part of number ${id} is there` }];
    }
    if (expected === "all" && is === "none") {
      return [{ id, isLost: true, text: `number ${id} was acknowledged or seen, but is missing` }];
    }
    if (expected === "none" && is === "all") {
      return [{ id, isLost: false, text: `number ${id} was never committed, but is there` }];
    }
    if (is === "all") {
      units.expected[id] = "all";
    }
    return [];
  });
}
