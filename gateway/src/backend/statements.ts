/**
 * Prepared statements. Each Parse of a client makes a `Statement` of its own. Their `Text` is analysed once for all
 * clients, and named statements with the same text and settings have the same name on the servers.
 */
import { sameShort, wordsOf } from "@quorate/wire/buffer.ts";
import { fingerprintOf } from "../facts/fingerprint.ts";
import type { StatementFacts } from "../facts/statement-facts.ts";

/** Clients can't reach statements of these names by chance: they are the pool's. */
export const serverNamePrefix = "__quorate_";

export const nameless: Buffer = Buffer.alloc(0);

let events = 0;

/** Orders the Parse and Bind messages of this thread. */
export const nextEvent = (): number => ++events;

const newName = (): Buffer => Buffer.from(`${serverNamePrefix}${nextEvent()}`);

/** PostgreSQL turns 'now' and 'today' into constants when it parses. */
const namesMoment = (text: string): boolean =>
  /(?<![a-z_])(now|today|tomorrow|yesterday)(?![a-z_(])/i.test(text) && /'|\$\D/.test(text);

/** Searching and comparing a longer text would hold up other clients. */
const longestShared = 1024 * 1024;

/** A text keeps the server names for this many combinations of settings. */
const maxNames = 64;

/** Such a key begins with the number of a session, and holds for one of its transactions (session/admission.ts). */
export function isOfOneTransaction(parseKey: string): boolean {
  const first = parseKey.charCodeAt(0);
  return first >= 0x30 && first <= 0x39;
}

export class Text {
  /** What follows the name in Parse: text, zero, parameter types. */
  readonly body: Buffer;
  readonly bodyWords: DataView;
  /** The body as a string, or empty if it is too long to be shared. */
  readonly key: string;
  readonly facts: StatementFacts;
  /** Of its text, whatever the database. */
  readonly fingerprint: number;
  /** The columns of FETCH and EXECUTE are those of whatever they name at the moment. */
  readonly hasFixedRows: boolean;
  #names: Map<string, Buffer> | undefined;
  #types: Buffer | undefined;

  constructor(key: string, body: Buffer, facts: StatementFacts) {
    this.key = key;
    this.body = body;
    this.bodyWords = wordsOf(body);
    this.facts = facts;
    this.fingerprint = fingerprintOf(body, 0, body.indexOf(0));
    this.hasFixedRows = !/^\s*(fetch|execute)\b/i.test(key);
  }

  /** Whether it has constants that PostgreSQL reads by the session's settings, once, when it parses them. */
  get hasConstants(): boolean {
    return /['\u0080-\u00ff]|\$\D|=\s*null|null\s*=/i.test(this.key.slice(0, this.body.indexOf(0)));
  }

  /** The name on the servers of a named statement that is parsed with these settings. */
  serverName(parseKey: string): Buffer {
    let name = this.#names?.get(parseKey);
    if (name === undefined) {
      name = newName();
      if (!isOfOneTransaction(parseKey) && !namesMoment(this.key)) {
        if (this.#names === undefined || this.#names.size >= maxNames) {
          this.#names = new Map();
        }
        this.#names.set(parseKey, name);
      }
    }
    return name;
  }

  /** A copy of the types in [start, end). Equal types are nearly always the same object, which is quick to compare. */
  types(bytes: Buffer, start: number, end: number): Buffer {
    if (this.#types?.compare(bytes, start, end) !== 0) {
      this.#types = Buffer.from(bytes.subarray(start, end));
    }
    return this.#types;
  }
}

/** What one Parse of one client has made. */
export class Statement {
  readonly text: Text;
  /** The settings that its text depends on. Empty for the unnamed statement. */
  readonly parseKey: string;
  /** Empty for the unnamed statement, which is the unnamed one on the servers, too. */
  readonly serverName: Buffer;
  readonly parsedAt = nextEvent();
  #boundAt = 0;
  #rows: number | undefined;
  #types: Buffer | undefined;

  /** `parseKey` is given for a named statement. `rows` and `types` are given if a server has described it elsewhere. */
  constructor(text: Text, parseKey?: string, rows?: number, types?: Buffer) {
    this.text = text;
    this.parseKey = parseKey ?? "";
    this.serverName = parseKey === undefined ? nameless : text.serverName(parseKey);
    this.#rows = rows;
    this.#types = types;
  }

  /** When it was first bound, which is when PostgreSQL plans it. 0 until then. */
  get boundAt(): number {
    return this.#boundAt;
  }

  noteBind(): void {
    this.#boundAt ||= nextEvent();
  }

  /** The shape of its rows, once a server has described some. PostgreSQL doesn't let it change. */
  get rows(): number | undefined {
    return this.#rows;
  }

  noteRows(shape: number | undefined): void {
    if (this.text.hasFixedRows) {
      this.#rows ??= shape;
    }
  }

  /** The types of its parameters, likewise, as they stand in ParameterDescription and in Parse. */
  get types(): Buffer | undefined {
    return this.#types;
  }

  /** A ParameterDescription has [start, end) as its body. */
  noteTypes(bytes: Buffer, start: number, end: number): void {
    if (end - start > 2) {
      this.#types ??= this.text.types(bytes, start, end);
    }
  }

  get body(): Buffer {
    return this.text.body;
  }

  get facts(): StatementFacts {
    return this.text.facts;
  }

  get fingerprint(): number {
    return this.text.fingerprint;
  }

  /** The body with which it is prepared again: PostgreSQL keeps the types that it has found first. */
  get typedBody(): Buffer {
    const { body, types } = this;
    return types === undefined ? body : Buffer.concat([body.subarray(0, body.indexOf(0) + 1), types]);
  }
}

const maxCompared = 512;

const placeOf = (bytes: Buffer, start: number, end: number): number =>
  (end - start + 31 * (bytes[(start + end) >> 1] ?? 0) + 7 * (bytes[start] ?? 0)) & 255;

const maxTexts = 20_000;
/** Total length of the texts. A client that has a statement keeps its text, even if that is forgotten here. */
const usualBytes = 64 * 1024 * 1024;

/** The texts that clients have parsed lately. */
export class Statements {
  #known = new Map<string, Text>();
  #older = new Map<string, Text>();
  /** Some of `#known`, by a few of their bytes. To find one here takes no string. */
  readonly #recent: (Text | undefined)[] = new Array(256).fill(undefined);
  #bytes = 0;
  readonly #maxBytes: number;

  constructor(limitBytes = usualBytes) {
    this.#maxBytes = limitBytes;
  }

  /** `[start, end)`: what follows the name in a Parse message. `analyser` is asked about a new text. */
  intern(
    bytes: Buffer,
    start: number,
    end: number,
    analyser: { of(bytes: Buffer, start: number, end: number): StatementFacts },
  ): Text {
    const place = placeOf(bytes, start, end);
    const recent = this.#recent[place];
    if (recent?.body.length === end - start && sameShort(bytes, start, end, recent.bodyWords)) {
      return recent;
    }
    const key = end - start > longestShared ? "" : bytes.latin1Slice(start, end);
    let text = this.#known.get(key);
    if (text === undefined) {
      text = this.#older.get(key);
      if (text === undefined) {
        const body = Buffer.from(bytes.subarray(start, end));
        text = new Text(key, body, analyser.of(body, 0, body.indexOf(0)));
      }
      this.#remember(text);
    }
    if (end - start <= maxCompared) {
      this.#recent[place] = text;
    }
    return text;
  }

  #remember(text: Text): void {
    const { key } = text;
    if (key === "") {
      return;
    }
    this.#bytes += key.length;
    if (this.#known.size >= maxTexts / 2 || this.#bytes > this.#maxBytes / 2) {
      this.#older = this.#known;
      this.#known = new Map();
      this.#recent.fill(undefined);
      this.#bytes = key.length;
    }
    this.#known.set(key, text);
  }

  get size(): number {
    return this.#known.size + this.#older.size;
  }
}
