/**
 * Prepared statements shared by the clients of a pool: one name on the servers per (text, parameter types, settings
 * that matter for parsing). A client's own names map to these.
 */
import { sameShort, wordsOf } from "@quorate/wire/buffer.ts";
import { fingerprintOf } from "../facts/fingerprint.ts";
import type { StatementFacts } from "../facts/statement-facts.ts";

/** PostgreSQL turns 'now' and 'today' into constants when it parses. A text that only looks so costs a Parse. */
const namesMoment = (text: string): boolean =>
  /(?<![a-z_])(now|today|tomorrow|yesterday)(?![a-z_(])/i.test(text) && /'|\$\D/.test(text);

function lacksType(body: Buffer): boolean {
  const end = Math.max(0, body.indexOf(0)); // the server refuses a text without an end
  for (const [, number] of body.latin1Slice(0, end).matchAll(/\$([1-9]\d{0,4})/g)) {
    const at = end + 3 + (Number(number) - 1) * 4; // behind the zero and the number of types
    if (at + 4 > body.length || body.readUInt32BE(at) === 0) {
      return true;
    }
  }
  return false;
}

/** Searching and comparing a longer text would hold up other clients. */
const longestShared = 1024 * 1024;

/** Such a key begins with the number of a session, and holds for one of its transactions (session/admission.ts). */
export function isOfOneTransaction(parseKey: string): boolean {
  const first = parseKey.charCodeAt(0);
  return first >= 0x30 && first <= 0x39;
}

export class Statement {
  /** What follows the name in Parse: text, zero, parameter types. */
  readonly body: Buffer;
  readonly bodyWords: DataView;
  readonly #id: number;
  #serverName: Buffer | undefined;
  readonly facts: StatementFacts;
  /** Of its text, whatever the database. */
  readonly fingerprint: number;
  readonly key: string;
  #seen = 0;
  /** The settings that its text depends on. */
  readonly parseKey: string;
  /** False: its text means something else each time that it is parsed, or is very long. */
  readonly shared: boolean;
  /** The server chooses the type of a parameter. */
  readonly infersTypes: boolean;
  #current = true;

  /** `like` has the same body, which then needn't be read again. */
  constructor(
    id: number,
    key: string,
    parseKey: string,
    body: Buffer,
    facts: StatementFacts,
    like?: Statement,
  ) {
    this.key = key;
    this.parseKey = parseKey;
    this.body = body;
    this.bodyWords = like?.bodyWords ?? wordsOf(body);
    this.#id = id;
    this.facts = facts;
    this.fingerprint = like?.fingerprint ?? fingerprintOf(body, 0, body.indexOf(0));
    this.shared = like?.shared ?? (body.length <= longestShared && !namesMoment(key));
    this.infersTypes = like?.infersTypes ?? (body.length > longestShared || lacksType(body));
  }

  get serverName(): Buffer {
    this.#serverName ??= Buffer.from(`${serverNamePrefix}${this.#id}`);
    return this.#serverName;
  }

  /** How often it was parsed; a text that comes only once isn't worth a name. */
  get seen(): number {
    return this.#seen;
  }

  parsed(times = 1): void {
    this.#seen += times;
  }

  /** It will be counted when its turn comes. */
  notParsed(): void {
    this.#seen--;
  }

  /** True until definitions change: clients that parse this text get this statement. */
  get current(): boolean {
    return this.#current;
  }

  outdate(): void {
    this.#current = false;
  }
}

/** Whether this text in [start, end) is the statement's: cheaper than to look it up. */
export function isText(
  { body, bodyWords, parseKey, current, shared }: Statement,
  key: string,
  bytes: Buffer,
  start: number,
  end: number,
): boolean {
  const { length } = body;
  if (!current || !shared || end - start !== length || parseKey !== key || length > maxCompared) {
    return false;
  }
  return sameShort(bytes, start, end, bodyWords);
}
const maxCompared = 512;

const placeOf = (bytes: Buffer, start: number, end: number): number =>
  (end - start + 31 * (bytes[(start + end) >> 1] ?? 0) + 7 * (bytes[start] ?? 0)) & 255;

/** Clients can't reach statements of these names by chance: they are the pool's. */
export const serverNamePrefix = "__quorate_";

const maxStatements = 20_000;
/** Total length of their texts. A client that has a statement keeps it, even if it is forgotten here. */
const usualBytes = 64 * 1024 * 1024;

export class Statements {
  #known = new Map<string, Statement>();
  #older = new Map<string, Statement>();
  /** Some of `#known`, by a few bytes of their texts. To find one here takes no string. */
  readonly #recent: (Statement | undefined)[] = new Array(256).fill(undefined);
  #bytes = 0;
  #nextId = 1;
  #epoch = 0;
  readonly #maxBytes: number;

  constructor(limitBytes = usualBytes) {
    this.#maxBytes = limitBytes;
  }

  /** Grows when definitions change: what was prepared before may have another result now. */
  get epoch(): number {
    return this.#epoch;
  }

  definitionsChanged(): void {
    this.#epoch++;
  }

  /** `[start, end)`: what follows the name in a Parse message. */
  intern(
    bytes: Buffer,
    start: number,
    end: number,
    parseKey: string,
    facts: (body: Buffer) => StatementFacts,
  ): Statement {
    const place = placeOf(bytes, start, end);
    const recent = this.#recent[place];
    if (recent !== undefined && isText(recent, parseKey, bytes, start, end)) {
      recent.parsed();
      return recent;
    }
    // Of all statements that single transactions have for a text, only the last is kept, because they are so many.
    const key =
      end - start > longestShared
        ? `\0\0${this.#nextId}`
        : parseKey === ""
          ? bytes.latin1Slice(start, end)
          : `${bytes.latin1Slice(start, end)}\0${isOfOneTransaction(parseKey) ? "0" : parseKey}`;
    let statement = this.#known.get(key);
    if (statement?.parseKey !== parseKey) {
      statement ??= this.#older.get(key);
      // A malformed Parse may have further bytes, which look like the end of another key.
      if (statement?.body.length !== end - start) {
        const body = Buffer.from(bytes.subarray(start, end));
        statement = new Statement(this.#nextId++, key, parseKey, body, facts(body));
      } else if (statement.parseKey !== parseKey) {
        statement = this.#another(statement, parseKey);
      }
      this.#remember(statement);
    }
    this.#recent[place] = end - start <= maxCompared ? statement : recent;
    statement.parsed();
    return statement;
  }

  /**
   * Definitions have changed: a client that parses the text from now on gets a new statement. Clients with the old
   * one keep it, with its old plan, so that PostgreSQL tells them if their description of it is wrong.
   */
  renew(old: Statement): Statement {
    old.outdate();
    const current = this.#known.get(old.key) ?? this.#older.get(old.key);
    if (current?.parseKey === old.parseKey && current !== old) {
      return current;
    }
    const made = this.#another(old, old.parseKey);
    made.parsed(old.seen);
    this.#remember(made);
    return made;
  }

  /** The server says that its plan is stale: definitions have changed. Returns what is prepared in its place. */
  outdate(statement: Statement): Statement {
    this.#epoch++;
    return this.renew(statement);
  }

  #another(like: Statement, parseKey: string): Statement {
    return new Statement(this.#nextId++, like.key, parseKey, like.body, like.facts, like);
  }

  #remember(statement: Statement): void {
    const { key, shared } = statement;
    if (!shared) {
      return;
    }
    if (!this.#known.has(key)) {
      this.#bytes += key.length;
      if (this.#known.size >= maxStatements / 2 || this.#bytes > this.#maxBytes / 2) {
        this.#older = this.#known;
        this.#known = new Map();
        this.#recent.fill(undefined);
        this.#bytes = key.length;
      }
    }
    this.#known.set(key, statement);
  }

  get size(): number {
    return this.#known.size + this.#older.size;
  }
}
