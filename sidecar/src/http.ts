/** The HTTP routes for load balancers, people and monitoring. /status and /metrics require authentication. */

import {
  acceptedMetricsFormat,
  type GuardedHttp,
  type GuardedHttpOptions,
  type HttpRoute,
  jsonAnswer,
  type MetricsFormat,
  startGuardedHttp,
} from "@quorate/common";
import { failedChecks, formatLsn, replayDelayOf, sessionsCheck, whyUnable } from "@quorate/consensus";
import type { NodeStatus } from "@quorate/proto";
import { followsLeader, leadsWithQuorum } from "./roles.ts";

export type HttpOptions = GuardedHttpOptions & {
  readonly status: () => NodeStatus;
  /** Tells whether the node's gateway takes clients, or the node has no gateway. */
  readonly serves: () => boolean;
  /** Is called for each request of /gateway, which only load balancers make. */
  readonly probed: () => void;
  /** Tells whether the node's twin has taken its place. */
  readonly hasRetired?: () => boolean;
  readonly metrics: (accepted: MetricsFormat) => Promise<{ type: string; body: string }>;
};

export function startHttp({
  status,
  serves,
  probed,
  hasRetired,
  metrics,
  ...options
}: HttpOptions): Promise<GuardedHttp> {
  const check = (holds: (status: NodeStatus) => boolean): HttpRoute => ({
    open: true,
    answer: () => {
      const ok = holds(status());
      return jsonAnswer(`${JSON.stringify({ ok })}\n`, ok ? 200 : 503);
    },
  });
  const follows = (now: NodeStatus): boolean => followsLeader(now) && whyUnable(now, "read") === undefined;
  const givesReads = (now: NodeStatus): boolean => follows(now) && replayDelayOf(now) === 0;
  // Clients that bypass the gateways may still get in while only the gateways' login is refused.
  const takesSessions = (now: NodeStatus): boolean =>
    !failedChecks(now).some(({ name }) => name === sessionsCheck);
  const admits = (now: NodeStatus): boolean => serves() && whyUnable(now, "login") === undefined;
  return startGuardedHttp({
    ...options,
    routes: {
      "/health": {
        open: true,
        answer: (known) => {
          // The sidecar itself is well if it answers; Postgres may be down for a reason.
          const { postgres, state } = status();
          return jsonAnswer(
            `${JSON.stringify(known ? { sidecar: "ok", postgres, state } : { sidecar: "ok" })}\n`,
          );
        },
      },
      "/leader": check((now) => leadsWithQuorum(now) && takesSessions(now)),
      "/follower": check(givesReads),
      "/ready": check(
        (now) =>
          admits(now) &&
          (now.sleep !== undefined || leadsWithQuorum(now) || follows(now) || hasRetired?.() === true),
      ),
      "/gateway": check((now) => {
        probed();
        return admits(now);
      }),
      ...options.routes,
      "/status": { answer: () => jsonAnswer(statusJson(status())) },
      "/metrics": { answer: (_known, _body, accept) => metrics(acceptedMetricsFormat(accept)) },
    },
  });
}

/** Formats a status as JSON, with LSNs as Postgres prints them. */
export function statusJson(status: NodeStatus): string {
  return `${JSON.stringify(status, (_, value: unknown) => (typeof value === "bigint" ? formatLsn(value as never) : value), 2)}\n`;
}
