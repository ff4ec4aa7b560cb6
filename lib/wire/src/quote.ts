/** Quotes names and values for the texts that are sent to PostgreSQL. This module is pure and imports nothing. */

/** The result is always in double quotes, so it keeps its case and is never taken for a keyword. */
export const quoteIdentifier = (name: string): string => `"${name.replaceAll('"', '""')}"`;

/**
 * A string constant that means the same whether `standard_conforming_strings` is on or off. Like the server's
 * quote_literal(), it uses the form E'…' only if the text has a backslash.
 */
export const quoteLiteral = (text: string): string =>
  `${text.includes("\\") ? "E" : ""}'${text.replace(/['\\]/g, "$&$&")}'`;

/** A string in a command of the replication protocol, whose grammar has no E'…' and no backslash escapes. */
export const quoteReplicationLiteral = (text: string): string => `'${text.replaceAll("'", "''")}'`;

/** A value in postgresql.conf, where a backslash always begins an escape and a value can't span lines. */
export const quoteConfigValue = (text: string): string =>
  `'${text.replace(/['\\]/g, "$&$&").replaceAll("\n", "\\n")}'`;
