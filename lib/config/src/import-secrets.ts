/**
 * An import's password and private key are stored in a table, and so reach the backups. They are therefore sealed with
 * a key in the cluster's record. That key is sealed with the password of replication, which no backup has.
 */
import { randomBytes } from "node:crypto";
import { SecretFile } from "@quorate/common";
import { z } from "zod";
import type { ImportSpec } from "./import-spec.ts";
import { openWith, sealWith } from "./sealing.ts";
import type { SidecarConfig } from "./sidecar-config.ts";

type Node = Pick<SidecarConfig, "replication">;
type Secret = ImportSpec["secret"];

const purpose = "import";
/** Earlier releases, major upgrades and callers in SQL store a text as it is. */
const mark = "sealed by Quorate: ";

const passwordOf = ({ replication }: Node): SecretFile => new SecretFile(replication.passwordFile);

function opened(passwords: readonly string[], sealed: string): string | undefined {
  return z.object({ text: z.string() }).safeParse(openWith(passwords, purpose, sealed)).data?.text;
}

const changed = (secret: Secret, change: (text: string) => string | undefined): Secret =>
  Object.fromEntries(Object.entries(secret).map(([name, text]) => [name, text && change(text)]));

/** Returns the record's `importKey`, sealed with `password`. It is a new one if the record has none that can be opened. */
export function sealedImportKey(
  node: Node,
  before: string | undefined,
  password = passwordOf(node).value,
): string {
  const text = opened(passwordOf(node).accepted, before ?? "") ?? randomBytes(32).toString("base64");
  return sealWith(password, purpose, { text });
}

export function sealImportSecret(node: Node, importKey: string | undefined, secret: Secret): Secret {
  const key = z.string().parse(opened(passwordOf(node).accepted, importKey ?? ""));
  return changed(secret, (text) => mark + sealWith(key, purpose, { text }));
}

/** What can't be opened, as in a restored cluster, is left out. The old server then asks for a password. */
export function openImportSecret(node: Node, importKey: string | undefined, secret: Secret): Secret {
  const key = opened(passwordOf(node).accepted, importKey ?? "") ?? "";
  return changed(secret, (text) => (text.startsWith(mark) ? opened([key], text.slice(mark.length)) : text));
}
