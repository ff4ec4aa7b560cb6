/** The leader's half of a join (lib/config/src/joining.ts). These routes are open: a new machine has no certificate yet. */
import {
  type HttpAnswer,
  type HttpRoute,
  jsonAnswer,
  type Logger,
  messageOf,
  QuorateError,
} from "@quorate/common";
import { localQuery } from "@quorate/common/postgres/local-sql.ts";
import {
  greetingSchema,
  handleOf,
  type JoinRequest,
  joinRequestSchema,
  keyOf,
  machineOf,
  proofOf,
} from "@quorate/config/joining.ts";
import { authorityOf, sharedOf } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import type { NodeStatus } from "@quorate/proto";
import { ZodError } from "zod";
import { leadsWithQuorum, workingNodes } from "../roles.ts";
import { admit, badToken } from "./admission.ts";
import { type RecordStore, refuse, type Stored } from "./record-store.ts";
import { admitFounder, type Founding, founderFor, founderWelcome } from "./shard-founding.ts";

export type JoinOptions = {
  readonly config: SidecarConfig;
  readonly recordStore: RecordStore;
  readonly status: () => NodeStatus;
  readonly isFounding: () => boolean;
  readonly logger: Logger;
};

const json = (value: object, code = 200): HttpAnswer => jsonAnswer(JSON.stringify(value), code);

/** Tells the machine to ask again, at the given node if there is one. */
class Elsewhere extends Error {
  readonly leader: { readonly host: string; readonly port: number } | undefined;

  constructor(leader?: Elsewhere["leader"]) {
    super("another machine has founded the shard");
    this.leader = leader;
  }
}

/** With this, a machine finds out whether its own minor release is too old for the data. */
async function versionOf({ dir, ports }: SidecarConfig): Promise<{ postgres: string }> {
  const server = { socketDirectory: nodePaths(dir).run, port: ports.postgres };
  const [row] = await localQuery(server, "show server_version");
  return { postgres: String(row?.["server_version"]) };
}

/** Answers the first machine of a new shard. */
async function welcomeFounder(
  { config, recordStore, logger }: JoinOptions,
  stored: Stored,
  request: JoinRequest,
) {
  const admitFounderTo = (now: Stored): Founding => {
    const founding = admitFounder(now, request, Date.now());
    if (founding === undefined) {
      throw new Elsewhere();
    }
    return founding;
  };
  let founding = admitFounderTo(stored);
  const shared = sharedOf(config, stored.record);
  if (request.dryRun) {
    const { node, record, shared: own } = founderWelcome(founding, shared, Date.now());
    return {
      shared: { ...own, secrets: {} },
      node,
      record: { ...record, settings: {} },
      ...(await versionOf(config)),
    };
  }
  await recordStore.change((now) => {
    founding = admitFounderTo(now);
    return founding.stored;
  });
  logger.info({ shard: founding.shard, address: request.host }, "a machine founds a new shard");
  return founderWelcome(founding, shared, Date.now());
}

export function joinRoutes(options: JoinOptions): Record<string, HttpRoute> {
  const { config, recordStore, status, isFounding, logger } = options;
  const onLeader = (work: (body: unknown, stored: Stored) => Promise<object>): HttpRoute => ({
    open: true,
    posted: true,
    async answer(_known, body) {
      const now = status();
      if (!leadsWithQuorum(now) || isFounding()) {
        const other = recordStore.record.nodes.find(({ id }) => id === now.leader && id !== now.node);
        const leader = other && { host: other.host, port: other.ports.http };
        return json({ problem: "the cluster has no leader that can commit", leader }, 503);
      }
      try {
        return json(await work(JSON.parse(body), await recordStore.stored()));
      } catch (error) {
        if (error instanceof Elsewhere) {
          return json({ problem: error.message, leader: error.leader }, 503);
        }
        if (error instanceof QuorateError || error instanceof ZodError || error instanceof SyntaxError) {
          return json({ problem: messageOf(error) }, 403);
        }
        logger.warn({ err: error }, "a machine could not join");
        return json({ problem: `${now.node} has failed; its log says why` }, 503);
      }
    },
  });
  return {
    "/authority": onLeader(async (body, stored) => {
      const { handle } = greetingSchema.parse(body);
      const invitation = stored.invitations.find(({ key }) => handleOf(key) === handle);
      if (invitation === undefined) {
        throw refuse(badToken);
      }
      const founder = founderFor(stored, invitation);
      if (founder !== undefined) {
        throw new Elsewhere(founder);
      }
      const authority = authorityOf(config).cert;
      return { authority, proof: proofOf(invitation.key, authority) };
    }),
    "/join": onLeader(async (body, stored) => {
      const request = joinRequestSchema.parse(body);
      if (stored.invitations.some(({ key, shard }) => key === keyOf(request.token) && shard !== undefined)) {
        return welcomeFounder(options, stored, request);
      }
      // The token is first checked against memory, so that a stranger causes no work for Postgres.
      const admitTo = (now: Stored): Stored => admit(now, request, Date.now(), workingNodes(status()));
      const planned = admitTo(stored).record;
      const shared = sharedOf(config, stored.record);
      const record = request.dryRun
        ? { ...planned, settings: {}, previousSettings: null }
        : await recordStore.change(admitTo);
      const node = record.nodes.find(({ machine }) => machine === machineOf(request.claim));
      if (request.dryRun) {
        return { shared: { ...shared, secrets: {} }, node, record, ...(await versionOf(config)) };
      }
      logger.info({ joined: node?.id, address: request.host }, "a machine has joined");
      return { shared, node, record };
    }),
  };
}
