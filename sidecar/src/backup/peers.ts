/** Asks the other nodes for their status, at the addresses in the applied ruleset. */
import { readTlsFiles, type TlsFiles } from "@quorate/common";
import { connectSidecar, type NodeStatus, type SidecarClient } from "@quorate/proto";
import { manage } from "@quorate/proto/management.ts";
import pg from "pg";
import { z } from "zod";
import type { Peer } from "../conninfo.ts";

const askTimeoutMs = 2_000;
/**
 * This limit is generous. Without the answer no backup is used, and a leader that is already busy has to send all the
 * data.
 */
const identifyTimeoutMs = 15_000;
const checkpointTimeoutMs = 600_000;

const rulesetSchema = z.object({
  cohort: z.array(
    z.object({
      id: z.string(),
      properties: z.object({ grpc: z.string().optional() }).catchall(z.unknown()).optional(),
    }),
  ),
});

export type PeerAddress = { readonly id: string; readonly grpc: string };

/** Periodic checks ask for the same ruleset several times a second, and parsing it costs more than they do. */
let lastParsed: { readonly text: string | undefined; readonly addresses: readonly PeerAddress[] } | undefined;

/** Returns the addresses of the cohort, or none if the text is no ruleset. */
export function peerAddresses(rulesetText: string | undefined): PeerAddress[] {
  if (lastParsed === undefined || lastParsed.text !== rulesetText) {
    lastParsed = { text: rulesetText, addresses: parseAddresses(rulesetText) };
  }
  return [...lastParsed.addresses];
}

function parseAddresses(rulesetText: string | undefined): PeerAddress[] {
  if (rulesetText === undefined) {
    return [];
  }
  let parsed: unknown;
  try {
    parsed = JSON.parse(rulesetText);
  } catch {
    return [];
  }
  const ruleset = rulesetSchema.safeParse(parsed);
  if (!ruleset.success) {
    return [];
  }
  return ruleset.data.cohort.flatMap(({ id, properties }) =>
    properties?.grpc === undefined ? [] : [{ id, grpc: properties.grpc }],
  );
}

/** Runs CHECKPOINT on that node, if it is one of the peers. */
export async function checkpointOn(peers: readonly PeerAddress[], node: string): Promise<void> {
  const peer = peers.find(({ id }) => id === node);
  if (peer !== undefined) {
    await manage(peer.grpc, "checkpoint", {}, checkpointTimeoutMs);
  }
}

export class Peers {
  readonly #clients = new Map<string, SidecarClient>();
  readonly #connect: (address: string) => SidecarClient;

  constructor(connect: (address: string) => SidecarClient = connectSidecar) {
    this.#connect = connect;
  }

  /** Returns the statuses of all other nodes that answer. */
  async ask(own: NodeStatus): Promise<NodeStatus[]> {
    const answers = await Promise.all(
      this.#others(own).map((client) => client.getStatus({ deadlineMs: askTimeoutMs }).catch(() => null)),
    );
    return answers.filter((status) => status !== null);
  }

  /** Sends a line of the audit trail to the other nodes. Those that can't be reached don't get it. */
  async tell(own: NodeStatus, event: string): Promise<void> {
    await Promise.allSettled(
      this.#others(own).map((client) => client.record({ event }, { deadlineMs: askTimeoutMs })),
    );
  }

  #others(own: NodeStatus): SidecarClient[] {
    const addresses = peerAddresses(own.ruleset?.text).filter(({ id }) => id !== own.node);
    for (const [address, client] of this.#clients) {
      if (addresses.some(({ grpc }) => grpc === address)) {
        continue;
      }
      client.close();
      this.#clients.delete(address);
    }
    return addresses.map(({ grpc }) => {
      const client = this.#clients.get(grpc) ?? this.#connect(grpc);
      this.#clients.set(grpc, client);
      return client;
    });
  }

  close(): void {
    for (const client of this.#clients.values()) {
      client.close();
    }
    this.#clients.clear();
  }
}

/** Returns a client for a replication connection, which any node may open. */
export function replicationClient(
  { host, port }: Peer,
  user: string,
  password: string,
  tls?: TlsFiles,
  timeoutMs = askTimeoutMs,
): pg.Client {
  const client = new pg.Client({
    ...(tls === undefined ? {} : { ssl: readTlsFiles(tls) }),
    host,
    port,
    user,
    password,
    // @ts-expect-error: pg passes it on in the startup packet; its types don't know it
    replication: "true",
    connectionTimeoutMillis: timeoutMs,
    keepAlive: true,
    keepAliveInitialDelayMillis: 10_000,
  });
  return client.on("error", () => undefined);
}

/** Returns null if the node doesn't answer. */
export async function remoteSystemIdentifier(
  peer: Peer,
  user: string,
  password: string,
  tls?: TlsFiles,
): Promise<string | null> {
  const client = replicationClient(peer, user, password, tls, identifyTimeoutMs);
  try {
    await client.connect();
    const { rows } = await client.query<{ systemid: string }>("IDENTIFY_SYSTEM");
    return rows[0]?.systemid ?? null;
  } catch {
    return null;
  } finally {
    await client.end().catch(() => undefined);
  }
}
