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

/** It fails the health checks, and makes the other nodes' gateways read elsewhere. */
const stopping: Check = {
  name: "stopping",
  state: "failed",
  stops: ["read", "login"],
  reason: "the node's service is being stopped, and waits for open transactions",
  mend: "Start the service again when it has stopped.",
};

/** A busy leader always has young transactions, and the handover waits for those. Own programs use the local socket. */
const openSql = `select from pg_stat_activity
  where backend_type = 'client backend' and client_addr is not null and usename !~ '^quorate_'
    and xact_start < now() - least($1::interval, '500 ms') limit 1`;

export class Drain {
  #probedAtMs = Number.NEGATIVE_INFINITY;
  #hasBegun = false;

  /** A load balancer has asked whether the gateway takes clients. */
  probed(): void {
    this.#probedAtMs = performance.now();
  }

  withCheck(others: readonly Check[]): readonly Check[] {
    return this.#hasBegun && others.length > 0 ? [...others, stopping] : others;
  }

  /** Clients are served as usual meanwhile. It returns at once if there is no load balancer and no open transaction. */
  async run(status: () => NodeStatus, server: LocalServer): Promise<void> {
    this.#hasBegun = true;
    const beganAtMs = performance.now();
    if (beganAtMs - this.#probedAtMs < probedWithinMs) {
      await sleep(noticeMs);
    }
    // Without a quorum no transaction can finish.
    while (leadsWithQuorum(status()) || followsLeader(status())) {
      const passedMs = Math.round(performance.now() - beganAtMs);
      const options = { applicationName: "quorate sidecar", values: [`${passedMs} ms`] };
      const asked = localQuery(server, openSql, options).catch(() => undefined);
      if (!(await Promise.race([asked, sleep(askMs)]))?.length || passedMs > stopDrainMs) {
        return;
      }
      await sleep(lookAgainMs);
    }
  }
}
