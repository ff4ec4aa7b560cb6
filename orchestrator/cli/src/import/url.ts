/** The old server's URL, read as libpq reads it. No message repeats the URL, because it may have the password. */
import { existsSync, readFileSync } from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import { messageOf } from "@quorate/common";
import { type ImportWish, sslModes } from "@quorate/config/import-wish.ts";
import { bad } from "../machine/places.ts";

/** The parameters that count, and the variables that stand in for them. */
const variables = {
  host: "PGHOST",
  port: "PGPORT",
  user: "PGUSER",
  password: "PGPASSWORD",
  dbname: "PGDATABASE",
  sslmode: "PGSSLMODE",
  sslrootcert: "PGSSLROOTCERT",
  sslcert: "PGSSLCERT",
  sslkey: "PGSSLKEY",
} as const;
const ignored = ["application_name", "connect_timeout", "target_session_attrs"];
const form = "write it like postgresql://USER@HOST:5432/DATABASE, with %40 for an @ in a name or a password";
const urlPattern =
  /^postgres(?:ql)?:\/\/(?:(?<user>[^:@/]*)(?::(?<password>[^@/]*))?@)?(?:\[(?<address>[^\]]+)\]|(?<host>[^:@/?]*))(?::(?<port>\d+))?(?:\/(?<dbname>[^?@]*))?(?:\?(?<query>.*))?$/s;

function decoded(text: string): string {
  try {
    return decodeURIComponent(text);
  } catch {
    throw bad("the URL has a % that begins no character: write %25 for it");
  }
}

function parametersOf(url: string): Map<string, string> {
  if (/^[^/]*\/\/(?:[^@/]*@)?[^@/?]*,[^@/?]*(?:[/?]|$)/.test(url)) {
    throw bad("the URL has several hosts: name the primary, or an address that always leads to it");
  }
  const groups = urlPattern.exec(url)?.groups;
  if (groups === undefined) {
    throw bad(`the URL can't be read: ${form}`);
  }
  const { query = "", address, ...parts } = groups;
  const pairs = query.split("&").filter((pair) => pair !== "");
  const given = pairs.map((pair) => /^([^=]*)=?(.*)$/s.exec(pair)?.slice(1) ?? []);
  const unknown = given.find(
    ([name = ""]) => !(Object.hasOwn(variables, name) || ignored.includes(name)),
  )?.[0];
  if (unknown !== undefined) {
    throw bad(`an import can't use the URL's parameter ${unknown}: leave it out`);
  }
  const all = [...Object.entries({ ...parts, host: address ?? parts["host"] }), ...given];
  return new Map(all.flatMap(([name = "", value]) => (value ? [[name, decoded(value)]] : [])));
}

function readText(file: string, what: string): string {
  try {
    return readFileSync(file === "-" ? 0 : file, "utf8");
  } catch (error) {
    throw bad(`can't read ${what}: ${messageOf(error)}`);
  }
}

/** Files are read on this machine. */
export function parseSource(
  url: string,
  passwordFile: string | undefined,
  environment: NodeJS.ProcessEnv,
): Pick<ImportWish, "source" | "secret"> {
  const parameters = parametersOf(url);
  const get = (name: keyof typeof variables): string | undefined =>
    parameters.get(name) ?? (environment[variables[name]] || undefined);
  const fileOf = (name: keyof typeof variables, usual: string): string | undefined => {
    const atHome = path.join(environment["HOME"] ?? homedir(), ".postgresql", usual);
    const file = get(name) ?? (existsSync(atHome) ? atHome : undefined);
    return file && readText(file, name);
  };
  const [host, user, port] = [get("host"), get("user"), Number(get("port") ?? 5432)];
  if (host === undefined || user === undefined || !(Number.isInteger(port) && port > 0 && port < 65_536)) {
    throw bad(`the URL needs a user, a host and a valid port: ${form}`);
  }
  if (host.startsWith("/")) {
    throw bad("the URL names a socket: give an address that every node can reach");
  }
  const usesSystem = get("sslrootcert") === "system";
  const sslmode = sslModes.find(
    (mode) => mode === (get("sslmode") ?? (usesSystem ? "verify-full" : "prefer")),
  );
  if (sslmode === undefined) {
    throw bad(`sslmode must be one of ${sslModes.join(", ")}`);
  }
  if (usesSystem && sslmode !== "verify-full") {
    throw bad("sslrootcert=system needs sslmode=verify-full, because anybody can get such a certificate");
  }
  const rootCert = usesSystem ? undefined : fileOf("sslrootcert", "root.crt");
  if (sslmode.startsWith("verify") && !usesSystem && rootCert === undefined) {
    throw bad(`sslmode=${sslmode} needs sslrootcert=FILE, or sslrootcert=system`);
  }
  const password = passwordFile === undefined ? get("password") : readPassword(passwordFile);
  const [cert, key] = [fileOf("sslcert", "postgresql.crt"), fileOf("sslkey", "postgresql.key")];
  return {
    source: { host, port, user, database: get("dbname") ?? user, sslmode, rootCert, cert },
    secret: { password, key },
  };
}

export function readPassword(file: string): string {
  return readText(file, "the password").replace(/\r?\n$/, "");
}
