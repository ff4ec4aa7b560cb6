/** The messages inside CopyData while a slot is read. */
import type { Lsn } from "@quorate/sharding/feed/index.ts";
import { be, fe } from "@quorate/wire/codec.ts";

export const xlogData = 0x77;
export const keepalive = 0x6b;
export const statusUpdate = 0x72;

/** Where the letter of such a message is in its CopyData, and where the plugin's message begins in XLogData. */
export const letterAt = 5;
export const payloadAt = 30;

const epochMs = Date.UTC(2000, 0, 1);

/** As PostgreSQL counts. */
export const nowUs = (): bigint => BigInt(Date.now() - epochMs) * 1000n;

function copyData(type: number, letter: number, length: number): Buffer {
  const bytes = Buffer.allocUnsafe(length);
  bytes[0] = type;
  bytes.writeInt32BE(length - 1, 1);
  bytes[letterAt] = letter;
  return bytes;
}

export function xlogDataBytes(position: Lsn, payload: Uint8Array, timeUs: bigint): Buffer {
  const bytes = copyData(be.copyData, xlogData, payloadAt + payload.length);
  bytes.writeBigUInt64BE(position, 6);
  bytes.writeBigUInt64BE(position, 14);
  bytes.writeBigInt64BE(timeUs, 22);
  bytes.set(payload, payloadAt);
  return bytes;
}

export function keepaliveBytes(position: Lsn, wantsReply: boolean): Buffer {
  const bytes = copyData(be.copyData, keepalive, 23);
  bytes.writeBigUInt64BE(position, 6);
  bytes.writeBigInt64BE(nowUs(), 14);
  bytes[22] = Number(wantsReply);
  return bytes;
}

/** Of XLogData or a keepalive. */
export const positionIn = (message: Buffer): Lsn => message.readBigUInt64BE(6);

export type Status = { readonly written: Lsn; readonly flushed: Lsn; readonly wantsReply: boolean };

const statusLength = 39;

export function statusBytes(written: Lsn, flushed: Lsn): Buffer {
  const bytes = copyData(fe.copyData, statusUpdate, statusLength).fill(0, 6);
  bytes.writeBigUInt64BE(written, 6);
  bytes.writeBigUInt64BE(flushed, 14);
  bytes.writeBigInt64BE(nowUs(), 30);
  return bytes;
}

/** Undefined: it is another message. */
export const readStatus = (message: Buffer): Status | undefined =>
  message[letterAt] === statusUpdate && message.length >= statusLength
    ? {
        written: message.readBigUInt64BE(6),
        flushed: message.readBigUInt64BE(14),
        wantsReply: message[38] !== 0,
      }
    : undefined;
