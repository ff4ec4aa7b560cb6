/**
 * The last addresses of the cluster's own machines, so that a failover doesn't depend on DNS (docs/production.md,
 * "Host names"). The resolver is still asked first, and its answer wins. If it fails or is slow, the last answer is used.
 * Only the address is replaced: TLS verifies the name as before.
 *
 * gRPC and pg take no lookup function, so `usePeerAddresses()` replaces Node's for the whole thread. Names that aren't
 * those of peers, such as a bucket's or an LDAP server's, pass through unchanged.
 */
import dns, { type LookupAddress, type LookupOptions } from "node:dns";
import { readFileSync } from "node:fs";
import { isIP } from "node:net";
import { BroadcastChannel, isMainThread } from "node:worker_threads";
import { exec } from "./drop-root.ts";
import { parseCheckedJson, writeCheckedJson } from "./durable-file.ts";
import { codeOf } from "./errors.ts";
import { formats, isJsonObject, knowsFormat, stamped } from "./formats.ts";

/** A connection waits so long for the resolver, if there is a last address to fall back on. */
const patienceMs = 250;
/** A resolver that hasn't answered for so long is reported. */
const silentMs = 2_000;
/** `learnAddresses()` asks again after this time, and a resolver that has failed after `retryMs`. */
const [freshMs, retryMs] = [10_000, 1_000];
const rewriteMs = 30_000;
const maxNames = 2_000;

type Name = {
  addresses: readonly string[];
  askedAtMs: number;
  /** One question at a time, because one that hangs occupies a thread of Node's small pool. */
  asking?: Promise<void> | undefined;
  /** Of the last question that has ended. */
  error?: unknown;
};

/** By name. */
export type KnownAddresses = Readonly<Record<string, readonly string[]>>;

export class PeerAddresses {
  readonly #resolve: (host: string) => Promise<readonly string[]>;
  readonly #changed: () => void;
  /** The one that was needed last is at the end. */
  readonly #names = new Map<string, Name>();

  constructor(resolve: (host: string) => Promise<readonly string[]>, changed: () => void) {
    this.#resolve = resolve;
    this.#changed = changed;
  }

  get known(): KnownAddresses {
    const resolved = [...this.#names].filter(([, { addresses }]) => addresses.length > 0);
    return Object.fromEntries(resolved.map(([host, { addresses }]) => [host, addresses]));
  }

  get isAsking(): boolean {
    return [...this.#names.values()].some(({ asking }) => asking !== undefined);
  }

  /** Takes what another thread or an earlier process has found. What isn't an address is left out. */
  take(known: unknown): void {
    for (const [host, list] of Object.entries(isJsonObject(known) ? known : {})) {
      const name = this.#note(host);
      if (name !== undefined && Array.isArray(list)) {
        name.addresses = list.filter((each) => typeof each === "string" && isIP(each) !== 0);
      }
    }
  }

  has(host: string): boolean {
    return this.#names.has(host);
  }

  lastOf(host: string): readonly string[] {
    return this.#names.get(host)?.addresses ?? [];
  }

  /** The resolver's errno, or "ETIMEOUT" while it is silent. Undefined: it has answered. */
  troubleOf(host: string): string | undefined {
    const { asking, askedAtMs = 0, error } = this.#names.get(host) ?? {};
    if (asking !== undefined && performance.now() - askedAtMs > silentMs) {
      return "ETIMEOUT";
    }
    return error === undefined ? undefined : (codeOf(error) ?? "EAI_FAIL");
  }

  /** From now on the host counts as a peer. Never rejects, and waits only briefly for the resolver. */
  async learn(host: string): Promise<void> {
    const name = this.#note(host);
    if (name !== undefined) {
      await this.#refresh(host, name, freshMs);
    }
  }

  /** For a connection. Without a last address it waits for the resolver, and rejects with its error. */
  async lookUp(host: string): Promise<readonly string[]> {
    const name = this.#note(host);
    if (name === undefined) {
      return await this.#resolve(host);
    }
    await this.#refresh(host, name, 0);
    if (name.addresses.length === 0) {
      await this.#ask(host, name);
    }
    return name.addresses.length > 0 ? name.addresses : Promise.reject(name.error);
  }

  /** For a last address that has proved wrong: this waits for the resolver, however slow it is. Never rejects. */
  async renew(host: string): Promise<void> {
    const name = this.#names.get(host);
    if (name !== undefined) {
      await this.#ask(host, name);
    }
  }

  #note(host: string): Name | undefined {
    if (isIP(host) !== 0 || host === "localhost" || !/^[\w.-]+$/.test(host)) {
      return undefined;
    }
    const name = this.#names.get(host) ?? { addresses: [], askedAtMs: Number.NEGATIVE_INFINITY };
    this.#names.delete(host);
    this.#names.set(host, name);
    if (this.#names.size > maxNames) {
      this.#names.delete(this.#names.keys().next().value ?? "");
    }
    return name;
  }

  async #refresh(host: string, name: Name, maxAgeMs: number): Promise<void> {
    const hasFailed = name.error !== undefined;
    if (performance.now() - name.askedAtMs >= (hasFailed ? retryMs : maxAgeMs)) {
      void this.#ask(host, name);
    }
    const leftMs = name.askedAtMs + patienceMs - performance.now();
    // Nobody waits again for a resolver that has just failed.
    if (name.asking !== undefined && !hasFailed && leftMs > 0) {
      const late = Promise.withResolvers<void>();
      const timer = setTimeout(late.resolve, leftMs);
      await Promise.race([name.asking, late.promise]);
      clearTimeout(timer);
    }
  }

  #ask(host: string, name: Name): Promise<void> {
    if (name.asking === undefined) {
      name.askedAtMs = performance.now();
      name.asking = this.#resolve(host).then(
        (addresses) => {
          [name.asking, name.error] = [undefined, undefined];
          // Name servers rotate their answers. That is no change.
          if (String(addresses.toSorted()) !== String(name.addresses.toSorted())) {
            name.addresses = addresses;
            this.#changed();
          }
        },
        (error: unknown) => {
          [name.asking, name.error] = [undefined, error];
        },
      );
    }
    return name.asking;
  }
}

const system = { lookup: dns.lookup, promised: dns.promises.lookup };
let changed = (): void => undefined;
let isInUse = false;

/** Of this thread. */
export const peerNames = new PeerAddresses(
  async (host) => (await system.promised(host, { all: true })).map(({ address }) => address),
  () => changed(),
);

/** Call it with the hosts that may be needed later, while the resolver still works. */
export async function learnAddresses(hosts: Iterable<string>): Promise<void> {
  if (isInUse) {
    await Promise.all([...new Set(hosts)].map((host) => peerNames.learn(host)));
  }
}

async function lookUpPeer(host: string, { all }: LookupOptions): Promise<LookupAddress | LookupAddress[]> {
  const found = (await peerNames.lookUp(host)).map((address) => ({ address, family: isIP(address) }));
  return all === true ? found : (found[0] ?? []);
}

function replaceLookup(): void {
  const isOurs = (host: string, options: unknown): options is LookupOptions =>
    peerNames.has(host) && isJsonObject(options) && !options["family"];
  const promised = (host: string, options: unknown = {}): Promise<unknown> =>
    isOurs(host, options) ? lookUpPeer(host, options) : system.promised(host, options as LookupOptions);
  const lookup = (host: string, ...rest: unknown[]): unknown => {
    const [options, done] = rest.length === 1 ? [{}, rest[0]] : rest;
    if (!isOurs(host, options) || typeof done !== "function") {
      return Reflect.apply(system.lookup, dns, [host, ...rest]);
    }
    // In a tick of its own, so that what the callback throws is no rejected promise.
    return lookUpPeer(host, options).then(
      (found) => process.nextTick(done, null, ...(Array.isArray(found) ? [found] : Object.values(found))),
      (error: unknown) => process.nextTick(done, error),
    );
  };
  Object.assign(dns, { lookup });
  Object.assign(dns.promises, { lookup: promised });
}

/** Node's exit waits for a thread that hangs in getaddrinfo(), for half a minute or more. An exec doesn't. */
function exitAtOnce(code: number): void {
  if (peerNames.isAsking) {
    const listeners = process.listeners("exit");
    for (const later of listeners.slice(listeners.indexOf(exitAtOnce) + 1)) {
      later(code);
    }
    exec(["/bin/sh", "-c", `exit ${Number(process.exitCode ?? code)}`]);
  }
}

/** False: a newer release has written the file, so it must stay as it is. One that is missing or damaged is replaced. */
function load(file: string): boolean {
  try {
    const read = parseCheckedJson(readFileSync(file, "utf8"));
    if (read.kind === "ok" && !knowsFormat(formats.peerAddresses, read.value)) {
      return false;
    }
    peerNames.take(read.kind === "ok" && Object(read.value).addresses);
  } catch {
    // The resolver may still know them.
  }
  return true;
}

/** Writes don't overlap. One that fails, on a full or read-only disk, is repeated; the addresses are in memory meanwhile. */
function saverOf(file: string): () => void {
  let writing = Promise.resolve();
  let isDue = false;
  const write = async (): Promise<void> => {
    isDue = false;
    await writeCheckedJson(file, stamped(formats.peerAddresses, { addresses: peerNames.known }));
  };
  let again: NodeJS.Timeout | undefined;
  const save = (): void => {
    clearTimeout(again);
    if (!isDue) {
      isDue = true;
      writing = writing.then(write).catch(() => {
        again = setTimeout(save, rewriteMs).unref();
      });
    }
  };
  return save;
}

/**
 * For a program's main file, and for each of its threads that connects to peers. `file` keeps the addresses over a
 * restart. One process writes it, and others may read it. A thread needs none.
 */
export function usePeerAddresses(file?: string, access: "read" | "write" = "read"): void {
  const mayWrite = file !== undefined && load(file) && access === "write";
  if (isInUse) {
    return;
  }
  isInUse = true;
  replaceLookup();
  // A thread may never have connected to the node that leads next, so the main thread tells it all that it knows.
  const threads = new BroadcastChannel("quorate peer addresses").unref();
  if (!isMainThread) {
    threads.onmessage = ({ data }) => peerNames.take(data);
    threads.postMessage("ask");
    return;
  }
  threads.onmessage = () => threads.postMessage(peerNames.known);
  process.on("exit", exitAtOnce);
  const save = mayWrite ? saverOf(file) : undefined;
  changed = () => {
    threads.postMessage(peerNames.known);
    save?.();
  };
}
