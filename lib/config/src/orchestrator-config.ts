/** orchestrator.json: what one orchestrator needs to know. One node's address is enough; the others are found. */
import path from "node:path";
import { formats, messageOf, parseStored, readJsonFile } from "@quorate/common";
import { defaultDetectorOptions } from "@quorate/consensus";
import { z } from "zod";
import { isLoopback, tlsSchema } from "./config-file.ts";
import { orchestratorErrors } from "./orchestrator-error-codes.ts";

const addressSchema = z
  .string()
  .regex(/^([^\s:]+|\[[\da-fA-F:.]+\]):\d{1,5}$/, "must be host:port of a sidecar's gRPC service");

export const usualSilentMs = 600;

export const orchestratorConfigSchema = z.strictObject({
  cluster: z.string().min(1),
  id: z.string().regex(/^[a-z][a-z0-9_-]{0,62}$/),
  zone: z.string().min(1),
  host: z.string().min(1).default("127.0.0.1"),
  /** What it shows to sidecars; they must show a certificate of the same authority. */
  tls: tlsSchema.optional(),
  /** The cluster's token. The orchestrator sends it to sidecars that use no certificates, and accepts it over HTTP. */
  tokenFile: z.string().min(1).optional(),
  /** Show the status to everybody. */
  insecure: z.boolean().default(false),
  /** Serve the web page and its API (docs/monitoring.md). */
  web: z.boolean().default(true),
  httpPort: z.number().int().min(1).max(65_535),
  nodes: z.array(addressSchema).min(1),
  /** After this time of silence a leader is replaced. Members hear from it every 125 ms. */
  silentMs: z.number().int().min(500).max(60_000).default(usualSilentMs),
  /** The upper limit of the hosts' strain, which adds to the patience. 0: the patience is fixed. */
  mostStrainMs: z.number().int().min(0).max(60_000).default(defaultDetectorOptions.mostStrainMs),
  /** So many leader changes within a minute before inferred reasons need more and more patience (a flapping link). */
  dampFree: z.number().int().min(0).max(1_000_000).default(defaultDetectorOptions.dampFree),
  /** These are policies as `quorate up --policy` takes them. Only the user's own modules need to be listed. */
  policies: z.array(z.string().min(1)).default([]),
  logLevel: z.enum(["trace", "debug", "info", "warn", "error"]).default("info"),
});

export type OrchestratorConfig = z.infer<typeof orchestratorConfigSchema>;
/** What may stand in the file (defaults left out). */
export type OrchestratorConfigInput = z.input<typeof orchestratorConfigSchema>;

export function loadOrchestratorConfig(file: string): OrchestratorConfig {
  let json: unknown;
  try {
    json = readJsonFile(file);
  } catch (error) {
    throw orchestratorErrors.error("bad_option", `could not read ${file}: ${messageOf(error)}`);
  }
  const result = parseStored(formats.orchestratorConfig, orchestratorConfigSchema, json, file);
  if (result.success) {
    return checked(file, result.data);
  }
  const problems = result.error.issues.map((issue) => `${issue.path.join(".") || "(top)"}: ${issue.message}`);
  throw orchestratorErrors.error("bad_option", `${file} is not valid: ${problems.join("; ")}`);
}

function checked(file: string, config: OrchestratorConfig): OrchestratorConfig {
  const { tls, tokenFile } = config;
  const guarded = tls !== undefined || (tokenFile !== undefined && isLoopback(config.host));
  if (!config.insecure && !guarded) {
    throw orchestratorErrors.error(
      "bad_option",
      tokenFile === undefined
        ? `${file}: any program could read the status of the cluster here: configure the cluster's token (tokenFile) or certificates (tls, see "quorate certs init"), or set "insecure": true`
        : `${file}: on ${config.host} the token would be sent unencrypted: configure certificates (tls, see "quorate certs init"), or set "insecure": true`,
    );
  }
  const at = (name: string): string => path.resolve(path.dirname(file), name);
  return {
    ...config,
    ...(tls === undefined ? {} : { tls: { ca: at(tls.ca), cert: at(tls.cert), key: at(tls.key) } }),
    ...(tokenFile === undefined ? {} : { tokenFile: at(tokenFile) }),
  };
}
