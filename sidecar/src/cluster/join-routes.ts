/** The leader's half of a join (config/src/joining.ts). These routes are open: a new machine has no certificate yet. */
import {
  type HttpAnswer,
  type HttpRoute,
  jsonAnswer,
  type Logger,
  messageOf,
  QuorateError,
} from "@quorate/common";
import { greetingSchema, handleOf, joinRequestSchema, machineOf, proofOf } from "@quorate/config/joining.ts";
import { authorityOf, sharedOf } from "@quorate/config/machine-files.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { ZodError } from "zod";
import { leadsWithQuorum, workingNodes } from "../roles.ts";
import { admit, badToken } from "./admission.ts";
import { type RecordKeeper, refuse, type Stored } from "./record-keeper.ts";

export type JoinOptions = {
  readonly config: SidecarConfig;
  readonly keeper: RecordKeeper;
  readonly status: () => NodeStatus;
  readonly isFounding: () => boolean;
  readonly logger: Logger;
};

const json = (value: object, code = 200): HttpAnswer => jsonAnswer(JSON.stringify(value), code);

export function joinRoutes({
  config,
  keeper,
  status,
  isFounding,
  logger,
}: JoinOptions): Record<string, HttpRoute> {
  const onLeader = (work: (body: unknown, stored: Stored) => Promise<object>): HttpRoute => ({
    open: true,
    posted: true,
    async answer(_known, body) {
      const now = status();
      if (!leadsWithQuorum(now) || isFounding()) {
        const other = keeper.record.nodes.find(({ id }) => id === now.leader && id !== now.node);
        const leader = other && { host: other.host, port: other.ports.http };
        return json({ problem: "the cluster has no leader that can commit", leader }, 503);
      }
      try {
        return json(await work(JSON.parse(body), await keeper.stored()));
      } catch (error) {
        if (error instanceof QuorateError || error instanceof ZodError || error instanceof SyntaxError) {
          return json({ problem: messageOf(error) }, 403);
        }
        logger.warn({ err: error }, "a machine could not join");
        return json({ problem: `${now.node} has failed; its log says why` }, 503);
      }
    },
  });
  return {
    "/authority": onLeader(async (body, { invitations }) => {
      const { handle } = greetingSchema.parse(body);
      const invitation = invitations.find(({ key }) => handleOf(key) === handle);
      if (invitation === undefined) {
        throw refuse(badToken);
      }
      const authority = authorityOf(config).cert;
      return { authority, proof: proofOf(invitation.key, authority) };
    }),
    "/join": onLeader(async (body, stored) => {
      const request = joinRequestSchema.parse(body);
      // First from memory: a stranger causes no work for Postgres.
      const admitTo = (now: Stored): Stored => admit(now, request, Date.now(), workingNodes(status()));
      const planned = admitTo(stored).record;
      const shared = sharedOf(config);
      const record = request.dryRun
        ? { ...planned, settings: {}, previousSettings: null }
        : await keeper.change(admitTo);
      const node = record.nodes.find(({ machine }) => machine === machineOf(request.claim));
      if (request.dryRun) {
        return { shared: { ...shared, secrets: {} }, node, record };
      }
      logger.info({ joined: node?.id, address: request.host }, "a machine has joined");
      return { shared, node, record };
    }),
  };
}
