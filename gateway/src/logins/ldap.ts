/**
 * Asks an LDAP directory whether a password is a user's: by a bind, perhaps after a search for the user's DN. Each login
 * has a connection of its own, always with TLS.
 */
import { lookup } from "node:dns/promises";
import { connect, isIP, type LookupFunction, type Socket } from "node:net";
import { setImmediate } from "node:timers/promises";
import {
  type ConnectionOptions,
  connect as connectTls,
  createSecureContext,
  type SecureContext,
} from "node:tls";
import { messageOf } from "@quorate/common";
import {
  encodeFilter,
  type LdapConfig,
  type TrialResult,
  trustIn,
  userMark,
} from "@quorate/config/logins-config.ts";
import { type BerWriter, Client, InvalidDNSyntaxError, PresenceFilter, ResultCodeError } from "ldapts";
import { type Checker, type Verdict, wrong } from "./company-dialogues.ts";

/** Of one worker. A directory that hangs must not use up its descriptors. */
const [maxAsking, maxWaiting] = [32, 2_000];

/** Results of a bind that are about the user (RFC 4511): wrong password, no such name, locked. */
const aboutUser = new Set([19, 32, 34, 48, 49, 50, 53]);

const noAttributes = ["1.1"];
const trialUser = "quorate-trial";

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

/** The library sends these bytes as they are. */
class EncodedFilter extends PresenceFilter {
  readonly #bytes: Buffer;

  constructor(bytes: Buffer) {
    super();
    this.#bytes = bytes;
  }

  override write(writer: BerWriter): void {
    for (const byte of this.#bytes) {
      writer.writeByte(byte);
    }
  }
}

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
      ...(config.ca !== undefined && trustIn(config.ca)),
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
          const verdict = await this.#connectTo(url, (client) => this.#ask(client, user, password));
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

  /** Does at each server what a login does, except for a user's bind: a wrong password could lock the account. */
  async try(roles: readonly string[]): Promise<TrialResult> {
    const results = await Promise.all(
      this.#urls.map((url) =>
        this.#connectTo(url, (client) => this.#rehearse(client)).then(
          () => ({ url, failure: undefined }),
          (error: unknown) => ({ url, failure: `${url}: ${messageOf(error)}` }),
        ),
      ),
    );
    const failures = results.flatMap(({ failure }) => failure ?? []);
    const working = results.find(({ failure }) => failure === undefined);
    if (working === undefined) {
      return { problem: failures.join("; "), warnings: [] };
    }
    const isFound = (role: string): Promise<boolean> =>
      this.#connectTo(working.url, async (client) => (await this.#namesOf(client, role)).length === 1).catch(
        () => true, // no answer is no reason to say that it is missing
      );
    const found = await Promise.all(roles.map(isFound));
    const missing = roles.filter((_, at) => !found[at]);
    return {
      warnings: [
        ...failures.map((failure) => `One of the servers can't be used: ${failure}`),
        ...(missing.length === 0
          ? []
          : [
              `These roles can't log in, because the settings lead to no entry or to several: ${missing.join(", ")}`,
            ]),
      ],
    };
  }

  async #rehearse(client: Client): Promise<void> {
    const [dn] = await this.#namesOf(client, trialUser);
    if (this.#config.userDn === undefined) {
      return;
    }
    // Any answer shows that this is a directory. It also says whether it can read the DN.
    const base = dn?.includes("=") ? dn : "";
    await client.search(base, { scope: "base", attributes: noAttributes }).catch((error: unknown) => {
      if (error instanceof InvalidDNSyntaxError) {
        throw new Error(`the directory says that ${base} is not a valid DN`);
      }
      if (!(error instanceof ResultCodeError)) {
        throw error;
      }
    });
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

  async #connectTo<Result>(url: string, use: (client: Client) => Promise<Result>): Promise<Result> {
    const { timeoutMs } = this.#config;
    const { protocol, hostname } = new URL(url);
    const host = hostname.replace(/^\[|\]$/g, "");
    const tls = { secureContext: this.#context, host, ...(isIP(host) === 0 && { servername: host }) };
    const sockets: Socket[] = [];
    // After a loss the library would connect again, without StartTLS, and send the password.
    const once = <Made extends Socket>(max: number, make: () => Made): Made => {
      if (sockets.length >= max) {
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
    const ask = async (): Promise<Result> => {
      await (protocol === "ldap:" ? client.startTLS() : undefined);
      return use(client);
    };
    try {
      return await Promise.race([ask(), late.promise]);
    } finally {
      clearTimeout(timer);
      // This may still be inside the callback of the TLS handshake. Node crashes if the sockets are destroyed there.
      await setImmediate();
      for (const socket of sockets.toReversed()) {
        socket.on("error", () => {}).destroy();
      }
    }
  }

  async #ask(client: Client, user: string, password: string): Promise<Verdict> {
    const names = await this.#namesOf(client, user);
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

  /** The DNs that the role may have. */
  async #namesOf(client: Client, user: string): Promise<string[]> {
    const { userDn, searchBase = "", searchFilter = `(uid=${userMark})`, bindDn } = this.#config;
    if (userDn !== undefined) {
      return [dnOf(userDn, user) ?? []].flat();
    }
    const failed = (what: string) => (error: Error) =>
      Promise.reject(new Error(`${what} failed (${error.name}: ${error.message.trim()})`));
    if (bindDn !== undefined) {
      if (!this.#bindPassword) {
        throw new Error(`the gateway has no password for ${bindDn}`);
      }
      await client.bind(bindDn, this.#bindPassword).catch(failed(`the bind as ${bindDn}`));
    }
    const options = {
      filter: new EncodedFilter(encodeFilter(searchFilter, user)),
      attributes: noAttributes,
      sizeLimit: 2,
    };
    const { searchEntries } = await client
      .search(searchBase, options)
      .catch(failed(`the search in ${searchBase}`));
    return searchEntries.map(({ dn }) => dn);
  }
}
