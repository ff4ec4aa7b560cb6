/**
 * A gateway's leases of server connections, one with each sidecar: asked for, renewed before they expire, and asked for
 * again at once when clients wait. What comes of them is written to the memory that the workers share.
 */
import type { Logger } from "@quorate/common";
import type { SidecarClient } from "@quorate/proto";
import { type NodeLimits, sharedClockMs } from "./node-limits.ts";

export type LeasesOptions = {
  /** One run of one gateway. */
  readonly holder: string;
  /** Why this gateway has fallen back to Node's sockets. The sidecars show that in `quorate status`. */
  readonly slowPath?: string | undefined;
  readonly limits: NodeLimits;
  /** The sidecars that answer, by their nodes. */
  readonly sidecars: () => ReadonlyMap<string, SidecarClient>;
  /** Limits have changed. There may be room for waiters, or too many connections may be open. */
  readonly changed: () => void;
  /** For a tenant: it leases only from nodes that it uses, and renews seldom. While all is well, its owner calls `tick`. */
  readonly frugal?: boolean;
  readonly isSuspended?: () => boolean;
  readonly log: Logger;
};

const tickMs = 100;
/** While no connection is open or wanted. */
const idleTickMs = 1_000;
const renewMs = 1_000;
/** Without connections there is nothing to give back. A lease lasts 10 s. */
const idleRenewMs = 4_000;
/** The part of its time after which a tenant's lease is renewed. */
const renewedAfter = 0.4;
/** When clients wait, or when something has to be given back. */
const hurryMs = 100;
const answerMs = 1_500;

type Lease = {
  share: number;
  expiresAtMs: number;
  askedAtMs: number;
  asking: boolean;
  told: boolean;
};

/** Some more than is in use, so that the next client needn't wait for an answer. Pure. */
export const withHeadroom = (used: number): number => used + Math.max(2, Math.ceil(used / 4));

/** Whether it is time to ask. Pure. */
export function isDue(
  lease: Pick<Lease, "askedAtMs" | "asking">,
  use: { readonly wants: number; readonly open: number; readonly limit: number },
  nowMs: number,
  usualMs = use.wants + use.open === 0 ? idleRenewMs : renewMs,
): boolean {
  if (lease.asking) {
    return false;
  }
  const sinceMs = nowMs - lease.askedAtMs;
  const hurries = use.wants > use.limit || use.open > use.limit;
  return sinceMs >= (hurries ? hurryMs : usualMs);
}

export class Leases {
  readonly #options: LeasesOptions;
  readonly #leases = new Map<string, Lease>();
  #ticker: NodeJS.Timeout | undefined;
  #idle = false;

  constructor(options: LeasesOptions) {
    this.#options = options;
    this.#plan(false);
  }

  #plan(idle: boolean): void {
    clearTimeout(this.#ticker);
    this.#idle = idle;
    if (!(idle && this.#options.frugal)) {
      this.#ticker = setTimeout(() => this.tick(), idle ? idleTickMs : tickMs).unref();
    }
  }

  tick(): void {
    const { limits, sidecars, changed, frugal } = this.#options;
    const nowMs = sharedClockMs();
    let idle = frugal === true || sidecars().size > 0 || this.#options.isSuspended?.() === true;
    for (const [node, client] of sidecars()) {
      const lease = this.#leaseOf(node);
      if (lease.share > 0 && lease.expiresAtMs <= nowMs) {
        lease.share = 0;
        changed();
      }
      const use = { wants: limits.wants(node), open: limits.open(node), limit: limits.limit(node) };
      if (frugal && use.wants + use.open === 0) {
        continue;
      }
      idle &&= Math.max(use.wants, use.open) <= (frugal ? use.limit : 0) && lease.share > 0;
      const lastsMs = lease.share === 0 ? 0 : lease.expiresAtMs - lease.askedAtMs;
      const seldomMs = Math.max(renewMs, lastsMs * renewedAfter);
      if (isDue(lease, use, nowMs, frugal ? seldomMs : undefined)) {
        void this.#ask(node, client, lease);
      }
    }
    this.#plan(idle);
  }

  /** A client waits, and the limit is reached. */
  wantMore(node: string): void {
    if (this.#idle) {
      this.#plan(false);
    }
    const client = this.#options.sidecars().get(node);
    const lease = this.#leaseOf(node);
    if (client !== undefined && !lease.asking && sharedClockMs() - lease.askedAtMs >= hurryMs / 4) {
      void this.#ask(node, client, lease);
    }
  }

  #leaseOf(node: string): Lease {
    let lease = this.#leases.get(node);
    if (lease === undefined) {
      lease = {
        share: 0,
        expiresAtMs: Number.NEGATIVE_INFINITY,
        askedAtMs: Number.NEGATIVE_INFINITY,
        asking: false,
        told: false,
      };
      this.#leases.set(node, lease);
    }
    return lease;
  }

  async #ask(node: string, client: SidecarClient, lease: Lease): Promise<void> {
    const { holder, limits, changed, log, frugal, slowPath } = this.#options;
    lease.asking = true;
    const askedAtMs = sharedClockMs();
    lease.askedAtMs = askedAtMs;
    const wants = withHeadroom(limits.wants(node));
    const obeys = lease.expiresAtMs > askedAtMs ? lease.share : 0;
    const open = limits.open(node);
    const seldom = frugal === true && Math.max(wants, open) <= limits.unleased;
    try {
      const reply = await client.leaseConnections(
        { holder, obeys, open, wants, ends: false, seldom, ...(slowPath && { slowPath }) },
        { deadlineMs: answerMs },
      );
      if (!reply.ok) {
        throw new Error(reply.refusal.message);
      }
      const before = `${limits.limit(node)} ${limits.capped(node)}`;
      lease.share = reply.share;
      lease.expiresAtMs = askedAtMs + reply.expiresMs; // the sidecar counts from later on
      limits.setShare(node, reply.share, reply.share < wants, lease.expiresAtMs);
      // Also if the share can't grow: then another pool's idle connection makes room.
      if (`${limits.limit(node)} ${limits.capped(node)}` !== before) {
        changed();
      }
      if (lease.told) {
        log.info({ node, share: reply.share }, "the sidecar leases connections again");
      }
      lease.told = false;
    } catch (error) {
      if (!lease.told) {
        log.warn({ node, error }, "the sidecar doesn't renew the lease of connections, which will expire");
      }
      lease.told = true;
    } finally {
      lease.asking = false;
    }
  }

  /** All connections are closed: others may have them. */
  async close(): Promise<void> {
    clearTimeout(this.#ticker);
    this.#idle = false;
    const { holder, sidecars } = this.#options;
    const goodbye = { holder, obeys: 0, open: 0, wants: 0, ends: true };
    await Promise.allSettled(
      [...sidecars().values()].map((client) => client.leaseConnections(goodbye, { deadlineMs: 500 })),
    );
  }
}
