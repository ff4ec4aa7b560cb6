/** Whether this gateway has had to fall back to Node's own sockets, which take two to three times the processor time. */
import { createRequire } from "node:module";
import type { Config } from "../config/config.ts";
import { buildNative } from "./native-build.ts";

let known: { readonly reason: string | undefined } | undefined;

function findReason(): string | undefined {
  const build = buildNative();
  if (!("file" in build)) {
    return `its native transport can't be built (${build.reason.slice(0, 60)}). Run "quorate prepare" on its machine, and restart it`;
  }
  const addon = createRequire(import.meta.url)(build.file) as { readonly hasTls: number };
  return addon.hasTls === 1
    ? undefined
    : "its Node doesn't offer OpenSSL to addons, which matters for connections with TLS. Run it with the Node that Quorate installs";
}

/** The reason, with what to do about it. A gateway that was configured to use Node's sockets hasn't fallen back. */
export function slowPathOf({ transport }: Config): string | undefined {
  if (transport === "net") {
    return undefined;
  }
  known ??= { reason: findReason() };
  return known.reason;
}
