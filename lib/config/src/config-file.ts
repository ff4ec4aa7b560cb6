/** What the configuration files have in common: the forms of names, ports and paths, how they are read, how they fail. */

import { isIPv6 } from "node:net";
import {
  codeOf,
  type Format,
  isPassword,
  messageOf,
  parseStored,
  passwordRule,
  QuorateError,
  readJsonFile,
  readPasswordFile,
} from "@quorate/common";
import { isNodeId } from "@quorate/consensus/types.ts";
import { z } from "zod";
import type { errorTable } from "./error-codes.ts";

export const nodeIdSchema = z
  .string()
  .refine(isNodeId, "must be a lower-case letter followed by at most 62 of a-z, 0-9, _ and -");
export const labelSchema = z.string().regex(/^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/, "must be a short name");
export const hostSchema = z
  .string()
  .refine(
    (text) => /^[a-z\d][a-z\d._-]{0,252}$/i.test(text) || (isIPv6(text) && !text.includes("%")),
    "must be a host name or an IP address",
  );
export const portSchema = z.number().int().min(1).max(65535);
export const portsSchema = z.strictObject({
  postgres: portSchema,
  grpc: portSchema,
  http: portSchema,
  /** The node's own gateway, which the sidecar runs: without a port there is none. */
  pooler: portSchema.optional(),
  /** Its port for reads. */
  poolerRead: portSchema.optional(),
});
/** For a configuration file, which must not get the fields that a newer release has put elsewhere. */
export const knownPorts = (ports: z.infer<typeof portsSchema>): z.infer<typeof portsSchema> =>
  portsSchema.strip().parse(ports);
export const pathSchema = z.string().min(1);
export const sqlNameSchema = z
  .string()
  .regex(/^[a-z_][a-z0-9_]{0,62}$/, "must be a lower-case SQL identifier");

/** PEM files of `quorate certs init`. */
export const tlsSchema = z.strictObject({ ca: pathSchema, cert: pathSchema, key: pathSchema });

/** The configuration or the environment is wrong and only a human can change that; exit code 2. */
export class ConfigError extends QuorateError {
  constructor(message: string) {
    super("bad_config" satisfies keyof typeof errorTable, message);
    this.name = "ConfigError";
  }
}

export function isLoopback(host: string): boolean {
  return host === "localhost" || host === "::1" || /^127\.\d+\.\d+\.\d+$/.test(host);
}

/** Without a `format`, the schema alone decides about unknown keys. */
export function parseConfigFile<T>(file: string, schema: z.ZodType<T>, format?: Format): T {
  let json: unknown;
  try {
    json = readJsonFile(file);
  } catch (error) {
    if (codeOf(error) === "EACCES") {
      throw new ConfigError(
        `can't read ${file}, because this user may not: run the command as the file's owner, or with sudo`,
      );
    }
    const isMalformed = codeOf(error) === "file_malformed";
    throw new ConfigError(isMalformed ? messageOf(error) : `can't read ${file}: ${messageOf(error)}`);
  }
  const result = format === undefined ? schema.safeParse(json) : parseStored(format, schema, json, file);
  if (result.success) {
    return result.data;
  }
  const problems = result.error.issues.map(
    (issue) => `  ${issue.path.join(".") || "(top level)"}: ${issue.message}`,
  );
  throw new ConfigError(`${file} is not valid:\n${problems.join("\n")}`);
}

export function readSecret(file: string, what: string): string {
  let secret: string;
  try {
    secret = readPasswordFile(file);
  } catch (error) {
    throw new ConfigError(`can't read the file in ${what}: ${messageOf(error)}`);
  }
  if (!isPassword(secret)) {
    throw new ConfigError(`${file} (${what}) ${passwordRule}: the password`);
  }
  return secret;
}
