/**
 * Reads what extension/src/clients/receipts.c writes. In front of each commit, a leader logs the request's answer so far,
 * encrypted with a key that it has told only this connection.
 */
import { createDecipheriv } from "node:crypto";
import type { Endpoint } from "../route/endpoint.ts";

export const ticketParameter = "quorate_own.ticket";

/** What a connection is told at the end of its login. */
export type Ticket = {
  /** The system identifier. */
  readonly cluster: string;
  /** A committed position that lies before all requests of the connection. */
  readonly lsn: bigint;
  readonly connection: string;
  readonly key: Buffer;
};

/** How much of its answers a connection has received. The server counts in the same way, and with the same widths. */
export type Progress = {
  /** The ReadyForQuery messages after the login, modulo 2³². */
  readonly request: number;
  /** The bytes since the last of those. */
  readonly bytes: number;
  /** The CommandComplete and PortalSuspended messages among these. */
  readonly ends: number;
};

/** The last commit of a request, with how far its answer had got just before. */
export type Receipt = Progress & {
  readonly commitLsn: bigint;
  /** For ReadyForQuery. Undefined: the statement or the query continued after this commit. */
  readonly status: number | undefined;
  readonly mayLeaveState: boolean;
  /** Otherwise it was an Execute, a Sync or a function call that has committed. */
  readonly endsQuery: boolean;
  /** Of the CommandComplete that follows the commit. Empty: there is none. */
  readonly tag: string;
  /** The last bytes of the answer so far. */
  readonly tail: Buffer;
  /** The text of the notice by which a shard reports a commit. */
  readonly notice: string | undefined;
};

/** The requests of a lost connection, from the first one without an answer. They were all sent after `lsn` was committed. */
export type LostRequests = {
  readonly ticket: Ticket;
  readonly endpoint: Endpoint;
  readonly request: number;
  readonly count: number;
  readonly lsn: bigint;
};

export type Finding =
  /** The requests without a receipt have committed nothing here, and never will. See outside-effects.ts. */
  | {
      readonly kind: "final";
      readonly receipts: readonly Receipt[];
      readonly mayActOutside: boolean;
      readonly hasForeignTables?: boolean;
    }
  /** The leader can't tell. */
  | { readonly kind: "unknown" }
  /** No leader has answered in time. */
  | { readonly kind: "late" };

/** What is known of the requests that a lost connection still owes answers to. */
export type Verdict =
  /** `sinceError`: the first of them has committed before it failed, and its client has had the error. */
  | { readonly committed: "nothing"; readonly mayActOutside: boolean; readonly sinceError?: boolean }
  /** `mayLeaveState` is undefined if a request without a receipt is among those that may have committed. */
  | { readonly committed: "something"; readonly mayLeaveState: boolean | undefined }
  | { readonly committed: "unknown"; readonly isLate: boolean };

export function readTicket(text: string): Ticket | undefined {
  const [, cluster = "", lsn = "", connection = "", key] =
    /^(\d+) (\d+) (\d+) ([0-9a-f]{64})$/.exec(text) ?? [];
  return key === undefined
    ? undefined
    : { cluster, lsn: BigInt(lsn), connection, key: Buffer.from(key, "hex") };
}

/** `entry`: a part of the answer of extension/src/clients/lost_requests.c that begins with this ticket's connection. */
export function readReceipt(entry: string, { key }: Ticket): Receipt {
  const [, request, serial, commitLsn = "", hex = "", ...notice] = entry.split(" ");
  const counter = Buffer.alloc(16);
  counter.writeUInt32BE(Number(request), 0);
  counter.writeUInt32BE(Number(serial), 4);
  const text = createDecipheriv("aes-256-ctr", key, counter).update(Buffer.from(hex, "hex"));
  const tagEnd = text.indexOf(0, 8);
  return {
    request: Number(request),
    bytes: text.readUInt32BE(0),
    ends: text.readUInt16BE(4),
    commitLsn: BigInt(commitLsn),
    status: text.readUInt8(6) || undefined,
    mayLeaveState: (text.readUInt8(7) & 1) !== 0,
    endsQuery: (text.readUInt8(7) & 2) !== 0,
    tag: text.toString("latin1", 8, tagEnd),
    tail: text.subarray(tagEnd + 1),
    notice: notice.length === 0 ? undefined : notice.join(" "),
  };
}

/** What the connection lacks of the answer up to the commit. Undefined: it lacks more than the receipt has. */
export function missingOf(receipt: Receipt, received: Progress): Buffer | undefined {
  const lacking = (receipt.bytes - received.bytes) | 0;
  if (receipt.request !== received.request || lacking > receipt.tail.length) {
    return undefined;
  }
  return receipt.tail.subarray(receipt.tail.length - Math.max(0, lacking));
}

/** How many statements have been reported as ended beyond those that the receipt counts. */
export const endsBeyond = (receipt: Receipt, received: Progress): number =>
  (received.ends - receipt.ends) & 0xffff;
