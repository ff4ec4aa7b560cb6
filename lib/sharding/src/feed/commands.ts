/** The commands of PostgreSQL's replication protocol, read as its repl_gram.y does. */
import { type Lsn, parseLsn } from "./positions.ts";

/** Names are in lower case, unless they were quoted. An option without a value has none. */
export type Options = ReadonlyMap<string, string | undefined>;

export type CreateSlot = {
  readonly kind: "create";
  readonly slot: string;
  readonly isTemporary: boolean;
  readonly plugin: string;
  readonly snapshot: "export" | "use" | "nothing";
  readonly isTwoPhase: boolean;
  readonly isFailover: boolean;
};

export type StartSlot = {
  readonly kind: "start";
  readonly slot: string;
  readonly at: Lsn;
  readonly options: Options;
};

export type ReplicationCommand =
  | CreateSlot
  | StartSlot
  | { readonly kind: "drop"; readonly slot: string }
  | { readonly kind: "alter"; readonly slot: string; readonly options: Options }
  | { readonly kind: "identify" }
  /** It concerns no logical slot, or it is faulty. A server knows what to say. */
  | { readonly kind: "other" };

type Token = { readonly kind: "word" | "name" | "string" | "lsn" | "sign"; readonly text: string };

const tokenPattern =
  /\s*(?:([\da-f]{1,8}\/[\da-f]{1,8})|([\w$\u0080-\uffff]+)|"((?:[^"]|"")*)"|'((?:[^']|'')*)'|(\S))/giy;

/** SHOW is SQL, too. */
const firstWords =
  /^\s*(IDENTIFY_SYSTEM|BASE_BACKUP|START_REPLICATION|(CREATE|DROP|ALTER|READ)_REPLICATION_SLOT|TIMELINE_HISTORY|UPLOAD_MANIFEST)\b/i;

const longestCommand = 100_000;
const longestName = 63;
const other = { kind: "other" } as const;

function tokensOf(text: string): Token[] {
  return [...text.matchAll(tokenPattern)].map(([, lsn, word, name, string, sign = ""]): Token => {
    if (lsn !== undefined) {
      return { kind: "lsn", text: lsn };
    }
    if (word !== undefined) {
      return { kind: "word", text: word.replace(/[A-Z]/g, (letter) => letter.toLowerCase()) };
    }
    if (name !== undefined) {
      return { kind: "name", text: name.replaceAll('""', '"') };
    }
    return string === undefined
      ? { kind: "sign", text: sign }
      : { kind: "string", text: string.replaceAll("''", "'") };
  });
}

class Reader {
  readonly #tokens: readonly Token[];
  #at = 0;

  constructor(text: string) {
    this.#tokens = tokensOf(text);
  }

  take(...kinds: readonly Token["kind"][]): string | undefined {
    const token = this.#tokens[this.#at];
    const fits = token !== undefined && kinds.includes(token.kind);
    this.#at += Number(fits);
    return fits ? token.text : undefined;
  }

  /** A keyword or a sign. */
  skips(text: string): boolean {
    const token = this.#tokens[this.#at];
    const fits = token?.text === text && (token.kind === "word" || token.kind === "sign");
    this.#at += Number(fits);
    return fits;
  }

  name(): string | undefined {
    return this.take("word", "name")?.slice(0, longestName);
  }

  ends(): boolean {
    this.skips(";");
    return this.#at === this.#tokens.length;
  }

  /** Undefined: the list is faulty. */
  options(): Map<string, string | undefined> | undefined {
    const options = new Map<string, string | undefined>();
    if (!this.skips("(")) {
      return options;
    }
    do {
      const name = this.name();
      if (name === undefined || options.has(name)) {
        return undefined;
      }
      options.set(name, this.take("string", "word", "name"));
    } while (this.skips(","));
    return this.skips(")") ? options : undefined;
  }
}

/** Undefined: it is neither. */
export function isOn(options: Options, name: string): boolean | undefined {
  const value = options.has(name) ? (options.get(name) ?? "on") : "off";
  return /^(true|on|1)$/i.test(value) ? true : /^(false|off|0)$/i.test(value) ? false : undefined;
}

const oldOptions: Readonly<Record<string, readonly [string, string]>> = {
  export_snapshot: ["snapshot", "export"],
  noexport_snapshot: ["snapshot", "nothing"],
  use_snapshot: ["snapshot", "use"],
  two_phase: ["two_phase", "on"],
};

function readCreate(reader: Reader): ReplicationCommand {
  const slot = reader.name();
  const isTemporary = reader.skips("temporary");
  const plugin = reader.skips("logical") ? reader.name() : undefined;
  const options = reader.options();
  if (slot === undefined || plugin === undefined || options === undefined) {
    return other;
  }
  for (let word = reader.take("word"); word !== undefined; word = reader.take("word")) {
    const [name, value] = (Object.hasOwn(oldOptions, word) && oldOptions[word]) || [];
    if (name === undefined || options.has(name)) {
      return other;
    }
    options.set(name, value);
  }
  const snapshot = options.has("snapshot") ? options.get("snapshot") : "export";
  const [isTwoPhase, isFailover] = [isOn(options, "two_phase"), isOn(options, "failover")];
  const areKnown = [...options.keys()].every((name) => /^(snapshot|two_phase|failover)$/.test(name));
  const isSnapshot = snapshot === "export" || snapshot === "use" || snapshot === "nothing";
  return isSnapshot && areKnown && isTwoPhase !== undefined && isFailover !== undefined
    ? { kind: "create", slot, isTemporary, plugin, snapshot, isTwoPhase, isFailover }
    : other;
}

function readStart(reader: Reader): ReplicationCommand {
  const slot = reader.skips("slot") ? reader.name() : undefined;
  const at = reader.skips("logical") ? reader.take("lsn") : undefined;
  const options = reader.options();
  return slot === undefined || at === undefined || options === undefined
    ? other
    : { kind: "start", slot, at: parseLsn(at), options };
}

function read(reader: Reader): ReplicationCommand {
  switch (reader.take("word")) {
    case "identify_system":
      return { kind: "identify" };
    case "create_replication_slot":
      return readCreate(reader);
    case "start_replication":
      return readStart(reader);
    case "drop_replication_slot": {
      const slot = reader.name();
      reader.skips("wait");
      return slot === undefined ? other : { kind: "drop", slot };
    }
    case "alter_replication_slot": {
      const [slot, options] = [reader.name(), reader.options()];
      return slot === undefined || options === undefined ? other : { kind: "alter", slot, options };
    }
    default:
      return other;
  }
}

/** Undefined: it is SQL. */
export function replicationCommand(text: string): ReplicationCommand | undefined {
  if (!firstWords.test(text) || text.length > longestCommand) {
    return undefined;
  }
  const reader = new Reader(text);
  const command = read(reader);
  return reader.ends() ? command : other;
}

/** PostgreSQL's subscriber copies a table with such a slot. */
export const isOfTableSync = (slot: string): boolean => /^pg_\d+_sync_\d+_\d+$/.test(slot);
