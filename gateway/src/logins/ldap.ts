/**
 * Asks an LDAP directory whether a password is a user's: by a bind, perhaps after a search for the user's DN. Each login
 * has a connection of its own, always with TLS.
 */
import { lookup } from "node:dns/promises";
import { connect, isIP, type LookupFunction, type Socket } from "node:net";
import {
  type ConnectionOptions,
  connect as connectTls,
  createSecureContext,
  type SecureContext,
} from "node:tls";
import { messageOf } from "@quorate/common";
import { authoritiesIn, type LdapConfig, userMark } from "@quorate/config/logins-config.ts";
import { Client, Filter, ResultCodeError } from "ldapts";
import { type Checker, type Verdict, wrong } from "./company-dialogues.ts";

/** Of one worker. A directory that hangs must not use up its descriptors. */
const [maxAsking, maxWaiting] = [32, 2_000];

/** Results of a bind that are about the user (RFC 4511): wrong password, no such name, locked. */
const aboutUser = new Set([19, 32, 34, 48, 49, 50, 53]);

/** Undefined: outside a DN nothing can be escaped, and this name could mean another user. */
export function dnOf(template: string, user: string): string | undefined {
  if (!template.includes("=")) {
    return /[@\\/,=]|\p{Cc}/u.test(user) ? undefined : template.replaceAll(userMark, () => user);
  }
  const escaped = user.replace(/[ "#+,;<=>\\]|\p{Cc}/gu, (sign) =>
    Buffer.from(sign).toString("hex").replace(/../g, "\\$&"),
  );
  return template.replaceAll(userMark, () => escaped);
}

export const filterOf = (template: string, user: string): string =>
  template.replaceAll(userMark, () => Filter.escape(user));

const lookups = new Map<string, Promise<{ address: string; family: number }[]>>();

/** Lookups run on a few threads that the whole process shares. So a name that hangs gets only one of them. */
const sharedLookup: LookupFunction = (host, { all }, done) => {
  const found = lookups.get(host) ?? lookup(host, { all: true }).finally(() => lookups.delete(host));
  lookups.set(host, found);
  found.then(
    (addresses) =>
      all ? done(null, addresses) : done(null, addresses[0]?.address ?? "", addresses[0]?.family),
    (error: NodeJS.ErrnoException) => done(error, ""),
  );
};

export class LdapChecker implements Checker {
  readonly #config: LdapConfig;
  readonly #bindPassword: string | undefined;
  readonly #context: SecureContext;
  readonly #waiting = new Set<() => void>();
  #asking = 0;
  /** The one that has answered last comes first. */
  #urls: readonly string[];

  constructor(config: LdapConfig, bindPassword: string | undefined) {
    this.#config = config;
    this.#bindPassword = bindPassword;
    this.#urls = config.urls;
    this.#context = createSecureContext({
      ...(config.ca !== undefined && authoritiesIn(config.ca)),
      minVersion: "TLSv1.2",
    });
  }

  async check(user: string, password: string): Promise<Verdict> {
    if (password === "") {
      return wrong("the password is empty");
    }
    if (!(await this.#takeTurn())) {
      return { kind: "unavailable", reason: "too many logins wait for the directory" };
    }
    try {
      const reasons: string[] = [];
      for (const url of this.#urls) {
        try {
          const verdict = await this.#askAt(url, user, password);
          this.#urls = [url, ...this.#urls.filter((each) => each !== url)];
          return verdict;
        } catch (error) {
          reasons.push(`${url}: ${messageOf(error)}`);
        }
      }
      return { kind: "unavailable", reason: reasons.join("; ") };
    } finally {
      this.#endTurn();
    }
  }

  #takeTurn(): boolean | Promise<boolean> {
    if (this.#asking < maxAsking) {
      this.#asking++;
      return true;
    }
    if (this.#waiting.size >= maxWaiting) {
      return false;
    }
    return new Promise((resolve) => {
      const begin = (): void => {
        clearTimeout(timer);
        resolve(true);
      };
      const timer = setTimeout(() => resolve(!this.#waiting.delete(begin)), this.#config.timeoutMs);
      this.#waiting.add(begin);
    });
  }

  #endTurn(): void {
    const [first] = this.#waiting;
    if (first === undefined) {
      this.#asking--;
    } else {
      this.#waiting.delete(first);
      first();
    }
  }

  async #askAt(url: string, user: string, password: string): Promise<Verdict> {
    const { timeoutMs } = this.#config;
    const { protocol, hostname } = new URL(url);
    const host = hostname.replace(/^\[|\]$/g, "");
    const tls = { secureContext: this.#context, host, ...(isIP(host) === 0 && { servername: host }) };
    const sockets: Socket[] = [];
    // After a loss the library would connect again, without StartTLS, and send the password.
    const once = <Made extends Socket>(most: number, make: () => Made): Made => {
      if (sockets.length >= most) {
        throw new Error("the connection was lost");
      }
      const socket = make();
      sockets.push(socket);
      return socket;
    };
    const client = new Client({
      url,
      createConnection: ((port: number) =>
        once(1, () => connect({ port, host, lookup: sharedLookup }))) as typeof connect,
      createSecureConnection: ((to: number | ConnectionOptions) =>
        typeof to === "number"
          ? once(1, () => connectTls({ ...tls, port: to, lookup: sharedLookup }))
          : once(2, () => connectTls({ ...tls, ...to }))) as typeof connectTls,
    });
    const late = Promise.withResolvers<never>();
    const timer = setTimeout(() => late.reject(new Error(`no answer within ${timeoutMs} ms`)), timeoutMs);
    const ask = async (): Promise<Verdict> => {
      await (protocol === "ldap:" ? client.startTLS() : undefined);
      return this.#ask(client, user, password);
    };
    try {
      return await Promise.race([ask(), late.promise]);
    } finally {
      clearTimeout(timer);
      for (const socket of sockets) {
        socket.on("error", () => {}).destroy();
      }
    }
  }

  async #ask(client: Client, user: string, password: string): Promise<Verdict> {
    const { userDn } = this.#config;
    const names = userDn === undefined ? await this.#search(client, user) : [dnOf(userDn, user)];
    const [dn] = names;
    if (!dn || names.length > 1) {
      return wrong(`the directory has ${dn ? "several entries" : "no entry"} for this name`);
    }
    try {
      await client.bind(dn, password);
      return { kind: "good", identity: dn };
    } catch (error) {
      if (error instanceof ResultCodeError && aboutUser.has(error.code)) {
        return wrong(`the directory refuses ${dn} (${error.name}: ${error.message.trim()})`);
      }
      throw error;
    }
  }

  async #search(client: Client, user: string): Promise<string[]> {
    const { searchBase = "", searchFilter = `(uid=${userMark})`, bindDn } = this.#config;
    const failed = (what: string) => (error: Error) =>
      Promise.reject(new Error(`${what} failed (${error.name}: ${error.message.trim()})`));
    if (bindDn !== undefined) {
      if (!this.#bindPassword) {
        throw new Error(`the gateway has no password for ${bindDn}`);
      }
      await client.bind(bindDn, this.#bindPassword).catch(failed(`the bind as ${bindDn}`));
    }
    // "1.1": no attributes.
    const options = { filter: filterOf(searchFilter, user), attributes: ["1.1"], sizeLimit: 2 };
    const { searchEntries } = await client
      .search(searchBase, options)
      .catch(failed(`the search in ${searchBase}`));
    return searchEntries.map(({ dn }) => dn);
  }
}
