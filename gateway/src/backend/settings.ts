/**
 * Session settings as immutable, interned values: "does this server connection have this client's settings?" is a
 * comparison of pointers. `Settings` holds what was set explicitly, on top of the server's own defaults.
 */

import { parameterStatus } from "@quorate/wire/build.ts";
import { quoteIdentifier, quoteLiteral } from "@quorate/wire/quote.ts";
import { mattersForParsing, nameLists } from "../facts/analyse.ts";
import { parseReadLevel, type ReadLevel } from "../route/choose-follower.ts";

export class Settings {
  readonly values: ReadonlyMap<string, string>;
  readonly key: string;
  /** The part that can change what a statement's text means: part of the key of a shared prepared statement. */
  readonly parseKey: string;
  /** As far as set: texts of clients with another client_encoding mean other characters. */
  readonly utf8: boolean;
  /** Names the session's temporary schema, which a mere look at it makes. */
  readonly tempPath: boolean;
  #forServer: Settings | undefined;
  #forLogin: Settings | undefined;

  constructor(values: ReadonlyMap<string, string>, key: string) {
    this.values = values;
    this.key = key;
    this.utf8 = /^(utf-?8|unicode|)$/i.test(values.get(encoding) ?? "");
    this.parseKey = keyOf(values, (name) => mattersForParsing(name) || (name === encoding && !this.utf8));
    this.tempPath = /\bpg_temp\b/.test(values.get("search_path") ?? "");
  }

  /** Of startup parameters: those that become a server's reset values. The gateway itself sets the others again. */
  get forServer(): Settings {
    const isTaken = (name: string): boolean => !name.startsWith("quorate") || clientsChoice.test(name);
    this.#forServer ??= settingsOf(new Map([...this.values].filter(([name]) => isTaken(name))));
    return this.#forServer;
  }

  /**
   * Those of them for which a server without our extension needs a connection of its own. Nearly every client sends its
   * encoding and an application's name, often one that no other client has.
   */
  get forLogin(): Settings {
    const isUsual = (name: string): boolean =>
      name === "application_name" || name.startsWith("quorate") || (name === encoding && this.utf8);
    this.#forLogin ??= settingsOf(new Map([...this.forServer.values].filter(([name]) => !isUsual(name))));
    return this.#forLogin;
  }

  same(other: Settings): boolean {
    return this === other || this.key === other.key;
  }
}

const encoding = "client_encoding";

/** Those of Quorate's own settings that extension/src/clients/startup.c takes. */
const clientsChoice =
  /^quorate\.(read|read_proof|read_timeout|max_staleness|staleness_timeout|snapshot|ordered_commits|push_down|gather_in_functions|staged_limit|block_timeout)$/;

function keyOf(values: ReadonlyMap<string, string>, wanted: (name: string) => boolean): string {
  const names = [...values.keys()].filter(wanted).sort();
  return names.length === 0 ? "" : JSON.stringify(names.map((name) => [name, values.get(name)]));
}

const maxInterned = 10_000;
/** A client may set megabytes, each time others: they are its own, and go with it. */
const longestInterned = 4_000;
let interned = new Map<string, Settings>();

export function settingsOf(values: ReadonlyMap<string, string>): Settings {
  const key = keyOf(values, () => true);
  const known = interned.get(key);
  if (known !== undefined) {
    return known;
  }
  const made = new Settings(new Map(values), key);
  if (key.length > longestInterned) {
    return made; // comparable by its key
  }
  if (interned.size >= maxInterned) {
    interned = new Map(); // as the old ones are
  }
  interned.set(key, made);
  return made;
}

export const noSettings: Settings = settingsOf(new Map());

/** One change: null is "back to the default". */
export type Change = { readonly name: string; readonly value: string | null } | "reset-all";

/** `defaults`: what "back to the default" means in this session (its startup parameters). */
export function changeSettings(from: Settings, changes: readonly Change[], defaults: Settings): Settings {
  if (changes.length === 0) {
    return from;
  }
  let values = new Map(from.values);
  for (const change of changes) {
    if (change === "reset-all") {
      const role = values.get("role"); // RESET ALL leaves it as it is
      values = new Map(role === undefined ? defaults.values : [...defaults.values, ["role", role]]);
      continue;
    }
    const value = change.value ?? defaults.values.get(change.name);
    if (value === undefined) {
      values.delete(change.name);
    } else {
      values.set(change.name, value);
    }
  }
  return settingsOf(values);
}

const isAscii = (text: string): boolean => !/[\u0080-\uffff]/.test(text);

/**
 * The gateway can't reset this setting, or make it again on another connection. It has read the value as UTF-8 and as
 * a standard string, and has put the name in lower case, which PostgreSQL does only with ASCII.
 */
export function mayBeMisread(
  name: string,
  value: string | null,
  settings: Settings,
  reported: Reported,
): boolean {
  const utf8 = settings.utf8 && /^(UTF8|UNICODE)$/.test(reported.get(encoding) ?? "");
  const escapes = reported.get("standard_conforming_strings") === "off";
  return (
    !isAscii(name) || (value !== null && ((!utf8 && !isAscii(value)) || (escapes && value.includes("\\"))))
  );
}

/** ASCII only: the server may still have the client_encoding of the client before. */
export function literal(text: string): string {
  const quoted = quoteLiteral(text);
  if (isAscii(text) && !text.includes("\\")) {
    return quoted;
  }
  return ` E${quoted.replace(/^E/, "").replace(/[\u0080-\u{10ffff}]/gu, escapeOf)}`;
}

const escapeOf = (character: string): string =>
  `\\U${(character.codePointAt(0) as number).toString(16).padStart(8, "0")}`;

/**
 * The new value depends on the old one: DateStyle contains style and order of the parts, and each can be set alone.
 * (PostgreSQL has no other such setting.) The server reports the result.
 */
export const setInParts: ReadonlySet<string> = new Set(["datestyle"]);

/** The gateway's own wishes that an older version of the extension doesn't know: it does without. */
const mayBeMissing: ReadonlySet<string> = new Set(["quorate.staleness_timeout"]);

/** The extension takes it from no function. */
const onlyBySet = "quorate.everywhere";

/** SQL that turns a session with `from` into one with `to`, or "" if nothing differs. One row, to be discarded. */
export function settingsChangeSql(from: Settings, to: Settings, optional = mayBeMissing): string {
  if (from.same(to)) {
    return "";
  }
  const resets: string[] = [];
  const sets: string[] = [];
  for (const name of from.values.keys()) {
    if (to.values.has(name)) {
      continue;
    }
    if (optional.has(name)) {
      sets.push(setIfKnown(name, "NULL"));
    } else if (name === "quorate.read") {
      // After a RESET to the role's level, a follower would make the SELECT wait for fresh data.
      sets.push(`pg_catalog.set_config(${literal(name)},NULL,false)`);
    } else {
      resets.push(`RESET ${quoteSetting(name)}`);
    }
  }
  for (const [name, value] of to.values) {
    const before = from.values.get(name);
    if (before === value) {
      continue;
    }
    // The parts that its value doesn't name would be those of the client before.
    if (before !== undefined && setInParts.has(name)) {
      resets.push(`RESET ${name}`);
    }
    if (name === onlyBySet) {
      resets.push(`SET ${name} = ${literal(value)}`);
    } else if (optional.has(name)) {
      sets.push(setIfKnown(name, literal(value)));
    } else {
      sets.push(`pg_catalog.set_config(${literal(name)},${literal(value)},false)`);
    }
  }
  if (sets.length > 0) {
    resets.push(`SELECT ${sets.join(",")}`);
  }
  return resets.join(";");
}

/** A list of names as SET writes it. */
const plainNames = /^([a-z_][a-z\d_]*|"\$user")(, ([a-z_][a-z\d_]*|"\$user"))*$/;

/** SQL that sets these. Where SET gives exactly the value, it takes no snapshot, which would fix the isolation level. */
export function setWithoutQuerySql(values: ReadonlyMap<string, string>): string {
  const statements: string[] = [];
  const others = new Map<string, string>();
  for (const [name, value] of values) {
    const isList = nameLists.has(name);
    if (mayBeMissing.has(name) || (isList && !plainNames.test(value))) {
      others.set(name, value);
    } else {
      const parts = isList ? value.replaceAll('"', "").split(", ") : [value];
      statements.push(`SET ${quoteSetting(name)} = ${parts.map(literal).join()}`);
    }
  }
  return [...statements, settingsChangeSql(noSettings, settingsOf(others))].filter(Boolean).join(";");
}

const quoteSetting = (name: string): string => name.split(".").map(quoteName).join(".");

/** Makes these the reset values of a session, see extension/src/clients/startup.c. */
export const startupSql = ({ values }: Settings): string =>
  `SET quorate_own.startup = ${[...values].flat().map(literal).join() || "DEFAULT"}`;

/** What a session with these settings has after the extension has reset some, which return to `startup`. */
export const afterReset = ({ values }: Settings, reset: ReadonlySet<string>, startup: Settings): Settings =>
  settingsOf(
    new Map([
      ...[...values].filter(([name]) => !reset.has(name)),
      ...[...startup.values].filter(([name]) => reset.has(name)),
    ]),
  );

/** Of a prefix that an extension has reserved, unknown names can't even be made. NULL: back to the default. */
function setIfKnown(name: string, value: string): string {
  const quoted = literal(name);
  return `CASE WHEN pg_catalog.current_setting(${quoted},true) IS NOT NULL THEN pg_catalog.set_config(${quoted},${value},false) END`;
}

export const quoteName = quoteIdentifier;

/** What the server has reported of itself (ParameterStatus), interned as well. */
export class Reported {
  readonly values: ReadonlyMap<string, string>;
  /** Where reads of a session that reports this may be answered. */
  readonly readLevel: ReadLevel;
  readonly #lower = new Map<string, string>();
  #messages: Buffer | undefined;

  constructor(values: ReadonlyMap<string, string>) {
    this.values = values;
    this.readLevel = parseReadLevel(values.get("quorate.read"));
    for (const [name, value] of values) {
      this.#lower.set(name.toLowerCase(), value);
    }
  }

  /** All of it, as a client hears it after its login. */
  get messages(): Buffer {
    this.#messages ??= Buffer.concat([...this.values].map(([name, value]) => parameterStatus(name, value)));
    return this.#messages;
  }

  /** By its name in lower case. */
  get(name: string): string | undefined {
    return this.#lower.get(name);
  }

  with(name: string, value: string): Reported {
    if (this.values.get(name) === value) {
      return this;
    }
    const values = new Map(this.values);
    values.set(name, value);
    const key = [...values].map(([each, text]) => `${each}\0${text}`).join("\0");
    const known = reports.get(key);
    if (known !== undefined) {
      return known;
    }
    const made = new Reported(values);
    if (key.length > longestInterned) {
      return made;
    }
    if (reports.size >= maxInterned) {
      reports = new Map();
    }
    reports.set(key, made);
    return made;
  }
}

let reports = new Map<string, Reported>();
export const nothingReported = new Reported(new Map());
