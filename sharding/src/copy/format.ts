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
  readonly encoding: string | undefined;
  readonly hasRejectLimit: boolean;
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

export function formatOf(statement: Node): CopyFormat {
  const options = new Map(
    as(statement, "CopyStmt")?.options?.map((node) => {
      const { defname, arg } = as(node, "DefElem") ?? {};
      return [defname, textOf(arg)];
    }),
  );
  const format = options.get("format");
  const kind = format === "csv" || format === "binary" ? format : "text";
  const quote = options.get("quote") ?? '"';
  return {
    kind,
    header: !/^(false|off|0)$/i.test(options.get("header") ?? "off"),
    delimiter: (options.get("delimiter") ?? (kind === "csv" ? "," : "\t")).charCodeAt(0),
    quote: quote.charCodeAt(0),
    escape: (options.get("escape") ?? quote).charCodeAt(0),
    nullText: options.get("null"),
    encoding: options.get("encoding"),
    hasRejectLimit: options.has("reject_limit"),
  };
}

/** The signature, the flags, and the length of what follows them. */
export const binaryHeaderBytes = 19;
export const binaryTrailer = (): Uint8Array => Uint8Array.of(0xff, 0xff);

/** The data is not in the format. */
export class BadCopyData extends Error {}

/** What begins at some place of the data, and ends before `end`. */
export type Unit = { readonly end: number } & (
  | { readonly kind: "header" }
  /** Without a key: PostgreSQL will refuse the row. */
  | { readonly kind: "row"; readonly key: Uint8Array | undefined }
  /** It goes to no shard. */
  | { readonly kind: "nothing" }
);

export interface UnitReader {
  /**
   * Undefined: the unit isn't complete. The next call then has the same bytes from `start` on, and more. `last`: no more
   * will come.
   */
  read(bytes: Uint8Array, start: number, last: boolean): Unit | undefined;
}
