/** The tuples of binary COPY. The shards check what is in the header. */
import { BadCopyData, binaryHeaderBytes, type Unit, type UnitReader } from "./format.ts";

const signature = [..."PGCOPY\n\xff\r\n\0"].map((character) => character.charCodeAt(0));

function int32At(bytes: Uint8Array, at: number): number {
  const byte = (offset: number): number => bytes[at + offset] as number;
  return (byte(0) << 24) | (byte(1) << 16) | (byte(2) << 8) | byte(3);
}

function readHeader(bytes: Uint8Array, start: number): Unit | undefined {
  if (bytes.length < start + binaryHeaderBytes) {
    return undefined;
  }
  const more = int32At(bytes, start + binaryHeaderBytes - 4);
  if (more < 0 || signature.some((byte, at) => bytes[start + at] !== byte)) {
    throw new BadCopyData("COPY file signature not recognized");
  }
  const end = start + binaryHeaderBytes + more;
  return end <= bytes.length ? { kind: "header", end } : undefined;
}

export class TupleReader implements UnitReader {
  readonly #field: number;
  #next: "header" | "row" | "nothing" = "header";

  constructor(field: number) {
    this.#field = field;
  }

  read(bytes: Uint8Array, start: number, last: boolean): Unit | undefined {
    if (this.#next === "nothing") {
      throw new BadCopyData("received copy data after EOF marker");
    }
    const unit = this.#next === "header" ? readHeader(bytes, start) : this.#readTuple(bytes, start, last);
    if (unit === undefined && last) {
      throw new BadCopyData("unexpected EOF in COPY data");
    }
    if (unit !== undefined) {
      this.#next = unit.kind === "nothing" ? "nothing" : "row";
    }
    return unit;
  }

  #readTuple(bytes: Uint8Array, start: number, last: boolean): Unit | undefined {
    if (bytes.length < start + 2) {
      return last ? { kind: "nothing", end: bytes.length } : undefined; // as PostgreSQL does
    }
    const fields = int32At(bytes, start) >> 16;
    let at = start + 2;
    let key: Uint8Array | undefined;
    for (let field = 0; field < fields; field++) {
      if (at + 4 > bytes.length) {
        return undefined;
      }
      const length = int32At(bytes, at);
      if (length < -1) {
        throw new BadCopyData("invalid field size");
      }
      at += 4 + Math.max(length, 0);
      if (field === this.#field && length >= 0) {
        key = bytes.subarray(at - length, at);
      }
    }
    return at > bytes.length
      ? undefined
      : fields === -1
        ? { kind: "nothing", end: at }
        : { kind: "row", end: at, key };
  }
}
