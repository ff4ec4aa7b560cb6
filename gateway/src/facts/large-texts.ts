/**
 * Texts that would keep the parser, and so all clients of the worker, busy for too long. Its time and memory grow with
 * the number of words and signs. Deep nesting costs several times as much, and long strings cost little.
 */
import { skipComment, skipLine } from "./lexer.ts";
import { opaque, type StatementFacts, unparsed } from "./statement-facts.ts";

export type ParserLimits = { readonly parts: number; readonly bytes: number };

const usualLimits: ParserLimits = { parts: 20_000, bytes: 1024 * 1024 };
/** In a fleet, other tenants wait for the parser. */
export const fleetLimits: ParserLimits = { parts: 2_000, bytes: 64 * 1024 };
const longestHarmless = 2048;
/** Each word or sign of an expression may put what follows one level deeper, as in `1 + 1 + …` or `NOT NOT …`. */
const maxDepth = 2_000;
/** The parser makes a flat list of what these separate. */
const separator = /^([,;]|and|or)$/i;
/** A run of signs takes quadratic time. */
const manySigns = /[-+*/<>=~!@#%^&|`?]{64}/y;

/** Space, a parameter, a dollar quote, a word or number, the start of a comment, or any sign. */
const part = /[ \t\r\n]+|\$\d+|\$[\w\x80-\xff]*\$|[\w\x80-\xff][\w$\x80-\xff]*|--|\/\*|./sy;

/** What has to be assumed of a text that is too large; undefined: it may be parsed. */
export function factsIfTooLarge(
  bytes: Buffer,
  start: number,
  end: number,
  limits = usualLimits,
): StatementFacts | undefined {
  if (end - start <= longestHarmless) {
    return undefined;
  }
  const text = bytes.toString("latin1", start, end);
  if (
    text.length <= limits.bytes &&
    countParts(text, bytes.subarray(start, end), limits.parts) <= limits.parts
  ) {
    return undefined;
  }
  return factsWithoutParser(text);
}

/** What has to be assumed of a text that the server may understand, but that isn't parsed here. */
export function factsWithoutParser(text: string): StatementFacts {
  // A look at the server finds all that one such statement can leave behind.
  const onlyRows =
    /^\s*(select|insert|update|delete|merge|with|values|explain)\b/i.test(text) &&
    !/;\s*\S|set_config|setseed|hypopg_|dblink_connect|currval|lastval|\bpg_|u&"/i.test(text);
  return onlyRows ? unparsed : { ...opaque, ddl: true };
}

/** Stops beyond the limit. From where the parser might read the text otherwise, each byte counts. */
function countParts(text: string, bytes: Buffer, maxParts: number): number {
  let parts = 0;
  let at = 0;
  let depth = 0;
  /** The depth at each open bracket. */
  const open: number[] = [];
  while (at < text.length && parts <= maxParts) {
    part.lastIndex = at;
    const found = part.exec(text)?.[0] ?? " ";
    const next = endOf(found, text, bytes, at);
    manySigns.lastIndex = at;
    if ((found === "+" || found === "-") && manySigns.test(text)) {
      return Number.POSITIVE_INFINITY;
    }
    if (next < 0) {
      return parts + text.length - at;
    }
    if (found === "/*") {
      parts += next - at; // nested comments take quadratic time
    } else if (!/^[ \t\r\n]/.test(found)) {
      parts++;
      if (found === "(" || found === "[") {
        open.push(++depth);
      } else if (found === ")" || found === "]") {
        depth = open.pop() ?? 0;
      } else {
        depth = separator.test(found) ? (open.at(-1) ?? 0) : depth + 1;
      }
    }
    if (depth > maxDepth) {
      return Number.POSITIVE_INFINITY;
    }
    at = next;
  }
  return parts;
}

/** Of the part that begins with `found`; -1: unsure. */
function endOf(found: string, text: string, bytes: Buffer, at: number): number {
  if (found === "--") {
    return skipLine(bytes, at, bytes.length);
  }
  if (found === "/*") {
    return skipComment(bytes, at, bytes.length);
  }
  if (/^(['"]|\$[^$]{0,63}\$)$/.test(found)) {
    const close = text.indexOf(found, at + found.length);
    return close < 0 || (found === "'" && text[close - 1] === "\\") ? -1 : close + found.length;
  }
  return found.includes("$", 1) ? -1 : at + found.length;
}
