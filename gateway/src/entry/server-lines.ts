/** Reads the lines of the server's pg_hba.conf, as the server lists them. */
import { isIn, type Network, networkOf, readAddress, readNetwork } from "../config/address.ts";
import type { Line, Own } from "./lines.ts";

export type ServerLine = Line & {
  readonly number: string;
  /** Undefined: the line has a mistake. */
  readonly method: string | undefined;
  readonly options: string;
};

export type Cells = readonly (string | null)[];

export const rulesSql = `
  SELECT line_number, type, pg_catalog.array_to_json(database), pg_catalog.array_to_json(user_name), address, netmask,
    auth_method, pg_catalog.array_to_string(options, ' '),
    pg_catalog.host(pg_catalog.inet_client_addr()), pg_catalog.host(pg_catalog.inet_server_addr())
  FROM pg_catalog.pg_hba_file_rules() WITH ORDINALITY ORDER BY ordinality`;

const mistake = {
  tls: undefined,
  databases: ["all", "replication"],
  users: ["all"],
  places: ["all"],
  allows: false,
  method: undefined,
  options: "",
} as const;
export const loopback: readonly Network[] = ["127.0.0.1", "::1"].map(readNetwork);
const tlsOf = new Map([
  ["host", undefined],
  ["hostnogssenc", undefined],
  ["hostssl", true],
  ["hostnossl", false],
]);

/** What the gateway's own check of a password stands for. */
const passwords = new Set(["trust", "password", "md5", "scram-sha-256"]);

export const wantsCertificate = (options: string): boolean => options.includes("clientcert=");

/** `own`: of the gateway's machine. */
export function readLine(row: Cells, own: () => Own): ServerLine[] {
  const [number, type, databases, users, address, netmask, method, options, , server] = row;
  if (type == null) {
    return [{ ...mistake, number: number ?? "" }];
  }
  if (!tlsOf.has(type)) {
    return [];
  }
  const allows = passwords.has(method ?? "") && !wantsCertificate(options ?? "");
  return [
    {
      tls: tlsOf.get(type),
      databases: JSON.parse(databases ?? "[]"),
      users: JSON.parse(users ?? "[]"),
      // What can't be known lets nobody in, and refuses everybody.
      places: placesOf(address ?? "", netmask, server, own) ?? (allows ? [] : ["all"]),
      allows,
      number: number ?? "",
      method: method ?? undefined,
      options: options ?? "",
    },
  ];
}

function placesOf(
  address: string,
  netmask: string | null | undefined,
  server: string | null | undefined,
  own: () => Own,
): Line["places"] | undefined {
  if (address === "all") {
    return ["all"];
  }
  if (address === "samehost" || address === "samenet") {
    const at = server == null ? undefined : readAddress(server);
    if (at === undefined || own().samehost.some((network) => isIn(at, network))) {
      return [address]; // the server is on this machine
    }
    return address === "samehost" ? [...loopback, readNetwork(server as string)] : undefined;
  }
  if (netmask == null) {
    return [{ name: address }];
  }
  const network = networkOf(address, netmask);
  return network && [network];
}
