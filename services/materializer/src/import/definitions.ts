/** Definitions are in no stream, so the dumps of both sides are compared before a switch. This reads and compares them. Pure. */
import { createHash } from "node:crypto";
import type { Side } from "@quorate/sharding/workflow.ts";

/** From a name for people, like "column public.orders.total", to a hash of the statements. */
export type Definitions = Readonly<Record<string, string>>;
export type BothDefinitions = Readonly<Record<Side, Definitions>>;
/** Why a trial restore couldn't make these definitions. */
export type Failures = ReadonlyMap<string, string>;

type Entry = { readonly type: string; readonly schema: string; readonly name: string; readonly sql: string };

export const hashOf = (text: string): string => createHash("sha256").update(text).digest("hex").slice(0, 16);

const header = /^--\n-- Name: (.*); Type: ([A-Z ]+); Schema: (.*); Owner: .*\n--\n/m;
const accessMethod = /^SET default_table_access_method = .*;$/m;

/** pg_restore says which access method tables have only when that changes, in front of an entry. */
function entriesOf(script: string): Entry[] {
  const [start = "", ...parts] = script
    .replace(/--\n-- PostgreSQL database dump complete\n--\s*$/, "")
    .split(header);
  const entries: Entry[] = [];
  let method = accessMethod.exec(start)?.[0] ?? "";
  for (let at = 0; at < parts.length; at += 4) {
    const [name = "", type = "", schema = "", text = ""] = parts.slice(at, at + 4);
    const sql = text.replace(accessMethod, "").trim();
    entries.push({
      type,
      schema,
      name,
      sql: /^(TABLE|MATERIALIZED VIEW)$/.test(type) ? `${sql}\n${method}` : sql,
    });
    method = accessMethod.exec(text)?.[0] ?? method;
  }
  return entries;
}

function nameOf({ type, schema, name }: Entry): string {
  const within = schema === "-" ? "" : `${schema}.`;
  if (type === "ACL" || type === "COMMENT") {
    const [, kind = "", object = name] = /^((?:[A-Z]+ )+)(.*)$/s.exec(name) ?? [];
    if (type === "ACL" && (kind === "TABLE " || kind === "COLUMN ")) {
      // Frozen text: it is a key, which is stored and matched (docs/internals/formats.md#errors-in-code).
      return `rights on ${within}${kind === "TABLE " ? object : object.replace(/\.("[^"]*"|[^."]*)$/, "")}`;
    }
    return `${type === "ACL" ? "rights" : "comment"} on ${kind.toLowerCase()}${within}${object}`;
  }
  return `${type.toLowerCase()} ${within}${name}`;
}

/** Each column gets a name of its own. The table keeps their order. Only PostgreSQL 18 has names for NOT NULL. */
function withColumns(entry: Entry): [string, string][] {
  const columns: [string, string][] = [];
  const sql = entry.sql
    .replace(/\n+(?=ALTER |SET )/g, "\n")
    .replace(/\bCONSTRAINT (?:"(?:[^"]|"")*"|\S+) NOT NULL\b/g, "NOT NULL")
    .replace(
      /^ {4}((?:"(?:[^"]|"")*")|[a-z_][a-z_0-9]*) (.*?),?$/gm,
      (_, column: string, definition: string) => {
        columns.push([`column ${entry.schema}.${entry.name}.${column}`, definition]);
        return column;
      },
    );
  return [[nameOf(entry), sql], ...columns];
}

/** A new order of grants, or of a policy's roles, is no change. */
function textsOf(entry: Entry): [string, string][] {
  const sorted = (text: string, separator: string): string => text.split(separator).sort().join(separator);
  switch (entry.type) {
    case "TABLE":
      return withColumns(entry);
    case "ACL":
    case "DEFAULT ACL":
      return [[nameOf(entry), sorted(entry.sql, "\n")]];
    case "POLICY":
      return [
        [
          nameOf(entry),
          entry.sql.replace(/(?<= TO ).*?(?= USING \(| WITH CHECK \(|;$)/, (roles) => sorted(roles, ", ")),
        ],
      ];
    default:
      return [[nameOf(entry), entry.sql]];
  }
}

/** `script`: from pg_restore. `isLeftOut` gets the beginning of an entry's line in its list. */
export function definitionsIn(script: string, isLeftOut: (title: string) => boolean): Definitions {
  const texts = new Map<string, string[]>();
  for (const entry of entriesOf(script)) {
    const title = `${entry.type} ${entry.schema} ${entry.name} `;
    // A server hides the options of others' user mappings. The schema quorate is the cluster's own.
    const isCompared =
      !/^(MATERIALIZED VIEW DATA |USER MAPPING |SCHEMA - quorate $|\w+ - SCHEMA quorate $)/.test(title) &&
      entry.schema !== "quorate";
    for (const [name, text] of isCompared && !isLeftOut(title) ? textsOf(entry) : []) {
      texts.set(name, [...(texts.get(name) ?? []), text]);
    }
  }
  return Object.fromEntries([...texts].map(([name, all]) => [name, hashOf(all.sort().join("\n"))]));
}

export type Differences = {
  /** Their texts were equal, and one side has changed. */
  readonly certain: readonly string[];
  /** They may be the same in other words: each major version has its own, and a restore changes some. */
  readonly possible: readonly string[];
};

/** `agreed`: both sides when they last were known to agree. Undefined: they never were. */
export function differences(agreed: BothDefinitions | undefined, now: BothDefinitions): Differences {
  const changes = (name: string): number =>
    Number(now.old[name] !== agreed?.old[name]) + Number(now.new[name] !== agreed?.new[name]);
  const names = Object.keys({ ...now.old, ...now.new })
    .filter((name) => now.old[name] !== now.new[name] && changes(name) > 0)
    .sort();
  const isCertain = (name: string): boolean =>
    agreed !== undefined && agreed.old[name] === agreed.new[name] && changes(name) === 1;
  return { certain: names.filter(isCertain), possible: names.filter((name) => !isCertain(name)) };
}

/**
 * Those of `names` that our side lacks, and that a trial restore of the old side has lost, too. A restore changes words,
 * but drops no object. Only rights may become the usual ones, which are in no dump.
 */
export const lostByRestore = (
  names: readonly string[],
  now: BothDefinitions,
  restored: Definitions,
): string[] =>
  names.filter((name) => !(name in now.new || name in restored || /^(rights on|default acl) /.test(name)));

/** The usual rights and settings are in no dump. */
export function describe(name: string, now: BothDefinitions): string {
  return (name in now.old && name in now.new) || /^(rights on|setting) /.test(name)
    ? `${name} differs`
    : `${name} is only on the ${name in now.old ? "old" : "new"} side`;
}
