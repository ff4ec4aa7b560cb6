/** Lines as in pg_hba.conf, and which of them counts for whom: the first that fits. Pure. */
import { type Address, isIn, type Network, readAddress } from "../config/address.ts";
import { isNamed } from "./host-names.ts";

export type Visitor = {
  readonly user: string;
  /** Undefined: physical replication, which belongs to no database. */
  readonly database: string | undefined;
  /** Numeric. */
  readonly host: string;
  readonly secure: boolean;
};

/** This machine's addresses, and the networks that they are in. */
export type Own = { readonly samehost: readonly Network[]; readonly samenet: readonly Network[] };

export type Line = {
  readonly tls: boolean | undefined;
  /** As they are written. */
  readonly databases: readonly string[];
  readonly users: readonly string[];
  readonly places: readonly (Network | "all" | keyof Own | { readonly name: string })[];
  readonly allows: boolean;
};

/** What the server says about the names of a visitor. */
export type Names = {
  /** That the user is a member of, himself included. */
  readonly roles: ReadonlySet<string>;
  /** Regular expressions that fit his name, and that of the database. */
  readonly ofUser: ReadonlySet<string>;
  readonly ofDatabase: ReadonlySet<string>;
};

/** What has been found out about a visitor; `host`: null if the address has no name. */
export type Known = { readonly names?: Names; readonly host?: string | null };
/** What else has to be. */
export type Missing = "names" | "host";
type Fit = boolean | Missing;

/** The line that counts, or what must be known to tell. */
export function findLine<L extends Line>(
  lines: readonly L[],
  visitor: Visitor,
  known: Known,
  own: () => Own,
): L | Missing | undefined {
  const address = readAddress(visitor.host);
  for (const line of lines) {
    if (line.tls !== undefined && line.tls !== visitor.secure) {
      continue;
    }
    const parts = [
      fitsAny(line.databases, (each) => fitsDatabase(each, visitor, known.names)),
      fitsAny(line.users, (each) => fitsUser(each, visitor, known.names)),
      fitsAny(line.places, (each) => fitsPlace(each, address, known.host, own)),
    ];
    if (!parts.includes(false)) {
      return parts.find((each) => typeof each === "string") ?? line;
    }
  }
  return undefined;
}

function fitsAny<Each>(all: readonly Each[], fits: (each: Each) => Fit): Fit {
  const found = all.map(fits);
  return found.includes(true) || (found.find((each) => typeof each === "string") ?? false);
}

function fitsPlace(
  place: Line["places"][number],
  address: Address | undefined,
  host: string | null | undefined,
  own: () => Own,
): Fit {
  if (place === "all") {
    return true;
  }
  if (typeof place === "object" && "name" in place) {
    return host === undefined ? "host" : host !== null && isNamed(host, place.name);
  }
  const networks = typeof place === "string" ? own()[place] : [place];
  return address !== undefined && networks.some((network) => isIn(address, network));
}

function fitsUser(token: string, { user }: Visitor, names: Names | undefined): Fit {
  if (token.startsWith("+")) {
    return names?.roles.has(token.slice(1)) ?? "names";
  }
  if (token.startsWith("/")) {
    return names?.ofUser.has(token) ?? "names";
  }
  return token === "all" || token === user;
}

function fitsDatabase(token: string, { user, database }: Visitor, names: Names | undefined): Fit {
  if (database === undefined || token === "replication") {
    return database === undefined && token === "replication";
  }
  if (token === "samerole" || token === "samegroup") {
    return names?.roles.has(database) ?? "names";
  }
  if (token.startsWith("/")) {
    return names?.ofDatabase.has(token) ?? "names";
  }
  return token === "all" || token === database || (token === "sameuser" && database === user);
}

/** In PostgreSQL's words. */
export function whoIs({ host, user, database, secure }: Visitor): string {
  const encryption = secure ? "SSL encryption" : "no encryption";
  return database === undefined
    ? `replication connection from host "${host}", user "${user}", ${encryption}`
    : `host "${host}", user "${user}", database "${database}", ${encryption}`;
}
