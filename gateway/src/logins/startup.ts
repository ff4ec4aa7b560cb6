/**
 * What a startup packet asks for. An application's connections send the same one again and again: what was made of it
 * is remembered.
 */
import "@quorate/wire/buffer.ts";
import { type WireError, wireError } from "@quorate/wire/errors.ts";
import { readStartupPacket, type StartupPacket, splitOptions } from "@quorate/wire/startup-packet.ts";
import { type Settings, settingsOf } from "../backend/settings.ts";

export class Startup {
  readonly user: string;
  readonly database: string;
  readonly replication: string | undefined;
  /** As they came. */
  readonly parameters: ReadonlyMap<string, string>;
  readonly minorVersion: number;
  /** It came by the port for reads. */
  readonly readOnly: boolean;
  /** quorate.pool=session: a server connection of its own, from its login to its end. */
  readonly own: boolean;
  /** In lower case, `options` taken apart. */
  readonly #values: ReadonlyMap<string, string>;
  #settings: Settings | undefined;

  constructor(
    { parameters, minor }: Pick<StartupParameters, "parameters" | "minor">,
    values: ReadonlyMap<string, string>,
    own: boolean,
    readOnly: boolean,
  ) {
    const flag = parameters.get("replication");
    this.user = asName(parameters.get("user") ?? "");
    this.database = asName(parameters.get("database") || this.user);
    this.replication = flag === undefined || no.test(flag) ? undefined : flag;
    this.parameters = parameters;
    this.minorVersion = Math.min(minor, 2);
    this.own = own;
    this.readOnly = readOnly;
    this.#values = values;
  }

  withDatabase(database: string): Startup {
    const parameters = new Map(this.parameters).set("database", database);
    return new Startup({ parameters, minor: this.minorVersion }, this.#values, this.own, this.readOnly);
  }

  /** The session's first settings. Only those of authenticated clients may be interned. */
  get settings(): Settings {
    this.#settings ??= settingsOf(this.#values);
    return this.#settings;
  }
}

/** As PostgreSQL reads it, which is content with the beginning of a word. */
const no = /^(f(a(l(se?)?)?)?|no?|off?|0)$/i;

const longestName = 63;

/** Names are cut as PostgreSQL does it. So unauthenticated clients can't use much memory with them. */
function asName(name: string): string {
  if (name.length * 3 <= longestName) {
    return name;
  }
  const bytes = Buffer.from(name);
  if (bytes.length <= longestName) {
    return name;
  }
  let end = longestName;
  while (((bytes[end] as number) & 0xc0) === 0x80) {
    end--;
  }
  return bytes.toString("utf8", 0, end);
}

type StartupParameters = Extract<StartupPacket, { kind: "startup" }>;

export type Packet =
  | Exclude<StartupPacket, { kind: "startup" }>
  | (StartupParameters & { readonly request: Startup | WireError });

const maxKnown = 500;
const longestKnown = 512;

export class Startups {
  readonly #readOnly: boolean;
  #known = new Map<string, Packet>();

  /** `readOnly`: those that come by the port for reads. */
  constructor(readOnly: boolean) {
    this.#readOnly = readOnly;
  }

  /** The packet at the beginning of these bytes, and what it asks for. */
  read(bytes: Buffer): Packet {
    const key = bytes.length <= longestKnown ? bytes.latin1Slice() : "";
    const known = this.#known.get(key);
    if (known !== undefined) {
      return known;
    }
    const packet = readStartupPacket(bytes, 0, bytes.length);
    if (packet.kind !== "startup") {
      return packet;
    }
    const made: Packet = { ...packet, request: requestOf(packet, this.#readOnly) };
    if (key !== "" && packet.bytes === bytes.length) {
      if (this.#known.size >= maxKnown) {
        this.#known = new Map();
      }
      this.#known.set(key, made);
    }
    return made;
  }
}

function requestOf(packet: StartupParameters, readOnly: boolean): Startup | WireError {
  const { parameters } = packet;
  if ((parameters.get("user") ?? "") === "") {
    return wireError("FATAL", "28000", "no PostgreSQL user name specified in startup packet");
  }
  const settings = new Map<string, string>();
  for (const [name, value] of parameters) {
    if (name === "user" || name === "database" || name === "replication" || name === "options") {
      continue;
    }
    settings.set(name.toLowerCase(), value);
  }
  const split = splitOptions(parameters.get("options") ?? "");
  if ("invalid" in split) {
    const text = `invalid command-line argument for server process: ${split.invalid}`;
    return wireError("FATAL", "42601", text);
  }
  // As in Postgres: what is in the packet itself wins over `options`.
  for (const [name, value] of split.settings) {
    if (!settings.has(name.toLowerCase())) {
      settings.set(name.toLowerCase(), value);
    }
  }
  const mode = settings.get("quorate.pool") ?? "transaction";
  settings.delete("quorate.pool");
  settings.delete("quorate.report_settings"); // the gateway needs it, whatever its client wants
  settings.delete("quorate_sharding.gateway");
  settings.delete("quorate_sharding.probes"); // PEER(0.4): A shard knows its gateways by this.
  if (mode !== "session" && mode !== "transaction") {
    return wireError("FATAL", "22023", `invalid value for parameter "quorate.pool": "${mode}"`, {
      hint: "Available values: transaction, session.",
    });
  }
  // Also where no follower is left and the leader answers.
  if (readOnly) {
    settings.set("default_transaction_read_only", "on");
  }
  return new Startup(packet, settings, mode === "session", readOnly);
}
