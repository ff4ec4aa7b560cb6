/**
 * The audit trail: what was decided and done, by which program, why, and from which inputs. Pure, except for sending
 * the events.
 */
import { formats, knowsFormat } from "@quorate/common";
import { mergeByTime } from "@quorate/common/wrong-clocks.ts";
import type { NodeId, Observation } from "@quorate/consensus";
import type { SidecarClient } from "../index.ts";

export type SeenNode = {
  readonly link: string;
  readonly postgres: string | null;
  readonly state: string | null;
  readonly term: number | null;
  readonly promisedTerm: number | null;
  readonly hears: string | null;
};

export type AuditEvent = {
  /** The same on every node that keeps it. */
  readonly id: string;
  readonly at: string;
  readonly by: string;
  readonly kind: "leader_change" | "repair" | "planned" | "backup" | "change";
  /** This is a row of the failure table, an operator's verb, a kind of backup event (docs/backup.md), or what has changed. */
  readonly row: string;
  readonly reason: string;
  readonly outcome: string;
  readonly ok: boolean;
  readonly durationMs: number;
  readonly term?: number;
  readonly node?: string;
  /** Of a failure or an alarm, as in errors.md. */
  readonly code?: string;
  /** Of a leader change that follows no failure: the cluster was suspended, or has just been started. */
  readonly occasion?: "wake" | "start";
  readonly inputs?: { readonly rank: number; readonly nodes: Readonly<Record<string, SeenNode>> };
};

/** What the decision was made from. */
export function inputsOf(observation: Observation): NonNullable<AuditEvent["inputs"]> {
  const nodes: Record<string, SeenNode> = {};
  for (const [id, { link, view, viewAtMs }] of observation.nodes) {
    const receiver = view?.receiver;
    const ageMs = Math.round((receiver?.lastMessageAgeMs ?? 0) + observation.nowMs - viewAtMs);
    nodes[id] = {
      link,
      postgres: view?.postgres ?? null,
      state: view?.state ?? null,
      term: view?.term ?? null,
      promisedTerm: view?.promisedTerm ?? null,
      hears: receiver == null ? null : `${view?.leader}: ${receiver.state}, ${ageMs} ms ago`,
    };
  }
  return { rank: observation.rank, nodes };
}

/** `hasSeenLeader`: since this orchestrator has started. A follower that still streams has had a leader, too. */
export function occasionOf({ nodes }: Observation, hasSeenLeader: boolean): Pick<AuditEvent, "occasion"> {
  const views = [...nodes.values()].flatMap(({ view }) => view ?? []);
  const newestTerm = Math.max(...views.map(({ promisedTerm }) => promisedTerm));
  if (views.some(({ sleep, promisedTerm }) => sleep === "waking" && promisedTerm === newestTerm)) {
    return { occasion: "wake" };
  }
  return hasSeenLeader || views.some(({ receiver }) => receiver?.state === "streaming")
    ? {}
    : { occasion: "start" };
}

export function parseEvent(line: string): AuditEvent | undefined {
  try {
    const event = JSON.parse(line) as AuditEvent;
    const isEvent = typeof event.id === "string" && typeof event.at === "string";
    return isEvent && knowsFormat(formats.event, event) ? event : undefined;
  } catch {
    return undefined;
  }
}

/**
 * A node calls this for each event that it receives. A command calls itself "operator", and the web page names its
 * login, so both get the name that the node has authenticated. Orchestrators and nodes keep their own names.
 */
export function withAuthor(line: string, nameOf: (claimed: string | undefined) => string): string {
  const event = parseEvent(line);
  return event !== undefined && (event.by === "operator" || event.row === "web")
    ? JSON.stringify({ ...event, by: nameOf(event.row === "web" ? event.by : undefined) })
    : line;
}

/** Each node that starts, or that has missed an election, is told whom to follow. */
export const isRoutine = ({ row, ok }: AuditEvent): boolean =>
  ok && ["node_fenced", "node_wrong_leader"].includes(row);

/** Merges the nodes' events, so that each appears once, with the oldest first. */
export function mergeEvents(
  perNode: readonly (readonly string[])[],
  nowMs: number = Date.now(),
): AuditEvent[] {
  const merged = mergeByTime(
    perNode.map((lines) => lines.flatMap((line) => parseEvent(line) ?? [])),
    ({ at }) => Date.parse(at) || 0,
    nowMs,
    (a, b) => a.at.localeCompare(b.at) || a.id.localeCompare(b.id),
  );
  return [...new Map(merged.map((event) => [event.id, event])).values()];
}

export function formatEvent({ at, id, by, row, reason, outcome, ok, durationMs }: AuditEvent): string {
  return `${at.replace("T", " ").replace("Z", "")} ${ok ? "ok    " : "failed"} ${by} ${row}: ${reason} → ${outcome} (${durationMs} ms) [${id}]`;
}

/** Everything that was seen when it was decided. */
export function explainEvent(event: AuditEvent): string {
  const lines = [formatEvent(event)];
  if (event.inputs === undefined) {
    return `${lines[0]}\n  the inputs of this decision were not recorded`;
  }
  lines.push(`  decided from (rank ${event.inputs.rank}):`);
  for (const [id, seen] of Object.entries(event.inputs.nodes)) {
    const what = seen.postgres === null ? "never heard" : `${seen.postgres} ${seen.state ?? ""}`.trim();
    const terms = `term ${seen.term}, promised ${seen.promisedTerm}`;
    lines.push(
      `  ${id}: ${seen.link}; ${what}; ${terms}${seen.hears === null ? "" : `; hears ${seen.hears}`}`,
    );
  }
  return lines.join("\n");
}

const tellTimeoutMs = 3_000;

export type Recorder = {
  readonly by: string;
  /** Unique for this process. */
  readonly coordinator: string;
  readonly nodes: () => readonly NodeId[];
  readonly client: (node: NodeId) => SidecarClient | undefined;
};

export class AuditTrail {
  readonly #recorder: Recorder;
  #count = 0;

  constructor(recorder: Recorder) {
    this.#recorder = recorder;
  }

  /** Tells every node in reach; returns how many have it. */
  async record(event: Omit<AuditEvent, "id" | "at" | "by">): Promise<number> {
    const { by, coordinator, nodes, client } = this.#recorder;
    this.#count += 1;
    const full: AuditEvent = {
      id: `${coordinator}-${this.#count}`,
      at: new Date().toISOString(),
      by,
      ...event,
    };
    const text = JSON.stringify(full);
    const told = await Promise.allSettled(
      nodes().map(
        (node) => client(node)?.record({ event: text }, { deadlineMs: tellTimeoutMs }) ?? Promise.reject(),
      ),
    );
    return told.filter(({ status }) => status === "fulfilled").length;
  }
}
