/** The options of COPY that say where rows and fields end. PostgreSQL checks them before any data is sent. */
import type { Node } from "libpg-query";
import { as, itemsOf } from "../planner/tree.ts";

export type CopyFormat = {
  readonly kind: "text" | "csv" | "binary";
  readonly header: boolean;
  readonly delimiter: number;
  readonly quote: number;
  readonly escape: number;
  /** The option NULL. */
  readonly nullText: string | undefined;
  /** The option DEFAULT. */
  readonly defaultText: string | undefined;
  /** Of the data. Binary texts always have the client's. */
  readonly encoding: string;
  /** The server converts nothing. */
  readonly isUtf8: boolean;
  /** Whether this byte begins a pair whose second byte may look like a delimiter, a quote or a backslash. */
  readonly leads: ((byte: number) => boolean) | undefined;
  readonly rejectLimit: number | undefined;
  /** LOG_VERBOSITY silent. */
  readonly isSilent: boolean;
};

/** The settings that a server has reported to its client. */
export type Reported = { readonly get: (name: "client_encoding" | "server_version") => string | undefined };

/** As PostgreSQL's defGetString. */
function textOf(value: Node | undefined): string {
  if (as(value, "List") !== undefined) {
    return itemsOf(value).map(textOf).join(".");
  }
  if (as(value, "A_Star") !== undefined) {
    return "*";
  }
  const [number, truth] = [as(value, "Integer"), as(value, "Boolean")];
  if (number !== undefined) {
    return String(number.ival ?? 0);
  }
  const text = as(value, "String")?.sval ?? as(value, "Float")?.fval;
  return truth === undefined ? (text ?? "true") : String(truth.boolval === true);
}

/** By PostgreSQL's names and aliases (encnames.c). A character of four bytes in GB18030 is two such pairs. */
function leadsIn(encoding: string): CopyFormat["leads"] {
  if (/^(sjis|shiftjis(2004)?|mskanji|win(dows)?932)$/.test(encoding)) {
    return (byte) => byte >= 0x80 && (byte < 0xa1 || byte > 0xdf);
  }
  return /^(big5|gbk|uhc|gb18030|johab|win(dows)?(936|949|950))$/.test(encoding)
    ? (byte) => byte >= 0x80
    : undefined;
}

export function formatOf(statement: Node, reported?: Reported): CopyFormat {
  const options = new Map(
    as(statement, "CopyStmt")?.options?.map((node) => {
      const { defname, arg } = as(node, "DefElem") ?? {};
      return [defname, textOf(arg)];
    }),
  );
  const format = options.get("format");
  const kind = format === "csv" || format === "binary" ? format : "text";
  const quote = options.get("quote") ?? '"';
  const encoding =
    (kind === "binary" ? undefined : options.get("encoding")) ?? reported?.get("client_encoding") ?? "UTF8";
  const plainName = encoding.toLowerCase().replace(/[^a-z0-9]/g, "");
  const limit = options.get("reject_limit");
  return {
    kind,
    header: !/^(false|off|0)$/i.test(options.get("header") ?? "off"),
    delimiter: (options.get("delimiter") ?? (kind === "csv" ? "," : "\t")).charCodeAt(0),
    quote: quote.charCodeAt(0),
    escape: (options.get("escape") ?? quote).charCodeAt(0),
    nullText: options.get("null"),
    defaultText: options.get("default"),
    encoding,
    isUtf8: /^(utf8|unicode|sqlascii)$/.test(plainName),
    leads: leadsIn(plainName),
    rejectLimit: limit === undefined ? undefined : Number(limit.replaceAll("_", "")),
    isSilent: options.get("log_verbosity")?.toLowerCase() === "silent",
  };
}

/** The signature, the flags, and the length of what follows them. */
export const binaryHeaderBytes = 19;
export const binaryTrailer = (): Uint8Array => Uint8Array.of(0xff, 0xff);

/** The data is not in the format. */
export class BadCopyData extends Error {}

/** What begins at some place of the data, and ends before `end`. */
export type Unit = {
  readonly end: number;
  /**
   * How many lines PostgreSQL counts for it. Line ends in quotes count, too. In the first line of its data it doesn't
   * know yet how lines end, and counts carriage returns.
   */
  readonly lines?: { readonly first: number; readonly later: number };
} & (
  | { readonly kind: "header" }
  /** Without a key: PostgreSQL will refuse the row. `isUtf8`: the key is, in any encoding, because escapes have made it. */
  | { readonly kind: "row"; readonly key: Uint8Array | undefined; readonly isUtf8?: boolean }
  /** It goes to no shard. */
  | { readonly kind: "nothing" }
);

export const linesOf = ({ kind, lines }: Unit, isFirst: boolean): number =>
  lines === undefined ? Number(kind === "row") : isFirst ? lines.first : lines.later;

export interface UnitReader {
  /**
   * Undefined: the unit isn't complete. The next call then has the same bytes from `start` on, and more. `last`: no more
   * will come.
   */
  read(bytes: Uint8Array, start: number, last: boolean): Unit | undefined;
}
