/** Which changes of the cluster's bundles a running Postgres can take, and which need a restart. Pure. */

export type Linked = {
  readonly name: string;
  readonly sha256: string;
  readonly modules: readonly string[];
  readonly preload: readonly string[];
};

export type Running<Bundle> = {
  /** The bundles in the view from which Postgres runs. */
  readonly linked: readonly Bundle[];
  /** All bundles that have been in the view since Postgres started. Its processes may have loaded their libraries. */
  readonly seen: readonly Pick<Linked, "sha256" | "modules">[];
};

export type LinkPlan<Bundle> = {
  /** What the view should have until the next restart. */
  readonly linked: readonly Bundle[];
  /** The names of the bundles that are added, replaced or removed only by a restart. */
  readonly afterRestart: readonly string[];
};

/**
 * `wanted` are the names in the cluster's settings, and `ready` the bundles among them that have passed their trial on
 * this node. `running` is undefined if Postgres runs from the installation itself, which no bundle can be added to.
 */
export function planLinks<Bundle extends Linked>(
  wanted: readonly string[],
  ready: readonly Bundle[],
  running: Running<Bundle> | undefined,
): LinkPlan<Bundle> {
  if (running === undefined) {
    return { linked: [], afterRestart: ready.map(({ name }) => name) };
  }
  // A process never unloads a library, so it would run the new SQL definitions with the old code.
  const replacesCode = ({ sha256, modules }: Bundle): boolean =>
    running.seen.some((old) => old.sha256 !== sha256 && old.modules.some((name) => modules.includes(name)));
  const linked: Bundle[] = [];
  const afterRestart: string[] = [];
  for (const name of new Set([...running.linked.map((each) => each.name), ...wanted])) {
    const before = running.linked.find((each) => each.name === name);
    // A version that works stays until its successor is ready.
    const after = wanted.includes(name) ? (ready.find((each) => each.name === name) ?? before) : undefined;
    const needsRestart =
      before?.sha256 !== after?.sha256 &&
      ([before, after].some((each) => each?.preload.length) || (after !== undefined && replacesCode(after)));
    const now = needsRestart ? before : after;
    linked.push(...(now === undefined ? [] : [now]));
    afterRestart.push(...(needsRestart ? [name] : []));
  }
  return { linked, afterRestart };
}

type Named = { readonly name: string; readonly major: number };

/**
 * Whether a node that lacks this bundle only waits for its turn in a rollout, and so is as fit as it was before. That
 * is so if the extension is new, or if the node runs another build of it. `before` is null outside of a rollout.
 */
export function waitsForItsTurn(
  { name, major }: Named,
  { before, linked }: { readonly before: readonly Named[] | null; readonly linked: readonly Linked[] },
): boolean {
  const isNew = before?.some((each) => each.name === name && each.major === major) === false;
  return before !== null && (isNew || linked.some((each) => each.name === name));
}
