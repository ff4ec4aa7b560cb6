/** The gRPC service: requests of coordinators and operators, put to the node. */
import { learnAddresses, messageOf } from "@quorate/common";
import {
  bootstrapProblem,
  type NodeAnswer,
  type NodeRequest,
  type NodeState,
  noLsn,
  noTerm,
  refusalToTell,
} from "@quorate/consensus";
import type { Accepted, CallContext, Refused, Reply, SidecarHandlers } from "@quorate/proto";
import { withAuthor } from "@quorate/proto/coordination/events.ts";
import type { ConnectionBudget } from "./budget/connection-budget.ts";
import type { SubmitOptions } from "./core-runner.ts";
import { bootstrap, control } from "./operator.ts";
import type { SidecarNode } from "./sidecar-node.ts";

const recruitTimeoutMs = 10_000;
/** The coordinator's own deadline ends the request sooner. It grows with the WAL that the candidate must read. */
const electTimeoutMs = 86_400_000;
const followTimeoutMs = 20_000;
/** Postgres answers "timeout" itself; this is for one that doesn't answer at all. */
const controlGraceMs = 1_000;
/** After this time, a request for the status no longer waits for a frozen Postgres. */
const refreshTimeoutMs = 200;

export type ServiceOptions = {
  readonly cluster: string;
  readonly shutdown: AbortSignal;
  readonly connections: ConnectionBudget;
};

type CoreHandlers = Pick<
  SidecarHandlers,
  "recruit" | "fetch" | "elect" | "follow" | "changeRuleset" | "quiesce"
>;

/** These are the requests of the consensus protocol. The node core decides about each of them. */
function coreHandlers(node: SidecarNode, shutdown: AbortSignal): CoreHandlers {
  async function ask<T>(
    request: NodeRequest,
    options: SubmitOptions,
    result: (answer: Exclude<NodeAnswer, { kind: "refused" }>) => T | null,
  ): Promise<Reply<T>> {
    if (node.hold !== undefined) {
      return refused("wrong_state", node.hold, node.core);
    }
    if (options.peer !== undefined) {
      await learnAddresses([options.peer.host]);
    }
    const answer = await node.submit(request, options);
    if (answer.kind === "refused") {
      return { ok: false, refusal: refusalToTell(answer.refusal) };
    }
    const value = result(answer);
    if (value === null) {
      throw new Error(`${request.kind} was answered with ${answer.kind}`);
    }
    return { ok: true, ...value } as Accepted<T>;
  }

  return {
    recruit: ({ term, coordinator, reason }, { signal }) =>
      ask(
        { kind: "recruit", term, coordinator, reason },
        { signal, timeoutMs: recruitTimeoutMs },
        (answer) => {
          if (answer.kind !== "recruited") {
            return null;
          }
          const status = node.status();
          const { commitLsn } = answer.report;
          return {
            inRecovery: true,
            leaseMs: 0,
            upMs: 0,
            incarnation: null,
            namesLife: false,
            ...answer.report,
            commitLsn: commitLsn === noLsn ? null : commitLsn,
            systemIdentifier: status.systemIdentifier,
            status,
          };
        },
      ),

    fetch: ({ term, coordinator, from, host, port, target, timeoutMs }, { signal }) =>
      ask(
        { kind: "fetch", term, coordinator, from, target },
        { signal, timeoutMs, peer: { host, port } },
        positionOf,
      ),

    elect: ({ term, coordinator, rule, joint, ruleset }, { signal }) =>
      ask(
        { kind: "elect", term, coordinator, rule, joint, ruleset },
        { signal, timeoutMs: electTimeoutMs },
        positionOf,
      ),

    // This continues when the caller has given up. A later term stops it, and nothing else needs to.
    follow: ({ host, port, ...request }) =>
      new Promise((resolve, reject) => {
        const options = {
          signal: shutdown,
          timeoutMs: followTimeoutMs,
          peer: { host, port },
          onCloning: () => resolve({ ok: true, done: "cloning" }),
        };
        ask({ kind: "follow", ...request }, options, (answer) =>
          answer.kind === "done" ? { done: "following" as const } : null,
        ).then(resolve, reject);
      }),

    changeRuleset: ({ term, rule, ruleset, timeoutMs }, { signal }) =>
      ask({ kind: "changeRuleset", term, rule, ruleset, timeoutMs }, { signal, timeoutMs }, (answer) =>
        answer.kind === "done" && answer.lsn !== undefined ? { lsn: answer.lsn } : null,
      ),

    quiesce: ({ term, on, timeoutMs }, { signal }) =>
      ask(
        { kind: "quiesce", term, on, timeoutMs },
        { signal, timeoutMs: timeoutMs + controlGraceMs },
        (answer) => (answer.kind === "done" ? { lsn: answer.lsn ?? null } : null),
      ),
  };
}

export function sidecarHandlers(
  node: SidecarNode,
  { cluster, shutdown, connections }: ServiceOptions,
): SidecarHandlers {
  const refuse = (code: string, message: string): Refused => refused(code, message, node.core);
  const handlers: SidecarHandlers = {
    ...coreHandlers(node, shutdown),

    async bootstrap(request) {
      if (request.cluster !== cluster) {
        return refuse("wrong_cluster", `this node belongs to cluster ${cluster}, not to ${request.cluster}`);
      }
      const postgres = node.data.exists() ? "stopped" : node.supervisor.phase;
      const problem = bootstrapProblem({ postgres, promise: node.promise });
      if (problem !== null) {
        return refuse(problem.code, problem.message);
      }
      return { ok: true, systemIdentifier: await bootstrap(node, shutdown) };
    },

    async control(request, context: CallContext) {
      if (node.hold !== undefined) {
        return refuse("wrong_state", node.hold);
      }
      const { action } = request;
      const { phase } = node.supervisor;
      const needsData =
        action !== "start" && action !== "wake" && action !== "put_back" && action !== "clear";
      const endsCopy = phase === "cloning" && action === "stop";
      if ((phase === "cloning" || phase === "absent") && needsData && !endsCopy) {
        return refuse("no_data", "this node has no data yet");
      }
      const signal = AbortSignal.any([context.signal, shutdown]);
      const problem = await control(node, request, signal);
      return problem === null ? { ok: true, status: node.status() } : refuse(problem.code, problem.message);
    },

    async record({ event }, { nameOf }) {
      try {
        await node.record(nameOf === undefined ? event : withAuthor(event, nameOf));
        return { ok: true, kept: true };
      } catch (error) {
        return refuse("not_recorded", messageOf(error));
      }
    },

    events: async ({ limit }) => ({ ok: true, events: await node.events.read(limit) }),

    async leaseConnections({ ends, ...renewal }) {
      if (!ends) {
        return { ok: true, ...(await connections.lease(renewal)) };
      }
      connections.end(renewal.holder);
      return { ok: true, share: 0, expiresMs: 0, budget: connections.budget };
    },

    async getStatus() {
      void node.sleep.look();
      await node.supervisor.refresh(refreshTimeoutMs);
      return node.status();
    },

    watch(request, subscription) {
      const { peer = "", signal } = subscription;
      if (!request.watcher.startsWith("gateway")) {
        node.watchers.add(request, subscription);
        return;
      }
      const load = (): Promise<void> =>
        node.loadSettings().catch((err: unknown) => node.logger.warn({ err }, "can't admit a gateway"));
      void node.accessLines.guard.admitGateway(peer, signal, load).then(() => {
        if (!signal.aborted) {
          node.watchers.add(request, subscription);
        }
      });
    },
    answer: (request) => node.watchers.answered(request),
  };
  return afterBegin(handlers, node.begun);
}

/** Every call waits until the node knows how its Postgres is. */
function afterBegin(handlers: SidecarHandlers, begun: Promise<void>): SidecarHandlers {
  return {
    recruit: (request, context) => begun.then(() => handlers.recruit(request, context)),
    fetch: (request, context) => begun.then(() => handlers.fetch(request, context)),
    elect: (request, context) => begun.then(() => handlers.elect(request, context)),
    follow: (request, context) => begun.then(() => handlers.follow(request, context)),
    changeRuleset: (request, context) => begun.then(() => handlers.changeRuleset(request, context)),
    quiesce: (request, context) => begun.then(() => handlers.quiesce(request, context)),
    bootstrap: (request, context) => begun.then(() => handlers.bootstrap(request, context)),
    control: (request, context) => begun.then(() => handlers.control(request, context)),
    record: handlers.record,
    events: handlers.events,
    leaseConnections: handlers.leaseConnections,
    answer: (request) => handlers.answer?.(request),
    getStatus: (context) => begun.then(() => handlers.getStatus(context)),
    watch: (request, subscription) => {
      void begun.then(() => {
        if (!subscription.signal.aborted) {
          handlers.watch(request, subscription);
        }
      });
    },
  };
}

function positionOf(answer: NodeAnswer): { readonly position: PositionOf } | null {
  return answer.kind === "position" ? { position: answer.position } : null;
}
type PositionOf = Extract<NodeAnswer, { kind: "position" }>["position"];

/** Makes a refusal that comes from the sidecar itself, and not from the node core. */
function refused(code: string, message: string, { promise, incarnation }: NodeState): Refused {
  const refusal = {
    code,
    message,
    promisedTerm: promise?.term ?? noTerm,
    promisedTo: promise?.coordinator ?? null,
    incarnation,
  };
  return { ok: false, refusal };
}
