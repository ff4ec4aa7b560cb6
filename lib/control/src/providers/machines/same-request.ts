/**
 * Lets `node init` and `node join` run twice. A node keeps what it was asked for, because the cluster's settings and
 * backups may have changed since, and a token that has been used can't be checked with the leader.
 */
import { hash } from "node:crypto";
import { existsSync } from "node:fs";
import path from "node:path";
import { readCheckedJson, writeCheckedJson } from "@quorate/common";
import { machineFiles } from "@quorate/config/machine-files.ts";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { z } from "zod";
import { cliErrors } from "../../error-codes.ts";

/** The command and its options, by name. */
export type Asked = Readonly<Record<string, unknown>>;

const madeSchema = z.object({
  cluster: z.string(),
  node: z.string(),
  address: z.string(),
  tokens: z.array(z.string()),
});
export type MadeNode = z.infer<typeof madeSchema>;

const requestSchema = z.object({ prints: z.record(z.string(), z.string()), made: madeSchema });

/** Some options are secrets, so only their hashes are stored. The order of settings doesn't count. */
function printsOf(asked: Asked): Record<string, string> {
  const given = Object.entries(asked).filter(([, value]) => value !== undefined);
  const textOf = (value: unknown): string =>
    JSON.stringify(typeof value === "object" ? Object.entries(value ?? {}).sort() : value);
  return Object.fromEntries(given.map(([name, value]) => [name, hash("sha256", textOf(value))]));
}

export async function rememberRequest(dir: string, asked: Asked, made: MadeNode): Promise<void> {
  await writeCheckedJson(nodePaths(dir).request, { prints: printsOf(asked), made });
}

/** Returns undefined if the directory has no node, or one whose request isn't known. Refuses another request. */
export async function madeBySameRequest(dir: string, asked: Asked): Promise<MadeNode | undefined> {
  const read =
    existsSync(path.join(dir, machineFiles.config)) && (await readCheckedJson(nodePaths(dir).request));
  const before = read && read.kind === "ok" ? requestSchema.safeParse(read.value).data : undefined;
  if (before === undefined) {
    return undefined;
  }
  const prints = printsOf(asked);
  const others = Object.keys({ ...prints, ...before.prints }).filter(
    (name) => prints[name] !== before.prints[name],
  );
  if (others.length > 0) {
    const options = others.map((name) => `--${name.replace(/[A-Z]/g, "-$&").toLowerCase()}`).join(", ");
    throw cliErrors.error(
      "directory_in_use",
      `${dir} already has a node, which was made with ${others.includes("command") ? "another command" : `another ${options}`}. Start it with "quorate node run", or choose another --dir`,
    );
  }
  return before.made;
}
