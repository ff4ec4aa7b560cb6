/** Methods that Node's Buffer has and its types don't list: several times faster than `toString` on short texts. */
declare global {
  interface Buffer<TArrayBuffer extends ArrayBufferLike = ArrayBufferLike> extends Uint8Array<TArrayBuffer> {
    latin1Slice(start?: number, end?: number): string;
    utf8Slice(start?: number, end?: number): string;
  }
}

/** Copies short pieces byte by byte: cheaper than a call out of JavaScript. */
export function copyBytes(from: Buffer, start: number, end: number, to: Buffer, at: number): void {
  if (end - start > longestShort) {
    from.copy(to, at, start, end);
  } else {
    for (let next = start, into = at; next < end; next++, into++) {
      to[into] = from[next] as number;
    }
  }
}

let input: Uint8Array | undefined;
let inputWords: DataView = new DataView(new ArrayBuffer(0));

export const wordsOf = (bytes: Uint8Array): DataView =>
  new DataView(bytes.buffer, bytes.byteOffset, bytes.length);

/** Most of what this thread copies is received into this buffer. */
export function receivesInto(bytes: Uint8Array): void {
  input = bytes;
  inputWords = wordsOf(bytes);
}

/** Up to this length a loop is cheaper than a call out of JavaScript. */
export const longestShort = 128;

/** Copies a short piece; out of that buffer, four bytes at a time. */
export function copyShort(from: Uint8Array, start: number, end: number, to: DataView, at: number): void {
  const shift = at - start;
  if (from !== input || end - start < 4) {
    for (let next = start; next < end; next++) {
      to.setUint8(next + shift, from[next] as number);
    }
    return;
  }
  const words = inputWords;
  const last = end - 4;
  for (let next = start; next < last; next += 4) {
    to.setInt32(next + shift, words.getInt32(next, true), true);
  }
  to.setInt32(last + shift, words.getInt32(last, true), true);
}

/** Whether [start, end) is what `other` begins with. From the end: what texts have in common is rather their beginning. */
export function sameShort(bytes: Uint8Array, start: number, end: number, other: DataView): boolean {
  const words = inputWords;
  let left = end - start;
  if (bytes === input) {
    while (left >= 4 && words.getInt32(start + left - 4, true) === other.getInt32(left - 4, true)) {
      left -= 4;
    }
  }
  while (left > 0 && bytes[start + left - 1] === other.getUint8(left - 1)) {
    left--;
  }
  return left === 0;
}

const spareBytes = 1024;
const maxSpares = 256;
const spares: Buffer[] = [];

/** A buffer of at least this length: a small one is one of a few that are used over and over. */
export function takeBuffer(length: number): Buffer {
  if (length > spareBytes) {
    return Buffer.allocUnsafeSlow(length);
  }
  return spares.pop() ?? Buffer.allocUnsafeSlow(spareBytes);
}

/** Takes back a buffer that is no longer used. */
export function giveBuffer(buffer: Buffer): void {
  if (buffer.length === spareBytes && spares.length < maxSpares) {
    spares.push(buffer);
  }
}

type Name = { readonly text: string; readonly bytes: Uint8Array };
const longestName = 32;
const names: (Name | undefined)[] = new Array(256).fill(undefined);

/** The name in [start, end). Programs use the same few again and again, and a string that is here costs less than a new one. */
export function nameIn(bytes: Buffer, start: number, end: number): string {
  const length = end - start;
  if (length === 0) {
    return "";
  }
  if (length > longestName) {
    return bytes.latin1Slice(start, end);
  }
  const place = ((bytes[end - 1] as number) + (bytes[start] as number) * 7 + length * 31) & 255;
  const known = names[place];
  if (known !== undefined && isName(known.bytes, bytes, start, length)) {
    return known.text;
  }
  const text = bytes.latin1Slice(start, end);
  names[place] = { text, bytes: new Uint8Array(bytes.subarray(start, end)) };
  return text;
}

function isName(name: Uint8Array, bytes: Buffer, start: number, length: number): boolean {
  if (name.length !== length) {
    return false;
  }
  for (let at = 0; at < length; at++) {
    if (name[at] !== bytes[start + at]) {
      return false;
    }
  }
  return true;
}
