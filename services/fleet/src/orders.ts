/** What the commands ask of a host's agent, over HTTPS with an operator's certificate. Each order may be repeated. */
import { X509Certificate } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import type { IncomingMessage } from "node:http";
import { request } from "node:https";
import path from "node:path";
import { text } from "node:stream/consumers";
import { codeOf, hostPort, messageOf, readTlsFiles } from "@quorate/common";
import { waysOfFleet, whyNotBeside } from "@quorate/common/upgrade-window.ts";
import { settingsSchema } from "@quorate/config/cluster-record.ts";
import { tenantNameSchema } from "@quorate/config/fleet-map.ts";
import { hostNamed, hostPaths, hostPorts, sentHostConfigSchema } from "@quorate/config/host-config.ts";
import { cliErrors } from "@quorate/control/error-codes.ts";
import { z } from "zod";
import { type Fleet, hostDir, operatorTls, type Seated } from "./fleet-file.ts";
import { type Edition, earlierSchema } from "./lineage.ts";

const secret = z.string().min(1);

const secrets = z.object({
  app: secret,
  replication: secret,
  monitor: secret,
  gateway: secret,
  cipherKey: secret,
});

export const orders = {
  hello: z.object({}),
  make: z.object({
    cluster: tenantNameSchema,
    slot: z.int().min(0),
    secrets,
    settings: settingsSchema,
    repository: tenantNameSchema,
    /** The major version of PostgreSQL for a node without an origin. The default is that of a new cluster. */
    major: z.int().optional(),
    /** Where the node's data comes from. Without an origin, the node starts empty. */
    origin: z
      .discriminatedUnion("kind", [
        z.object({ kind: z.literal("leader"), cluster: tenantNameSchema }),
        /** What this host keeps of a dropped database. Its log must reach `lsn`. */
        z.object({ kind: z.literal("kept"), cluster: tenantNameSchema, lsn: z.string().optional() }),
        z.object({
          kind: z.literal("backup"),
          cluster: tenantNameSchema,
          cipherKey: secret,
          repository: tenantNameSchema,
          /** Without a time, the whole archive is replayed. */
          time: z.string().optional(),
          /** The original lives on. */
          isBranch: z.boolean().optional(),
        }),
      ])
      .optional(),
  }),
  /** Restores the newest backup beside the nodes, and removes the result. */
  rehearse: z.object({
    cluster: tenantNameSchema,
    repository: tenantNameSchema,
    secrets,
    /** The archive must reach this one. */
    segment: z.string().optional(),
    /** Only look whether the repository lists all that is needed. */
    onlyPlans: z.boolean().optional(),
  }),
  /** An agent that doesn't know `isDropped` still keeps the data, where newer ones find it. */
  remove: z.object({
    cluster: tenantNameSchema,
    keepsData: z.boolean().optional(),
    isDropped: z.boolean().optional(),
  }),
  /** Answers with the directory of a dropped database's data, if it has one. */
  kept: z.object({ cluster: tenantNameSchema }),
  purge: z.object({ cluster: tenantNameSchema }),
  digest: z.object({ cluster: tenantNameSchema }),
  sleep: z.object({}),
  inventory: z.object({}),
  /** The bucket's keys, by their paths. The host tries them if they are new, or if the fleet is. */
  bucket: z.object({
    files: z.record(z.string(), z.string()),
    cipherKey: secret,
    isFounded: z.boolean(),
    /** It tries this section, in place of its own. */
    backup: z.record(z.string(), z.unknown()).optional(),
  }),
  tended: z.object({}),
  restart: z.object({ dryRun: z.boolean() }),
  configure: z.object({
    config: sentHostConfigSchema,
    earlier: earlierSchema,
    cert: z.string(),
    key: z.string(),
  }),
};

export type Order<Name extends keyof typeof orders> = z.infer<(typeof orders)[Name]>;

/** The answer to `hello`. */
export type Greeting = {
  /** Another one after each start of the agent. */
  readonly run: string;
  readonly running: string;
  readonly installed: string;
  /** The shared processes of this run have started. */
  readonly isReady: boolean;
  readonly certificateEndsAtMs: number;
  /** The edition of the host's host.json. */
  readonly edition: Edition;
  /** True if the last `configure` could not write host.json, or still hangs. */
  readonly cannotWrite?: boolean;
  /** Clusters whose node here didn't get the host's PostgreSQL, because of an error. */
  readonly keptOld?: readonly string[];
  readonly served: readonly string[];
};

export type Inventory = {
  readonly nodes: readonly { readonly cluster: string; readonly slot: number }[];
  readonly map: { readonly savedAtMs: number; readonly text: string } | null;
};

/** The answer to `sleep`. By cluster: whether its node is suspended. */
export type Sleep = Readonly<Record<string, boolean>>;

const timeoutsMs = {
  inventory: 60_000,
  restart: 3_600_000,
  digest: 3_600_000,
  bucket: 300_000,
  tended: 5_000,
  sleep: 5_000,
  hello: 5_000,
  configure: 30_000,
  make: 86_400_000,
  rehearse: 86_400_000,
  remove: 86_400_000,
  kept: 30_000,
  purge: 86_400_000,
};

function checkOperator(fleet: Fleet): void {
  const { cert } = operatorTls(fleet);
  if (new X509Certificate(readFileSync(cert)).validToDate.getTime() < Date.now()) {
    throw cliErrors.error("refused", `the certificate ${cert} has expired: "quorate fleet tend" renews it`);
  }
}

/** Returns what the agent has to tell the operator. */
export async function order<Name extends keyof typeof orders>(
  fleet: Fleet,
  id: string,
  name: Name,
  body: Order<Name>,
): Promise<string> {
  const host = hostNamed(fleet.hosts, id);
  const url = `https://${hostPort(host.address, hostPorts(host).agent)}/${name}`;
  const signal = AbortSignal.timeout(timeoutsMs[name]);
  const sent = request(url, { method: "POST", agent: false, signal, ...readTlsFiles(operatorTls(fleet)) });
  sent.setSocketKeepAlive(true, 10_000);
  const [response] = (await once(sent.end(JSON.stringify(body)), "response").catch((error: unknown) => {
    if (codeOf(error) === "CERT_HAS_EXPIRED") {
      throw cliErrors.error(
        "refused",
        `the certificate of ${id} has expired: run "quorate fleet tend", then copy cert.pem and key.pem from ${path.dirname(hostPaths(hostDir(fleet, id)).tls.cert)} over those in tls/ on that host`,
      );
    }
    throw cliErrors.error(
      "node_unreachable",
      `the host ${id} doesn't answer (${messageOf(error)}): start it, then run the command again`,
    );
  })) as [IncomingMessage];
  const said = (await text(response)).trim();
  if (response.statusCode !== 200) {
    checkOperator(fleet);
    throw cliErrors.error("refused", `${id}: ${said}`);
  }
  return said;
}

export const greet = async (fleet: Fleet, id: string): Promise<Greeting> =>
  JSON.parse(await order(fleet, id, "hello", {}));

/** Why a host can't be used. Only a silent one may be dead. */
export type Hindrance = {
  readonly id: string;
  readonly kind: "silent" | "no_greeting" | "cannot_write";
  readonly text: string;
};

export async function callHosts(fleet: Fleet, ids: readonly string[] = fleet.hosts.map(({ id }) => id)) {
  const greetings = new Map<string, Greeting>();
  const hindrances: Hindrance[] = [];
  const asked = ids.map((id) =>
    greet(fleet, id).then(
      (greeting) => ({ id, greeting }),
      (error: unknown): Hindrance =>
        codeOf(error) === "refused"
          ? { id, kind: "no_greeting", text: messageOf(error) }
          : {
              id,
              kind: "silent",
              text: `${id} doesn't answer: start it, or run "quorate fleet remove ${id}"`,
            },
    ),
  );
  for (const each of await Promise.all(asked)) {
    if ("greeting" in each) {
      greetings.set(each.id, each.greeting);
    } else {
      hindrances.push(each);
    }
  }
  return { greetings, hindrances };
}

/** Returns the greetings of the hosts that answer. */
export const greetHosts = async (fleet: Fleet) => (await callHosts(fleet)).greetings;

/** Throws if one of these hosts runs a release that is too old for this one. */
export function checkUpgradeWindow(greetings: ReadonlyMap<string, Pick<Greeting, "running">>): void {
  const peers = [...greetings].map(([name, { running }]) => ({ name, release: running }));
  const refusal = whyNotBeside(peers, waysOfFleet);
  if (refusal !== undefined) {
    throw cliErrors.error("refused", refusal);
  }
}

/** What is wrong with hosts that are alive. */
export const complaintsOf = (hindrances: readonly Hindrance[]): string[] => [
  ...new Set(hindrances.filter(({ kind }) => kind !== "silent").map((each) => each.text)),
];

/** One request per host. A cluster is suspended if all its nodes that are heard of are. Null: none is heard of. */
export async function askWhoSleeps(fleet: Fleet): Promise<(seated: Seated) => boolean | null> {
  const asked = fleet.hosts.map(
    async ({ id }): Promise<[string, Sleep]> => [
      id,
      JSON.parse(await order(fleet, id, "sleep", {}).catch(() => "{}")),
    ],
  );
  const said = new Map(await Promise.all(asked));
  return ({ cluster, seats }) => {
    const nodes = seats.flatMap(({ host }) => said.get(host)?.[cluster] ?? []);
    return nodes.length === 0 ? null : !nodes.includes(false);
  };
}
