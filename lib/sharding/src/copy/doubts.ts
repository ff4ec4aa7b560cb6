/**
 * Keys of COPY that only PostgreSQL can read: those in another encoding, times that depend on settings, integers in other
 * bases, and texts that their column may cut. A server hashes them. If it reads one otherwise than the COPY does, the
 * table's constraint refuses the row.
 */
import { hashSql, type KeyType } from "../key-hash.ts";
import { isTimeType } from "../key-times.ts";
import { sqlTypes } from "../texts/insert.ts";
import { quotedText } from "../texts/tokens.ts";

/** A key's bytes in hex, behind "u" if they are UTF-8, or "f" if they have the file's encoding. */
export type Doubt = string;

const hexDigits = new TextEncoder().encode("0123456789abcdef");
const decoder = new TextDecoder();

export function doubtOf(key: Uint8Array, isUtf8: boolean): Doubt {
  const hex = new Uint8Array(2 * key.length);
  key.forEach((byte, at) => {
    hex[2 * at] = hexDigits[byte >> 4] as number;
    hex[2 * at + 1] = hexDigits[byte & 15] as number;
  });
  return (isUtf8 ? "u" : "f") + decoder.decode(hex);
}

const settings = ["DateStyle", "TimeZone", "timezone_abbreviations"];

/** For the session that runs the COPY. Its one row is the `circumstances` of `hashesSql`. */
export function circumstancesSql(table: string, key: string): string {
  const length = `WITH RECURSIVE chain (type, modifier) AS (
      SELECT atttypid, atttypmod FROM pg_catalog.pg_attribute
      WHERE attrelid = pg_catalog.to_regclass(${quotedText(table)}) AND attname = ${quotedText(key)}
      UNION ALL SELECT typbasetype, typtypmod FROM pg_catalog.pg_type, chain WHERE oid = type AND typtype = 'd')
    SELECT pg_catalog.max(modifier) - 4 FROM chain WHERE modifier > 4`;
  const values = settings.map((name) => `pg_catalog.current_setting('${name}')`);
  return `SELECT (${length}), pg_catalog.to_json(pg_catalog.now()), ${values.join(", ")}`;
}

function keysSql(encoding: string, doubts: readonly Doubt[]): string {
  const read = `pg_catalog.convert_from(pg_catalog.decode(pg_catalog.substr(doubt, 2), 'hex'),
    CASE pg_catalog.left(doubt, 1) WHEN 'u' THEN 'UTF8' ELSE ${quotedText(encoding)} END::pg_catalog.name)`;
  return `(SELECT ${read} AS key, number
    FROM pg_catalog.string_to_table('${doubts.join(",")}', ',') WITH ORDINALITY doubts (doubt, number) OFFSET 0) keys`;
}

/** An array with their texts. */
export const doubtsSql = (encoding: string, doubts: readonly Doubt[]): string =>
  `ARRAY(SELECT key FROM ${keysSql(encoding, doubts)} ORDER BY number)`;

/** For any session. It gives a row for each doubt: the hash, or NULL if the key is no value of its type. */
export function hashesSql(
  type: KeyType,
  encoding: string,
  [length, now, ...values]: readonly (string | null)[],
  doubts: readonly Doubt[],
): string {
  const { name } = sqlTypes[type];
  const sets = values.map((value, at) => `SET LOCAL ${settings[at]} = ${quotedText(value ?? "")}; `);
  const key =
    type === "text" && length
      ? `pg_catalog.left(key, ${Number(length)})`
      : isTimeType(type) && now
        ? `CASE pg_catalog.lower(pg_catalog.btrim(key)) WHEN 'now' THEN ${quotedText(now.replaceAll('"', ""))} ELSE key END`
        : "key";
  return `${sets.join("")}SELECT CASE WHEN pg_catalog.pg_input_is_valid(key, '${name}') THEN ${hashSql(type, `((${key})::${name})`)} END
    FROM ${keysSql(encoding, doubts)} ORDER BY number`;
}
