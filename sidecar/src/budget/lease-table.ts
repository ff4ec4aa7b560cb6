/**
 * How many connections to this node's Postgres each gateway may have. Pure: renewals and times in, shares out.
 *
 * All connections of all gateways together must never exceed the budget. That includes connections that a gateway
 * still has from a larger share. A gateway uses its old share until it has read the new one. So until it confirms the
 * new share, the larger of the two counts (`held`). If one gateway must give up connections, others get them only
 * after it has confirmed that in a renewal, or after its lease has expired.
 *
 * A few connections are never lent to gateways that already have some. So a new gateway, or one whose clients have
 * just arrived, can begin without waiting for the others.
 *
 * The table survives the sidecar in a file (lease-file.ts). If that can't be read, each gateway gets only the share
 * that it says it obeys, and a new one gets nothing, until all old leases have expired.
 */
import { fairShares } from "./shares.ts";

/**
 * A share is valid for this time from its last renewal. For the gateway it counts from the request, which is earlier.
 */
export const leaseMs = 10_000;
/**
 * A fleet's gateway has a thousand leases, and its small ones last this many times longer. A restarted sidecar may
 * forget one too early. So a gateway asks for that only while it needs no more than it may have without a lease.
 */
const seldomFactor = 6;
/** This is more than any cluster has. Further gateways get no connections. */
const maxHolders = 1_000;

export const keptForNewcomers = (budget: number): number => Math.min(5, Math.floor(budget / 10));

export type Renewal = {
  /** Identifies one run of one gateway. */
  readonly holder: string;
  /** This is the share from an earlier answer that the gateway obeys, or 0. */
  readonly obeys: number;
  /** Connections that it has or is opening. */
  readonly open: number;
  /** How many it could use. */
  readonly wants: number;
  readonly seldom?: boolean;
};

/** What is worth keeping of a holder. */
export type Kept = { readonly holder: string; readonly held: number };

type Demand = Pick<Renewal, "wants" | "open">;

export type Holder = {
  readonly wants: number;
  readonly open: number;
  readonly share: number;
  /** The gateway has at most this many connections until its next renewal. */
  readonly held: number;
  readonly expiresAtMs: number;
};

export type LeaseTable = {
  readonly leaseMs: number;
  /** Leases of an earlier run of the sidecar may count until then. */
  readonly learningUntilMs: number;
  readonly holders: ReadonlyMap<string, Holder>;
};

export function newLeaseTable(nowMs: number, ofMs = leaseMs): LeaseTable {
  return { leaseMs: ofMs, learningUntilMs: nowMs + ofMs, holders: new Map() };
}

/**
 * Continues the table of an earlier run of the sidecar, whose gateways may still obey their shares until their leases
 * expire.
 */
export function continuedTable(kept: readonly Kept[], nowMs: number, ofMs = leaseMs): LeaseTable {
  const expiresAtMs = nowMs + ofMs;
  const holders = new Map(
    kept.map(({ holder, held }) => [holder, { wants: 0, open: 0, share: held, held, expiresAtMs }]),
  );
  return { leaseMs: ofMs, learningUntilMs: nowMs, holders };
}

/** Returns the new table, which has the holder's share. If the table is full, a new holder gets no entry. */
export function renew(table: LeaseTable, renewal: Renewal, budget: number, nowMs: number): LeaseTable {
  const holders = new Map([...table.holders].filter(([, { expiresAtMs }]) => expiresAtMs > nowMs));
  const { holder, obeys, open, wants } = renewal;
  if (!holders.has(holder) && holders.size >= maxHolders) {
    return { ...table, holders };
  }
  holders.delete(holder);
  const others = [...holders.values()];
  const fair = shareOf({ wants, open }, others, budget);
  const free = Math.max(0, budget - others.reduce((sum, { held }) => sum + held, 0));
  const kept = keptForNewcomers(budget);
  const ceiling = nowMs < table.learningUntilMs ? obeys : Math.max(Math.min(free, kept), free - kept);
  const share = Math.min(fair, free, ceiling);
  const held = Math.max(obeys, open, share);
  // Others may have to wait for the end of a long lease, so it is given only while half of the budget stays free.
  const isLong = renewal.seldom === true && share >= wants && free - held >= budget / 2;
  holders.set(holder, {
    wants,
    open,
    share,
    held,
    expiresAtMs: nowMs + table.leaseMs * (isLong ? seldomFactor : 1),
  });
  return { ...table, holders };
}

/**
 * The budget is first divided by demand. What is left goes to gateways with more open connections than they need, so
 * that they don't have to close them.
 */
function shareOf(one: Demand, others: readonly Demand[], budget: number): number {
  const all = [one, ...others];
  const shares = fairShares(
    budget,
    all.map(({ wants }) => wants),
  );
  const left = budget - shares.reduce((sum, share) => sum + share, 0);
  const more = fairShares(
    left,
    all.map(({ open }, at) => open - (shares[at] ?? 0)),
  );
  return (shares[0] ?? 0) + (more[0] ?? 0);
}

/** Removes a gateway that has said that it ends. */
export function release(table: LeaseTable, holder: string): LeaseTable {
  const holders = new Map(table.holders);
  holders.delete(holder);
  return { ...table, holders };
}
