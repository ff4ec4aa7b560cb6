/** Pure: the audit trail as stories. A leader change gets its failed attempts, and the repairs that follow it. */
import type { AuditEvent, SeenNode } from "@quorate/orchestrator/events.ts";
import type { Story } from "@quorate/web/api.ts";

const aftermathMs = 30_000;
const mostSteps = 20;

const beganMs = ({ at, durationMs }: AuditEvent): number => Date.parse(at) - durationMs;

function kindOf({ kind, row }: AuditEvent): Story["kind"] {
  if (row === "switchover") {
    return "switchover";
  }
  return kind === "leader_change" || row === "failover" ? "failover" : "other";
}

function seenOf([node, { link, postgres, state, hears }]: [string, SeenNode]): Story["seen"][number] {
  if (link !== "connected") {
    return { node, well: false, text: "out of reach" };
  }
  return postgres === "running"
    ? { node, well: true, text: `${state ?? "running"}${hears === null ? "" : `; link to ${hears}`}` }
    : { node, well: false, text: `Postgres: ${postgres}` };
}

const textOf = ({ kind, node, outcome }: AuditEvent): string =>
  kind === "repair" && node !== undefined && !outcome.includes(node) ? `${node}: ${outcome}` : outcome;

type Chapter = { main: AuditEvent; readonly events: AuditEvent[] };

function storyOf(shard: string, { main, events }: Chapter): Story {
  const [first = main] = events;
  const kind = kindOf(main);
  // The nodes of every new cluster do that, because there is no backup yet.
  const isCopy = main.row === "new_node" && !main.ok;
  const startMs = Math.min(...events.map(beganMs));
  return {
    id: first.id,
    shard,
    kind,
    at: new Date(startMs).toISOString(),
    title: isCopy ? `${main.by} copies its data from another node` : textOf(main),
    ok: main.ok || isCopy,
    by: main.by,
    reason: isCopy ? main.outcome : main.reason,
    seen: main.kind === "leader_change" ? Object.entries(main.inputs?.nodes ?? {}).map(seenOf) : [],
    steps: (kind === "other" ? [] : events.slice(-mostSteps)).map((event) => ({
      afterMs: beganMs(event) - startMs,
      durationMs: event.durationMs,
      ok: event.ok,
      text:
        event.kind === "leader_change" && !event.ok
          ? `an attempt by ${event.by} ended: ${event.outcome}`
          : textOf(event),
    })),
  };
}

/** `events`: oldest first. */
export function storiesOf(shard: string, events: readonly AuditEvent[]): Story[] {
  const chapters: Chapter[] = [];
  let change: Chapter | undefined;
  for (const event of events.filter((each) => Number.isFinite(beganMs(each)))) {
    const near =
      change !== undefined && beganMs(event) - Date.parse(change.main.at) < aftermathMs ? change : undefined;
    const isAttempt = event.kind === "leader_change" && near?.main.kind === "leader_change";
    if (isAttempt && !near.main.ok) {
      near.main = event;
      near.events.push(event);
    } else if (
      near !== undefined &&
      (event.kind === "repair" || (isAttempt && !event.ok && beganMs(event) <= Date.parse(near.main.at)))
    ) {
      near.events.push(event);
    } else {
      chapters.push({ main: event, events: [event] });
      change = kindOf(event) === "other" ? change : chapters.at(-1);
    }
  }
  return chapters.map((chapter) => storyOf(shard, chapter));
}
