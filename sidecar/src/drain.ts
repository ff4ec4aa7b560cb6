/** What a node waits for before it stops while the others continue, so that no client's transaction is cut. */
import { sleep } from "@quorate/common";
import { type LocalServer, localQuery } from "@quorate/common/postgres/local-sql.ts";
import { stopDrainMs } from "@quorate/config/pooler-settings.ts";
import type { Check } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { followsLeader, leadsWithQuorum } from "./roles.ts";

/** By HAProxy's defaults, three checks must fail, and they are two seconds apart. */
const noticeMs = 7_000;
/** A load balancer that hasn't asked for this long is gone. */
const probedWithinMs = 30_000;
const askMs = 2_000;
const lookAgainMs = 100;
/** A leader's handover can hold new transactions for this long, so that the running ones finish. */
export const longPauseMs = 9_000;

/** It fails the health checks, and makes the other nodes' gateways read elsewhere. */
const stopping: Check = {
  name: "stopping",
  state: "failed",
  stops: ["read", "login"],
  reason: "the node's service is being stopped, and waits for open transactions",
  mend: "Start the service again when it has stopped.",
};

/** A busy leader always has young transactions, and the handover waits for those. Own programs use the local socket. */
const openSql = `select xact_start < now() - interval '${longPauseMs} ms' as is_long from pg_stat_activity
  where backend_type = 'client backend' and client_addr is not null and usename !~ '^quorate_'
    and xact_start < now() - least($1::interval, '500 ms') order by xact_start limit 1`;

export class Drain {
  #probedAtMs = Number.NEGATIVE_INFINITY;
  #check: Check | undefined;

  /** A load balancer has asked whether the gateway takes clients. */
  probed(): void {
    this.#probedAtMs = performance.now();
  }

  withCheck(others: readonly Check[]): readonly Check[] {
    return this.#check && others.length > 0 ? [...others, this.#check] : others;
  }

  /**
   * Clients are served as usual meanwhile. It returns at once if there is no load balancer and no open transaction.
   * The result tells whether a long pause is worth it, which it isn't if a transaction would probably outlast it.
   */
  async run(status: () => NodeStatus, server: LocalServer): Promise<boolean> {
    // A follower must not be chosen to lead. A leader that is unfit to lead would be replaced before it has drained.
    this.#check = status().inRecovery ? { ...stopping, stops: [...stopping.stops, "lead"] } : stopping;
    const beganAtMs = performance.now();
    if (beganAtMs - this.#probedAtMs < probedWithinMs) {
      await sleep(noticeMs);
    }
    // Without a quorum no transaction can finish.
    while (leadsWithQuorum(status()) || followsLeader(status())) {
      const passedMs = Math.round(performance.now() - beganAtMs);
      const options = { applicationName: "quorate sidecar", values: [`${passedMs} ms`] };
      const asked = localQuery(server, openSql, options).catch(() => undefined);
      const open = await Promise.race([asked, sleep(askMs)]);
      if (!open) {
        return false;
      }
      if (open.length === 0 || passedMs > stopDrainMs) {
        return open[0]?.["is_long"] !== true;
      }
      await sleep(lookAgainMs);
    }
    return false;
  }
}
