/** Pure: the audit trail as stories. A leader change gets its failed attempts, and the repairs that follow it. */
import { isStepBack } from "@quorate/common/wrong-clocks.ts";
import type { AuditEvent, SeenNode } from "@quorate/proto/coordination/events.ts";
import type { Story } from "@quorate/web/api.ts";

const aftermathMs = 30_000;
const maxSteps = 20;

const beganMs = ({ at, durationMs }: AuditEvent): number => Date.parse(at) - durationMs;

/** The leader works, but a follower can only take part in a new term. */
const newTermRows = new Set(["dead_promise", "leader_ignores_member"]);

function kindOf({ kind, row, occasion }: AuditEvent): Story["kind"] {
  if (row === "switchover") {
    return "switchover";
  }
  if (kind !== "leader_change") {
    return row === "failover" ? "failover" : "other";
  }
  if (occasion === "wake") {
    return "wake";
  }
  return occasion === "start" || newTermRows.has(row) ? "election" : "failover";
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

/** The nodes of every new cluster do that, because there is no backup yet. */
const isCopy = ({ row, ok }: AuditEvent): boolean => row === "new_node" && !ok;

/** An alarm's event has what is wrong as its reason, and the advice as its outcome. */
function headingOf(event: AuditEvent): Pick<Story, "title" | "reason"> {
  const { by, row, reason, outcome } = event;
  if (row === "backup_alarm") {
    return { title: reason, reason: `What to do: ${outcome}` };
  }
  if (row === "backup_alarm_over") {
    return { title: `Resolved: ${reason}`, reason: outcome };
  }
  return isCopy(event)
    ? { title: `${by} copies its data from another node`, reason: outcome }
    : { title: textOf(event), reason };
}

type Chapter = { main: AuditEvent; readonly events: AuditEvent[] };

function storyOf(shard: string, { main, events }: Chapter): Story {
  const [first = main] = events;
  // A later attempt only sees what the first one has left.
  const kind = kindOf(first);
  const startMs = Math.min(...events.map(beganMs));
  return {
    id: first.id,
    shard,
    kind,
    at: new Date(startMs).toISOString(),
    ...headingOf(main),
    ...(kind === "wake" && { reason: "the cluster was suspended, and has been woken" }),
    ok: main.ok || isCopy(main),
    by: main.by,
    ...(main.kind === "change" && { isForOperators: true }),
    seen: main.kind === "leader_change" ? Object.entries(main.inputs?.nodes ?? {}).map(seenOf) : [],
    steps: (kind === "other" ? [] : events.slice(-maxSteps)).map((event) => ({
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
      change !== undefined &&
      beganMs(event) - Date.parse(change.main.at) < aftermathMs &&
      !isStepBack(Date.parse(change.main.at), Date.parse(event.at))
        ? change
        : undefined;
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
