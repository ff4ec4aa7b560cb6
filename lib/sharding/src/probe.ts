/**
 * What the other shards' answers to a probe mean together (docs/internals/decisions.md#0036-write-then-probe). A shard that has
 * written values of a unique index asks whether any other shard has one of them, committed or not.
 */

/** The hashes that a shard has: `low <= hash < high`, and those of its further ranges. */
export type HashSpan = { readonly low: number; readonly high: number; readonly more?: readonly HashSpan[] };

/** As shard_ranges_text() of extension/src/sharding/catalog/keys.c writes them. */
export function readSpan(lows = "", highs = ""): HashSpan {
  const ends = highs.split(",");
  const [first, ...more] = lows.split(",").map((low, at) => ({ low: Number(low), high: Number(ends[at]) }));
  return { ...(first as HashSpan), ...(more.length > 0 && { more }) };
}

/** Of the first column of an index, on one side of a drawn value. Without entries `min` is above `max`. */
export type Bounds = { readonly min: bigint; readonly max: bigint };

export type Finding =
  | { readonly kind: "free"; readonly bounds?: readonly Bounds[] | undefined }
  /** `entry` counts the values of the probe. `when`: tells the asker whether its snapshot has that row. */
  | { readonly kind: "taken"; readonly entry: number; readonly when?: string }
  /** An open transaction writes the value, or has locked the table. `holder`: its name in `quorate.waits()`. */
  | { readonly kind: "open" | "locked"; readonly holder: string }
  /** The shards differ in their definitions or ranges, as they do while a change commits. */
  | { readonly kind: "stale" };

/** `lsn`: in hex. A "free" relies on the commits before it. */
export type ProbeAnswer = {
  readonly span: HashSpan;
  readonly finding: Finding;
  readonly lsn?: string;
  /** Of a "free". A reader that was on that shard before the value was freed has a stamp up to this. */
  readonly clock?: bigint;
  /** Only while a change feed exists, see extension/src/sharding/unique/handovers.c. */
  readonly forFeeds?: { readonly freedBefore: string | undefined; readonly hasUnprobed: boolean };
};

const allHashes = 2 ** 32;

/** Each shard answers at another moment. If rows have moved in between, some keys are in no answer. */
export function coversAllKeys(spans: readonly HashSpan[]): boolean {
  const sorted = spans
    .flatMap((span) => [span, ...(span.more ?? [])])
    .filter(({ low, high }) => low < high)
    .sort((one, other) => one.low - other.low);
  return (
    sorted.every(({ low }, at) => low === (sorted[at - 1]?.high ?? 0)) && sorted.at(-1)?.high === allHashes
  );
}

function hullOf(all: readonly Bounds[]): Bounds {
  const [first = { min: 1n, max: 0n }, ...rest] = all.filter(({ min, max }) => min <= max);
  return rest.reduce(
    (sum, { min, max }) => ({ min: min < sum.min ? min : sum.min, max: max > sum.max ? max : sum.max }),
    first,
  );
}

/** Only if each shard has told its own. */
function boundsOf(findings: readonly Finding[]): Bounds[] | undefined {
  const all = findings.map((each) => (each.kind === "free" ? each.bounds : undefined));
  return all.includes(undefined)
    ? undefined
    : [0, 1].map((side) => hullOf(all.flatMap((each) => each?.[side] ?? [])));
}

/** `own`: of the shard that asks. Undefined: the answers needn't cover all keys, as when an index is being built. */
export function verdictOfProbe(own: HashSpan | undefined, answers: readonly ProbeAnswer[]): Finding {
  const findings = answers.map(({ finding }) => finding);
  const [taken] = findings
    .filter((each) => each.kind === "taken")
    .sort((one, other) => one.entry - other.entry);
  const hindrance = (["locked", "open", "stale"] as const)
    .map((kind) => findings.find((each) => each.kind === kind))
    .find((each) => each !== undefined);
  const isComplete = own === undefined || coversAllKeys([own, ...answers.map(({ span }) => span)]);
  return (
    taken ?? hindrance ?? (isComplete ? { kind: "free", bounds: boundsOf(findings) } : { kind: "stale" })
  );
}

/** As extension/src/sharding/unique/search.c writes it. */
export function readProbeAnswer(text: string): ProbeAnswer {
  const [low, high, kind, ...rest] = text.split(" ");
  const span = readSpan(low, high);
  const pairAt = (at: number): Bounds => ({ min: BigInt(rest[at] ?? ""), max: BigInt(rest[at + 1] ?? "") });
  switch (kind) {
    case "free": {
      const [, clock] = rest.at(-2) === "clock" ? rest.splice(-2) : [];
      const [feeds, freedBefore, unprobed] = rest.includes("feeds") ? rest.splice(rest.indexOf("feeds")) : [];
      return {
        span,
        lsn: rest[0] ?? "0",
        ...(clock !== undefined && { clock: BigInt(clock) }),
        finding: { kind, bounds: rest.length === 5 ? [pairAt(1), pairAt(3)] : undefined },
        ...(feeds !== undefined && { forFeeds: { freedBefore, hasUnprobed: unprobed !== undefined } }),
      };
    }
    case "taken":
      return {
        span,
        finding: { kind, entry: Number(rest[0]), ...(rest.length > 1 && { when: rest.slice(1).join(" ") }) },
      };
    case "open":
    case "locked":
      return { span, finding: { kind, holder: rest.join(" ") } };
    default:
      return { span, finding: { kind: "stale" } };
  }
}

/** `identifier`: the system identifier of the shard that has answered. */
export type Relied = { readonly identifier: string; readonly lsn: string };

/**
 * As extension/src/sharding/unique/probe.c reads it. The asker logs what a "free" relies on, for restores (cut.ts), and
 * commits with a stamp above `clock`.
 */
export function textOfFinding(finding: Finding, relied: readonly Relied[], clock?: bigint): string {
  switch (finding.kind) {
    case "free":
      return [
        "free",
        `@${relied.map(({ identifier, lsn }) => `${identifier}:${lsn}`)}`,
        ...(finding.bounds ?? []).flatMap(({ min, max }) => [min, max]),
        ...(clock === undefined ? [] : ["clock", clock]),
      ].join(" ");
    case "taken":
      return `taken ${finding.entry}${finding.when === undefined ? "" : ` ${finding.when}`}`;
    case "open":
    case "locked":
      return `${finding.kind} ${finding.holder}`;
    case "stale":
      return "stale";
    default:
      return finding satisfies never;
  }
}
