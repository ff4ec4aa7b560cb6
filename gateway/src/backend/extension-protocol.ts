/**
 * Reads what the extension tells a gateway in errors and notices. gateway/shard-protocol.md describes the protocol, and
 * extension/src/gateway_protocol.h is the other end. Pure.
 */
import { message } from "@quorate/wire/build.ts";
import { be } from "@quorate/wire/codec.ts";

/** A field of an ErrorResponse or NoticeResponse, by its letter in PostgreSQL's protocol. */
export type Fields = ReadonlyMap<string, string>;

/** The SQLSTATE of a notice that is meant for the gateway, and not for its client. */
const forGateway = "QR014";

/** The values of the field R. A client's function can raise the SQLSTATE above, but it can't set this field. */
export const channels = {
  clock: "tell_stamps",
  report: "shard_report",
  query: "ask_gateway",
  probe: "ask_probe",
  call: "shard_call",
  indexProgress: "tell_checked_rows",
} as const;

/** A notice as shard_tell_with_answer() sends it, for a commit whose answer comes from the log. */
export const commitNotice = (text: string): Buffer =>
  message(be.notice, `SINFO\0VINFO\0C${forGateway}\0R${channels.clock}\0M${text}\0\0`);

/** Sent instead of a question: the function's transaction has ended, so the other shards needn't keep its snapshots. */
export const noMoreQuestions = "committed";

/** What a shard's open transaction can do. */
export const sharingAbilities = { keepsSnapshot: 1, checksReads: 2, takesSince: 4 } as const;

/** A step of a call, see extension/src/sharding/calls/call.c. */
export type CallNotice = {
  readonly kind: "call";
  readonly word: string;
  readonly values: readonly string[];
  readonly bytes: Buffer;
};

export type ShardNotice =
  | CallNotice
  /** The backend waits until the answer is delivered on another connection. */
  | { readonly kind: "question"; readonly text: string }
  | { readonly kind: "report"; readonly text: string }
  /** Code may have changed settings or temporary objects. Forging this only makes the gateway look. */
  | { readonly kind: "session"; readonly text: string }
  /** Whether the transaction needs one snapshot on all shards. `abilities` has bits of `sharingAbilities`. */
  | { readonly kind: "sharing"; readonly mode: number; readonly abilities?: number }
  /** See extension/src/sharding/transaction/session_order.c. The gateway passes the text on to other shards. */
  | { readonly kind: "wrote" | "lacks"; readonly text: string }
  /** See extension/src/sharding/transaction/opening.c. The text is read only if the transaction reaches a second shard. */
  | { readonly kind: "begun"; readonly text: string }
  | { readonly kind: "clock"; readonly clock: bigint; readonly late: boolean; readonly repeats: number };

/** Returns undefined for a notice that is meant for the client. */
export function readShardNotice(fields: Fields): ShardNotice | undefined {
  if (fields.get("C") !== forGateway) {
    return undefined;
  }
  const channel = fields.get("R");
  const text = fields.get("M") ?? "";
  if (channel === channels.call) {
    const [word = "", ...values] = text.split(" ");
    const bytes = Buffer.from(values.pop() ?? "", "hex");
    return { kind: "call", word, values, bytes };
  }
  if (channel === channels.query || channel === channels.probe || text === noMoreQuestions) {
    return { kind: "question", text };
  }
  if (channel !== channels.clock) {
    return { kind: channel === channels.report ? "report" : "session", text };
  }
  const [word, number = "", more] = text.split(" ");
  if (word === "wrote" || word === "lacks" || word === "begun") {
    return { kind: word, text: text.slice(word.length + 1) };
  }
  return word === "wish"
    ? { kind: "sharing", mode: Number(number), ...(more !== undefined && { abilities: Number(more) }) }
    : { kind: "clock", clock: BigInt(number), late: word === "late", repeats: Number(more ?? 0) };
}

const frequentHeads = [
  ["wrote", `SINFO\0VINFO\0C${forGateway}\0R${channels.clock}\0Mwrote `],
  ["begun", `SINFO\0VINFO\0C${forGateway}\0R${channels.clock}\0Mbegun `],
  ["drew", `SINFO\0VINFO\0C${forGateway}\0R${channels.call}\0Mdrew `],
] as const;

/** A shortcut for the notices that most writes or transactions send. Undefined: the one at `start` is another one, or incomplete. */
export function readFrequentNotice(
  bytes: Buffer,
  start: number,
  end: number,
): { readonly word: (typeof frequentHeads)[number][0]; readonly text: string } | undefined {
  const next = end - start > 5 ? start + 1 + bytes.readInt32BE(start + 1) : Number.POSITIVE_INFINITY;
  const body = next <= end ? bytes.toString("latin1", start + 5, next - 2) : "";
  const found = frequentHeads.find(([, head]) => body.startsWith(head));
  return found && { word: found[0], text: body.slice(found[1].length) };
}

export const isIndexProgress = (fields: Fields): boolean => fields.get("R") === channels.indexProgress;

const conditions = [
  "nothing_committed",
  "partly_committed",
  "lost_race",
  "needs_block",
  "other_pins",
] as const;

/** What an error says beyond its SQLSTATE. */
export type ErrorCondition = (typeof conditions)[number];

/** `dataType`: the field "d". */
export function errorCondition({
  dataType,
}: {
  readonly dataType?: string | undefined;
}): ErrorCondition | undefined {
  return conditions.find((each) => dataType === `quorate:${each}`);
}
