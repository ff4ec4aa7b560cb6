/**
 * The secrets that can be rotated, and their files. A secret's own file holds the value in use. The other values that
 * count during a rotation are in a file beside it.
 */
import { statSync } from "node:fs";
import { formats, readRotation, rotationFileOf, stamped, writeDurable } from "@quorate/common";
import { z } from "zod";
import { readSecret } from "./config-file.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

export const rotatable = ["app", "monitor", "monitoring", "replication", "gateway"] as const;
export type Rotatable = (typeof rotatable)[number];

const valueSchema = z.string().regex(/^\P{Cc}+$/u);

export const secretStateSchema = z.object({
  /** The higher one wins. 0: it was never rotated. */
  version: z.int().min(0),
  value: valueSchema,
  /** Accepted already, but not used yet. */
  next: valueSchema.optional(),
  /** Still accepted. */
  former: valueSchema.optional(),
});
export type SecretState = z.infer<typeof secretStateSchema>;

/** By name. A later release may know more. */
export const secretStatesSchema = z.record(z.string(), secretStateSchema);
export type SecretStates = z.infer<typeof secretStatesSchema>;

type Files = Pick<SidecarConfig, "app" | "monitor" | "replication" | "gateway" | "tokenFile">;

export const fileOfSecret = (config: Files, name: Rotatable): string | undefined =>
  name === "monitoring" ? config.tokenFile : config[name]?.passwordFile;

export function readSecretState(file: string, what: string): SecretState {
  const { version, next, former } = readRotation(file);
  return { version, value: readSecret(file, what), next, former };
}

/** The one in use comes first. */
export const acceptedOf = ({ value, next, former }: SecretState): string[] => [
  ...new Set([value, next ?? value, former ?? value]),
];

/** Between its writes, too, the old and the new value count. Owner and mode stay. */
export async function writeSecretState(file: string, { value, ...rotation }: SecretState): Promise<void> {
  const { uid, gid, mode } = statSync(file);
  const like = { mode: mode & 0o777, ...(process.getuid?.() === 0 && { owner: { uid, gid } }) };
  const write = (state: Omit<SecretState, "value">): Promise<void> =>
    writeDurable(rotationFileOf(file), `${JSON.stringify(stamped(formats.rotation, state))}\n`, like);
  const before = readSecretState(file, "the secret");
  if (before.value !== value) {
    await write({ version: before.version, next: value, former: before.value });
    await writeDurable(file, `${value}\n`, like);
  }
  await write(rotation);
}
