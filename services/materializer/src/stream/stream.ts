/** A stream as one turn has it: its sessions, and its claims in the ledgers. */
import { type Pacing, unpaced } from "../pace.ts";
import { connect, type Server, type Session, shared } from "../server.ts";
import { Ledger } from "./ledger.ts";
import type { LogPump } from "./log-pump.ts";
import { type Lsn, parseLsn } from "./lsn.ts";
import type { LanePlan, StreamPlan } from "./plan.ts";
import { outOfWal, slotStart } from "./slots.ts";
import { describeTables, type Table } from "./tables.ts";
import { Writer } from "./writer.ts";

export type Lane = {
  readonly plan: LanePlan;
  readonly writer: Writer;
  readonly ledger: Ledger;
  readonly pump: LogPump;
};

export type Stream = {
  readonly name: string;
  readonly plan: StreamPlan;
  /** For short statements. */
  readonly source: Session;
  readonly lanes: readonly Lane[];
  /** For the sessions that copy, compare and decode. */
  readonly pacing: Pacing;
};

export async function openStream(
  plan: StreamPlan,
  claim: { readonly id: string; readonly stream: string; readonly turn: number },
  pumpOf: (target: Server) => LogPump,
  { signal, pacing }: { readonly signal: AbortSignal; readonly pacing: Pacing },
): Promise<Stream> {
  const openLane = async (lane: LanePlan): Promise<Lane> => {
    const writer = await Writer.connect(lane.target, signal);
    const ledger = await Ledger.claim(writer.client, lane.ledger, claim);
    return { plan: lane, writer, ledger, pump: pumpOf(lane.target) };
  };
  const [source, lanes] = await Promise.all([
    connect(plan.source, signal),
    Promise.all(plan.lanes.map(openLane)),
  ]);
  for (const lane of lanes) {
    await lane.ledger.migrate(async () => {
      const tables = await describeTables(
        { server: plan.source, client: source },
        lane.writer.client,
        lane.plan,
      );
      return new Map(
        tables.map(({ source: { name, ordered } }) => [name, ordered.find(({ isKey }) => isKey)?.name]),
      );
    });
  }
  // The application of a foreign source doesn't use our servers yet.
  return {
    name: claim.stream,
    plan,
    source: shared(source),
    lanes,
    pacing: plan.source.isOurs ? pacing : unpaced,
  };
}

/** As the catalogs are now. */
export async function tablesOf({ plan, source, lanes }: Stream): Promise<Map<Lane, Table[]>> {
  const tables = new Map<Lane, Table[]>();
  for (const lane of lanes) {
    tables.set(
      lane,
      await describeTables({ server: plan.source, client: source }, lane.writer.client, lane.plan),
    );
  }
  return tables;
}

/** The lowest position of its lanes. Undefined: none has begun. */
export function positionOf({ lanes }: Stream): Lsn | undefined {
  const positions = lanes.flatMap(({ ledger }) => ledger.position ?? []);
  return positions.length === 0 ? undefined : positions.reduce((a, b) => (a < b ? a : b));
}

export async function endOfLog(source: Session): Promise<Lsn> {
  return parseLsn((await source.query("select pg_current_wal_flush_lsn() as lsn")).rows[0].lsn);
}

/** Why the source can't send all that the lanes lack. A slot that is ahead would leave changes out in silence. */
export async function whyLost(stream: Stream): Promise<StreamLoss | undefined> {
  const position = positionOf(stream);
  if (position === undefined) {
    return undefined;
  }
  const start = await slotStart(stream.source, stream.name);
  const slot = `the slot ${stream.name} on ${stream.plan.source.name}`;
  if (typeof start === "string") {
    return { why: `${slot} ${start}`, lacksWal: start === outOfWal };
  }
  if (start > position) {
    return { why: `${slot} is ahead of its target` };
  }
  return position > (await endOfLog(stream.source))
    ? { why: `${stream.plan.source.name} has lost commits that it had sent` }
    : undefined;
}

/** Why a stream can't go on. `lacksWal`: its slot fell more than max_slot_wal_keep_size behind. */
export type StreamLoss = { readonly why: string; readonly lacksWal?: boolean };
