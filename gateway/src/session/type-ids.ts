/** Translates the ids of types in a statement, because the two sides of an import number their types differently. */

/** From the ids of one side to those of the other. */
export type TypeIds = ReadonlyMap<number, number>;

/** `body`: what follows the name in Parse. Undefined: it names none of these types. */
export const withTypeIds = (body: Buffer, typeIds: TypeIds): Buffer | undefined =>
  translated(body, body.indexOf(0) + 1, typeIds);

/** At `start` is a number of types, and behind it their ids. */
export function translated(bytes: Buffer, start: number, typeIds: TypeIds): Buffer | undefined {
  let copy: Buffer | undefined;
  for (let at = start + 2; at + 4 <= bytes.length; at += 4) {
    const other = typeIds.get(bytes.readUInt32BE(at));
    if (other !== undefined) {
      copy ??= Buffer.from(bytes);
      copy.writeUInt32BE(other, at);
    }
  }
  return copy;
}
