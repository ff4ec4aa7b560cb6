/**
 * Puts the records of WAL together from its pages, one segment after the other. Pure.
 *
 * The layout is that of PostgreSQL's xlog_internal.h and xlogrecord.h. The archiver and pgBackRest have checked the
 * bytes. Here each record must only name the one before it, so that none is overlooked.
 */
import { aligned, bodyOf, pageBytes, pageFlags, recordHeaderBytes } from "./wal-times.ts";

/** `lsn`: where it begins. `bytes`: with its header, and without those of pages. */
export type WalRecord = { readonly lsn: bigint; readonly bytes: Buffer };

type Unfinished = { readonly lsn: bigint; readonly parts: Buffer[]; missing: number };

export class WalReader {
  readonly #take: (record: WalRecord) => void;
  #unfinished: Unfinished | undefined;
  #previousLsn: bigint | undefined;
  #endLsn = 0n;

  constructor(take: (record: WalRecord) => void) {
    this.#take = take;
  }

  /** Of the last whole record. */
  get endLsn(): bigint {
    return this.#endLsn;
  }

  /** Throws RangeError if the records don't follow each other. */
  read(segment: Buffer, startLsn: bigint): void {
    for (let page = 0; page + pageBytes <= segment.length; page += pageBytes) {
      // The pages behind a switch are not written.
      if (segment.readBigUInt64LE(page + 8) !== startLsn + BigInt(page)) {
        return;
      }
      const end = page + pageBytes;
      let at = this.#continue(segment, page, startLsn);
      while (at < end && segment.readUInt32LE(at) >= recordHeaderBytes) {
        const length = segment.readUInt32LE(at);
        const [lsn, bytes] = [startLsn + BigInt(at), segment.subarray(at, Math.min(at + length, end))];
        at += aligned(length);
        if (bytes.length < length) {
          this.#unfinished = { lsn, parts: [bytes], missing: length - bytes.length };
        } else {
          this.#finish({ lsn, bytes }, startLsn + BigInt(at));
        }
      }
    }
  }

  /** Returns where the page's first record begins. One that a crash has cut off is not continued. */
  #continue(segment: Buffer, page: number, startLsn: bigint): number {
    const body = bodyOf(segment, page);
    const continues = (segment.readUInt16LE(page + 2) & pageFlags.continuesRecord) !== 0;
    const rest = continues ? segment.readUInt32LE(page + 16) : 0;
    const record = this.#unfinished?.missing === rest ? this.#unfinished : undefined;
    this.#unfinished = undefined;
    if (record !== undefined) {
      const part = segment.subarray(body, Math.min(body + rest, page + pageBytes));
      record.parts.push(part);
      record.missing -= part.length;
      if (record.missing > 0) {
        this.#unfinished = record;
      } else {
        const bytes = Buffer.concat(record.parts);
        this.#finish({ lsn: record.lsn, bytes }, startLsn + BigInt(body + aligned(rest)));
      }
    }
    return body + aligned(rest);
  }

  #finish(record: WalRecord, endLsn: bigint): void {
    if (this.#previousLsn !== undefined && record.bytes.readBigUInt64LE(8) !== this.#previousLsn) {
      throw new RangeError(`the record at byte ${record.lsn} of the log doesn't follow the one before it`);
    }
    this.#previousLsn = record.lsn;
    this.#endLsn = endLsn;
    this.#take(record);
  }
}

/** `file`: the ids of its database and of its file, as "16384/16390". */
export type Block = { readonly file: string; readonly data: Buffer };

const ids = { lastBlock: 32, topTransaction: 252, origin: 253, longData: 254, shortData: 255 };
const blockFlags = { hasImage: 0x10, sameRelation: 0x80 };
const imageFlags = { hasHole: 0x01, compressed: 0x1c };

/** What a resource manager has put into a record: its own data, and that of its first block. */
export function contentsOf({ bytes }: WalRecord): { readonly data: Buffer; readonly block?: Block } {
  let at = recordHeaderBytes;
  let [blockBytes, dataBytes] = [0, 0];
  let first: { readonly file: string; readonly imageBytes: number; readonly length: number } | undefined;
  while (at + blockBytes < bytes.length && dataBytes === 0) {
    const id = bytes.readUInt8(at);
    if (id === ids.shortData || id === ids.longData) {
      dataBytes = id === ids.shortData ? bytes.readUInt8(at + 1) : bytes.readUInt32LE(at + 1);
      at += id === ids.shortData ? 2 : 5;
    } else if (id === ids.origin || id === ids.topTransaction) {
      at += id === ids.origin ? 3 : 5;
    } else if (id <= ids.lastBlock) {
      const [flags, length] = [bytes.readUInt8(at + 1), bytes.readUInt16LE(at + 2)];
      const imageBytes = flags & blockFlags.hasImage ? bytes.readUInt16LE(at + 4) : 0;
      const image = flags & blockFlags.hasImage ? bytes.readUInt8(at + 8) : undefined;
      at +=
        4 + (image === undefined ? 0 : image & imageFlags.hasHole && image & imageFlags.compressed ? 7 : 5);
      first ??= { file: fileAt(bytes, at), imageBytes, length };
      at += (flags & blockFlags.sameRelation ? 0 : 12) + 4;
      blockBytes += imageBytes + length;
    } else {
      throw new RangeError(`a record of the log has a part of the unknown kind ${id}`);
    }
  }
  const data = bytes.subarray(at + blockBytes);
  if (first === undefined) {
    return { data };
  }
  const start = at + first.imageBytes;
  return { data, block: { file: first.file, data: bytes.subarray(start, start + first.length) } };
}

/** Of a RelFileLocator. Its tablespace is left out. */
export const fileAt = (bytes: Buffer, at: number): string =>
  `${bytes.readUInt32LE(at + 4)}/${bytes.readUInt32LE(at + 8)}`;
