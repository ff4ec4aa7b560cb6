/**
 * An operator's own lines for pg_hba.conf and pg_ident.conf: which ones a cluster takes. PostgreSQL checks the rest of
 * their syntax (sidecar/src/logins/access-lines.ts). Pure.
 */
import { isIP } from "node:net";
import type { AccessLines } from "./logins-config.ts";

/** `at`: where it begins in its line. Its words are without their quotes. */
type Field = { readonly at: number; readonly words: string[] };

const maxLines = 1_000;
const maxLineLength = 2_000;
const types = ["host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];
/** The others check nothing, or can keep Postgres from starting: it looks up RADIUS servers and OAuth validators then. */
const methods = ["reject", "scram-sha-256", "md5", "ldap", "gss", "pam", "cert"];

/** Of a file, without comments and empty lines. */
export const linesOfFile = (text: string): string[] =>
  text
    .split(/\r\n|\r|\n/)
    .map((line) => line.trim())
    .filter((line) => line !== "" && !line.startsWith("#"));

/** As next_token() of PostgreSQL's hba.c reads them. Undefined: a quote isn't closed. */
function fieldsOf(line: string): Field[] | undefined {
  const fields: Field[] = [];
  let [at, continues] = [0, false];
  for (;;) {
    while (at < line.length && " \t,".includes(line.charAt(at))) {
      at++;
    }
    if (at >= line.length || line[at] === "#") {
      return fields;
    }
    const start = at;
    let isQuoted = false;
    for (; at < line.length && (isQuoted || !" \t,#".includes(line.charAt(at))); at++) {
      isQuoted = isQuoted !== (line[at] === '"');
    }
    if (isQuoted) {
      return undefined;
    }
    if (!continues) {
      fields.push({ at: start, words: [] });
    }
    fields.at(-1)?.words.push(line.slice(start, at).replaceAll('"', ""));
    continues = line[at] === ",";
  }
}

/** An address without a slash has its mask in a field of its own. */
const methodField = (fields: readonly Field[]): Field | undefined =>
  fields[isIP(fields[3]?.words[0] ?? "") === 0 ? 4 : 5];

export const methodOf = (line: string): string | undefined => methodField(fieldsOf(line) ?? [])?.words.join();

/** For the same connections. */
export const asRejection = (line: string): string =>
  `${line.slice(0, methodField(fieldsOf(line) ?? [])?.at)}reject`;

/** For hba.conf, where "trust" means that the extension checks the password. The line keeps its options. */
export function asTrusted(line: string): string {
  const at = methodField(fieldsOf(line) ?? [])?.at ?? line.length;
  return line.slice(0, at) + line.slice(at).replace(/^[^\s#]+/, "trust");
}

/** Gateways log in by SCRAM, so such a line keeps their clients out if it has their address. */
export const mayStopGateways = (line: string): boolean =>
  !["scram-sha-256", "md5"].includes(methodOf(line) ?? "") &&
  fieldsOf(line)?.[2]?.words.includes("all") === true;

function whyNotText(line: string): string | undefined {
  if (line.length > maxLineLength || /\p{Cc}/u.test(line.replaceAll("\t", " ")) || line.endsWith("\\")) {
    return `it must be one line of at most ${maxLineLength} characters, without \\ at its end`;
  }
  const fields = fieldsOf(line);
  if (fields === undefined) {
    return "a quote isn't closed";
  }
  const includes = ["include", "include_if_exists", "include_dir"].includes(fields[0]?.words[0] ?? "");
  return includes || fields.some(({ words }) => words.some((word) => word.startsWith("@")))
    ? "it names a file, which other nodes may lack: write the file's contents here"
    : undefined;
}

function whyNotHba(line: string, appUser: string): string | undefined {
  const [type, , user, address, mask] = fieldsOf(line) ?? [];
  const method = methodOf(line);
  if (!types.includes(type?.words.join() ?? "")) {
    return `its type must be one of ${types.join(", ")}`;
  }
  const host = address?.words[0] ?? "";
  if (isIP(host) !== 0 && isIP(mask?.words[0] ?? "") === 0) {
    return `its address lacks a mask: for this one host, write ${host}/${isIP(host) === 4 ? 32 : 128}`;
  }
  if (method === undefined) {
    return "write TYPE DATABASE USER ADDRESS METHOD";
  }
  if (!methods.includes(method)) {
    return `its method must be one of ${methods.join(", ")}`;
  }
  const own = user?.words.find((name) => name === appUser || /^(postgres$|quorate_)/.test(name));
  return own && `${own} is one of the cluster's own roles, whose lines can't be changed`;
}

const whyNotIdent = (line: string): string | undefined =>
  fieldsOf(line)?.length === 3 ? undefined : "write MAP SYSTEM-USER ROLE";

/** It is cut off at a password. */
export function shownLine(line: string): string {
  const at = line.search(/"?ldapbindpasswd/i);
  return at < 0 ? line : `${line.slice(0, at)}ldapbindpasswd=…`;
}

export const aboutLine = (file: keyof AccessLines, line: string, why: string): string =>
  `pg_${file}.conf can't have the line "${shownLine(line).slice(0, 200)}": ${why}`;

export function whyNotLines(lines: AccessLines, appUser: string): string | undefined {
  for (const file of ["hba", "ident"] as const) {
    if (lines[file].length > maxLines) {
      return `pg_${file}.conf can have at most ${maxLines} lines of yours`;
    }
    for (const line of lines[file]) {
      const why = whyNotText(line) ?? (file === "hba" ? whyNotHba(line, appUser) : whyNotIdent(line));
      if (why !== undefined) {
        return aboutLine(file, line, why);
      }
    }
  }
  return undefined;
}
