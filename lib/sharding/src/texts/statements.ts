/** A text of several statements, taken apart. */
import type { Node, RawStmt } from "libpg-query";

export type Statement = {
  /** Without its semicolon. It may end in a comment that lacks its line break. */
  readonly text: string;
  readonly node: Node;
  /** The characters before it, as PostgreSQL counts them for the position of an error. */
  readonly offset: number;
};

/** The parser counts bytes of UTF-8. */
export function splitStatements(text: string, parsed: readonly RawStmt[]): Statement[] {
  let [index, bytes, characters] = [0, 0, 0];
  const advanceTo = (wanted: number): number => {
    for (; bytes < wanted && index < text.length; characters++) {
      const code = text.codePointAt(index) ?? 0;
      bytes += code < 0x80 ? 1 : code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
      index += code < 0x10000 ? 1 : 2;
    }
    return index;
  };
  return parsed.flatMap(({ stmt: node, stmt_location: location = 0, stmt_len: length = 0 }) => {
    const start = advanceTo(location);
    const offset = characters;
    const end = length === 0 ? text.length : advanceTo(location + length);
    return node === undefined ? [] : [{ text: text.slice(start, end), node, offset }];
  });
}
