/** As much of the plugin pgoutput's messages as merging needs. Rows are never read. */
import type { Lsn } from "./positions.ts";

const letter = (name: string): number => name.charCodeAt(0);

export const tags = {
  begin: letter("B"),
  commit: letter("C"),
  origin: letter("O"),
  relation: letter("R"),
  type: letter("Y"),
  insert: letter("I"),
  update: letter("U"),
  delete: letter("D"),
  truncate: letter("T"),
  message: letter("M"),
} as const;

export const viewOf = (bytes: Uint8Array): DataView =>
  new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);

/** One character for each byte: names are in the client's encoding. */
export function textOf(bytes: Uint8Array): string {
  let text = "";
  for (const byte of bytes) {
    text += String.fromCharCode(byte);
  }
  return text;
}

/** `commit`: where its commit record begins. `time`: in microseconds since 2000. */
export type Begin = { readonly commit: Lsn; readonly time: bigint; readonly xid: number };

export function readBegin(bytes: Uint8Array): Begin {
  const view = viewOf(bytes);
  return { commit: view.getBigUint64(1), time: view.getBigInt64(9), xid: view.getUint32(17) };
}

export function beginBytes({ commit, time, xid }: Begin): Uint8Array {
  const bytes = new Uint8Array(21).fill(tags.begin, 0, 1);
  const view = viewOf(bytes);
  view.setBigUint64(1, commit);
  view.setBigInt64(9, time);
  view.setUint32(17, xid);
  return bytes;
}

/** Of a Commit: where its record ends. */
export const readEnd = (bytes: Uint8Array): Lsn => viewOf(bytes).getBigUint64(10);

export function commitBytes({ commit, time }: Begin, end: Lsn): Uint8Array {
  const bytes = new Uint8Array(26).fill(tags.commit, 0, 1);
  const view = viewOf(bytes);
  view.setBigUint64(2, commit);
  view.setBigUint64(10, end);
  view.setBigInt64(18, time);
  return bytes;
}

/** Of a Relation, an Insert, an Update or a Delete. */
export const readTableId = (bytes: Uint8Array): number => viewOf(bytes).getUint32(1);

/** Changes the bytes. */
export function withTableId(bytes: Uint8Array, id: number): Uint8Array {
  viewOf(bytes).setUint32(1, id);
  return bytes;
}

/** Of a Relation: its schema and its name, with a zero between them. */
export const readTableName = (bytes: Uint8Array): string =>
  textOf(bytes.subarray(5, bytes.indexOf(0, bytes.indexOf(0, 5) + 1)));

export type Truncate = { readonly options: number; readonly ids: readonly number[] };

export function readTruncate(bytes: Uint8Array): Truncate {
  const view = viewOf(bytes);
  const ids = Array.from({ length: view.getUint32(1) }, (_, at) => view.getUint32(6 + 4 * at));
  return { options: view.getUint8(5), ids };
}

export function truncateBytes({ options, ids }: Truncate): Uint8Array {
  const bytes = new Uint8Array(6 + 4 * ids.length).fill(tags.truncate, 0, 1);
  const view = viewOf(bytes);
  view.setUint32(1, ids.length);
  view.setUint8(5, options);
  for (const [at, id] of ids.entries()) {
    view.setUint32(6 + 4 * at, id);
  }
  return bytes;
}

/** `end`: of its record. */
export type LogicalMessage = {
  readonly isTransactional: boolean;
  readonly end: Lsn;
  readonly prefix: string;
  readonly content: Uint8Array;
};

/** Ours are shorter. */
const longestPrefix = 64;

export function readMessage(bytes: Uint8Array): LogicalMessage {
  const zero = bytes.indexOf(0, 10);
  return {
    isTransactional: bytes[1] === 1,
    end: viewOf(bytes).getBigUint64(2),
    prefix: textOf(bytes.subarray(10, Math.min(zero, 10 + longestPrefix))),
    content: bytes.subarray(zero + 5),
  };
}

/** Changes the bytes of a logical message. */
export function withPosition(bytes: Uint8Array, position: Lsn): Uint8Array {
  viewOf(bytes).setBigUint64(2, position);
  return bytes;
}
