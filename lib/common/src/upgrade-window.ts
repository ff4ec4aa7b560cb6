/** Which releases may run beside this one (docs/upgrade.md). Pure. */

/**
 * The oldest release that may run in one cluster with this one, and the version of the SQL that its PostgreSQL brings.
 * Stored data and users' programs have no such limit.
 */
export const oldestPeer = { release: "0.4", sqlVersion: "1.3" } as const;

/**
 * The version of the SQL that this release brings. A sharded database is served only by gateways and shards that all
 * have the same one, so it also stands for everything that they say to each other.
 */
export const sqlVersion: string = "1.4";

/** Compares only the first two numbers. Below 0: `a` is older. NaN: one of them is no version. */
export function compareReleases(a: string, b: string): number {
  const numbersOf = (release: string): number[] => /^(\d+)\.(\d+)/.exec(release)?.slice(1).map(Number) ?? [];
  const [[majorA = Number.NaN, minorA = 0], [majorB = Number.NaN, minorB = 0]] = [numbersOf(a), numbersOf(b)];
  return majorA === majorB ? minorA - minorB : majorA - majorB;
}

export const isTooOld = (release: string): boolean => compareReleases(release, oldestPeer.release) < 0;

/** A running node or host. */
export type Peer = { readonly name: string; readonly release: string };

/** How each of the two ways goes in one kind of deployment. */
export type Ways = { readonly rolling: string; readonly stopped: string };

export const waysOfCluster: Ways = {
  rolling: `install ${oldestPeer.release} and run its "quorate cluster upgrade"`,
  stopped: "stop all nodes and gateways, and then start them with this release",
};

export const waysOfFleet: Ways = {
  rolling: `install ${oldestPeer.release} and run its "quorate fleet upgrade"`,
  stopped: "stop all hosts, and then start them with this release",
};

/** One line that names both ways. `found` says what is too old. */
export const tooLargeStep = (found: string, { rolling, stopped }: Ways): string =>
  `${found}, but this release runs only beside ${oldestPeer.release} or later. Nothing was changed. ` +
  `Either go through the release in between: ${rolling} first. Or upgrade with a stop: ${stopped} (docs/upgrade.md)`;

/** Returns the refusal if one of the peers is too old. */
export function whyNotBeside(peers: readonly Peer[], ways: Ways): string | undefined {
  const old = Map.groupBy(
    peers.filter(({ release }) => isTooOld(release)),
    ({ release }) => release,
  );
  const found = [...old].map(([release, all]) => {
    const names = [...new Set(all.map(({ name }) => name))].sort();
    return `Quorate ${release} runs on ${names.join(", ")}`;
  });
  return found.length === 0 ? undefined : tooLargeStep(found.join(" and "), ways);
}
