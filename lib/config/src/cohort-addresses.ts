/** Reads the addresses of the sidecars from the text of a ruleset. */
import { z } from "zod";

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
