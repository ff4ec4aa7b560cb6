/** The events of a recorded run, as test-tools/lab/src/servers/trace.c writes them. Pure. */

const kinds = [
  /** The test says that the cluster is complete, and that this node leads it. */
  "begin",
  /** The test sets the node's disk back. */
  "spoil",
  /** The test damages the node's WAL, in the segment that ends at `lsn`. */
  "damage",
  /** PostgreSQL has started. `detail` is the incarnation of its data. */
  "start",
  /** The promise file has `term`. `detail` is the coordinator. */
  "promise",
  /** A fenced server says where its log ends. `detail` is the term at which it is fenced. */
  "report",
  /** The server begins `term` at `lsn` of the timeline `detail`. */
  "elect",
  /** The server begins to stream from the leader of `term`. */
  "follow",
  /** A leader has flushed its WAL up to here. */
  "flush",
  /** A fenced leader has flushed its WAL, at most up to here. */
  "sync",
  /** A leader has switched segments, so there is no record from `lsn` up to the LSN `detail`. */
  "pad",
  /** A server has flushed WAL from another node, or from the archive. */
  "receive",
  /** A follower tells the leader of `term` that it has flushed up to `lsn`. */
  "acknowledge",
  /** A leader's commit LSN is here. */
  "commit",
  /** A follower has applied the WAL up to `lsn`. */
  "apply",
  /** A data page with this `lsn` is written, and the server has written no later one. */
  "page",
] as const;

export type Event = {
  /** In the file, from 1. */
  readonly line: number;
  readonly atMs: number;
  readonly node: string;
  readonly kind: (typeof kinds)[number];
  /** With an LSN, this is its timeline. */
  readonly term: number;
  readonly lsn: number;
  readonly detail: string;
};

export function parseTrace(text: string): Event[] {
  if (text.includes("\0")) {
    throw new Error(
      "the trace has a hole, because a node could not write an event: check the space on its disk",
    );
  }
  // The nodes may still be writing, so the last line may be incomplete.
  const lines = text.split("\n").slice(0, -1);
  return lines.map((each, at) => {
    const [, atMs, node, name, term, lsn, detail = "-"] =
      /^(\d+) (\S+) (\w+) (\d+) (\d+)(?: (\S+))?$/.exec(each) ?? [];
    const kind = kinds.find((known) => known === name);
    if (node === undefined || kind === undefined) {
      throw new Error(`line ${at + 1} of the trace is not an event: ${each}`);
    }
    return { line: at + 1, atMs: Number(atMs), node, kind, term: Number(term), lsn: Number(lsn), detail };
  });
}

/** What the trace of a run with faults must have and lacks. Without that, the recording has failed or ended early. */
export function missingIn(events: readonly Event[], nodes: readonly string[], lastFaultMs: number): string[] {
  const begin = events.findIndex(({ kind }) => kind === "begin");
  const recorded = events.filter(
    ({ kind }, at) => at > begin && !["begin", "spoil", "damage"].includes(kind),
  );
  const late = recorded.filter(({ atMs }) => atMs >= lastFaultMs);
  const silent = nodes.filter((name) => !late.some(({ node }) => node === name));
  return [
    ...(late.some(({ kind }) => kind === "commit") ? [] : ["no commit since the last fault began"]),
    ...(recorded.some(({ kind }) => kind === "page") ? [] : ["no write of a page"]),
    ...silent.map((node) => `no event of ${node} since the last fault began`),
  ];
}

export function describeEvent({ line, atMs, node, kind, term, lsn }: Event): string {
  const hex = (value: number): string => value.toString(16).toUpperCase();
  const place = [
    ...(lsn === 0 ? [] : [`${hex(Math.floor(lsn / 2 ** 32))}/${hex(lsn % 2 ** 32)}`]),
    ...(term === 0 ? [] : [`in term ${term}`]),
  ];
  return `${[`"${kind}"`, ...place].join(" ")} of ${node} at ${new Date(atMs).toISOString()} (line ${line} of the trace)`;
}
