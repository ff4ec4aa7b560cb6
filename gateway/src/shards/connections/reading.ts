/** The gateway must read a text as the shards will. Else a shard might find statements in it that the gateway refuses. */
import { type Failure, unsupported } from "./messages.ts";

/** The settings that it depends on. */
export const readingSettings = ["client_encoding", "standard_conforming_strings"];

export const otherEncoding = unsupported(
  "this client_encoding",
  "Use UTF8. For a file in another encoding, give COPY or \\copy an option such as (ENCODING 'LATIN1').",
);
export const backslash = unsupported("a backslash with standard_conforming_strings off", "Set it to on.");

/** Each statement asks, and a transaction has other values before and after it has got its server. */
const harmless = new WeakSet<ReadonlyMap<string, string>>();

/** What a text with a backslash gets, if anything. The values may be written as in SET. */
export function misreading(values: ReadonlyMap<string, string>): Failure | undefined {
  if (harmless.has(values)) {
    return undefined;
  }
  if (!/^(on|t|y|1)/i.test(values.get("standard_conforming_strings") ?? "on")) {
    return backslash;
  }
  const encoding = values.get("client_encoding")?.replace(/[^a-z\d]/gi, "") ?? "UTF8";
  if (!/^(UTF8|UNICODE|SQLASCII)$/i.test(encoding)) {
    return otherEncoding;
  }
  harmless.add(values);
  return undefined;
}
