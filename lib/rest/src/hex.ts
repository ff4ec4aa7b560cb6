/** Bytes travel to and from PostgreSQL as hexadecimal text, in lower case. */

const digitOf = (value: number): number => value + (value < 10 ? 48 : 87);
const numberOf = (digit: number): number => digit - (digit < 97 ? 48 : 87);

export function toHex(bytes: Uint8Array): string {
  const digits = new Uint8Array(bytes.length * 2);
  bytes.forEach((byte, at) => {
    digits[at * 2] = digitOf(byte >> 4);
    digits[at * 2 + 1] = digitOf(byte & 15);
  });
  return new TextDecoder().decode(digits);
}

export const fromHex = (text: string): Uint8Array =>
  new Uint8Array(text.length / 2).map(
    (_, at) => numberOf(text.charCodeAt(at * 2)) * 16 + numberOf(text.charCodeAt(at * 2 + 1)),
  );
