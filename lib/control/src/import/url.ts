/**
 * The old server's URL, read as libpq reads it, except that another machine's certificate is verified by default. No
 * message repeats the URL, because it may have the password.
 */
import { existsSync } from "node:fs";
import { homedir } from "node:os";
import path from "node:path";
import {
  connectionStringForm,
  messageOf,
  parseConnectionString,
  readPasswordFile,
  readTextFile,
} from "@quorate/common";
import { isLoopback } from "@quorate/config/config-file.ts";
import { type ImportSpec, sslModes } from "@quorate/config/import-spec.ts";
import { bad } from "../error-codes.ts";
import { warn } from "../report.ts";

/** The parameters that count, and the variables that stand in for them. PGOPTIONS is meant for people's sessions. */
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
  channel_binding: "PGCHANNELBINDING",
  options: "",
} as const;
/** They tune a connection, and the import has its own values. */
const ignored =
  /^((fallback_)?application_name|connect_timeout|target_session_attrs|load_balance_hosts|client_encoding|keepalives(_idle|_interval|_count)?|tcp_user_timeout|sslcompression)$/;
/** They ask for what the import does anyway. */
const usual = ["gssencmode=disable", "gssencmode=prefer", "sslsni=1", "sslnegotiation=postgres"];

function parametersOf(url: string): Map<string, string> {
  let parameters: Map<string, string>;
  try {
    parameters = parseConnectionString(url);
  } catch (error) {
    throw bad(messageOf(error));
  }
  for (const [name, value] of parameters) {
    if (!(Object.hasOwn(variables, name) || ignored.test(name) || usual.includes(`${name}=${value}`))) {
      throw bad(`Quorate can't use the URL's parameter ${name}: leave it out`);
    }
  }
  return parameters;
}

function readText(file: string, what: string, read = readTextFile): string {
  try {
    return read(file);
  } catch (error) {
    throw bad(`can't read ${what}: ${messageOf(error)}`);
  }
}

type Source = Pick<ImportSpec, "source" | "secret">;

function placesOf(hostList = "", portList = "", takesSocket = false): { host: string; port: number }[] {
  const [hosts, ports] = [hostList.split(","), portList.split(",")];
  return hosts.map((host, at) => {
    const port = Number(ports[ports.length === 1 ? 0 : at] || 5432);
    const fits = ports.length === 1 || ports.length === hosts.length;
    if (host === "" || !fits || !(Number.isInteger(port) && port > 0 && port < 65_536)) {
      throw bad(`the URL needs a host and a valid port: ${connectionStringForm}`);
    }
    if (host.startsWith("/") && !takesSocket) {
      throw bad("the URL names a socket: give an address that every node can reach");
    }
    return { host, port };
  });
}

/** One for each host of the URL. Files are read on this machine. */
export function parseSources(
  url: string,
  passwordFile: string | undefined,
  environment: NodeJS.ProcessEnv,
  { takesSocket = false } = {},
): Source[] {
  const parameters = parametersOf(url);
  const get = (name: keyof typeof variables): string | undefined =>
    parameters.get(name) ?? (environment[variables[name]] || undefined);
  const fileOf = (name: keyof typeof variables, usual: string): string | undefined => {
    const atHome = path.join(environment["HOME"] ?? homedir(), ".postgresql", usual);
    const file = get(name) ?? (existsSync(atHome) ? atHome : undefined);
    return file && readText(file, name);
  };
  const [places, user, binding = "prefer"] = [
    placesOf(get("host"), get("port"), takesSocket),
    get("user"),
    get("channel_binding"),
  ];
  if (user === undefined) {
    throw bad(`the URL needs a user: ${connectionStringForm}`);
  }
  if (!["disable", "prefer", "require"].includes(binding)) {
    throw bad("channel_binding must be one of disable, prefer, require");
  }
  const usesSystem = get("sslrootcert") === "system";
  const isFar = places.some(({ host }) => !isLoopback(host) && !host.startsWith("/"));
  const named = get("sslmode");
  const sslmode = sslModes.find(
    (mode) => mode === (named ?? (usesSystem || isFar ? "verify-full" : "prefer")),
  );
  if (sslmode === undefined) {
    throw bad(`sslmode must be one of ${sslModes.join(", ")}`);
  }
  if (usesSystem && sslmode !== "verify-full") {
    throw bad("sslrootcert=system needs sslmode=verify-full, because anybody can get such a certificate");
  }
  const rootCert = usesSystem ? undefined : fileOf("sslrootcert", "root.crt");
  if (sslmode.startsWith("verify") && !usesSystem && rootCert === undefined) {
    if (named !== undefined) {
      throw bad(`sslmode=${sslmode} needs sslrootcert=FILE, or sslrootcert=system`);
    }
    warn(
      "The server's certificate must come from a public authority. For another authority, add sslrootcert=FILE to the URL. To verify nothing, add sslmode=require, or sslmode=disable for a server without TLS.",
    );
  }
  const password = passwordFile === undefined ? get("password") : readPassword(passwordFile);
  const [cert, key] = [fileOf("sslcert", "postgresql.crt"), fileOf("sslkey", "postgresql.key")];
  const login = { user, database: get("dbname") ?? user, options: get("options") };
  const tls = { sslmode, rootCert, cert, ...(binding === "require" && { needsChannelBinding: true }) };
  return places.map((place) => ({ source: { ...place, ...login, ...tls }, secret: { password, key } }));
}

export function readPassword(file: string): string {
  return readText(file, "the password", readPasswordFile);
}
