/** Text in, facts out: the lexer first, then a cache of what the parser said. One per worker. */
import { withoutIds } from "./trace-parent.ts";
import "@quorate/wire/buffer.ts";
import { analyse } from "./analyse.ts";
import { customNamesIn, setsUnknownNames } from "./custom-names.ts";
import { fingerprintOf } from "./fingerprint.ts";
import { factsIfTooLarge, type ParserLimits } from "./large-texts.ts";
import { quickLook } from "./lexer.ts";
import { loadParser, statementsOf } from "./parser.ts";
import { constants, type Known, Patterns } from "./patterns.ts";
import { longestShape, shapeOf } from "./shape.ts";
import {
  opaque,
  pins,
  plainCall,
  plainRead,
  plainWrite,
  type StatementFacts,
  unparsed,
} from "./statement-facts.ts";
import { tenantAssignmentsIn } from "./tenant-settings.ts";
import { WordSet } from "./words.ts";

const cacheBytes = 16 * 1024 * 1024;
/** Longer texts are not analysed: their client is pinned. */
export const longestAnalysed = 4 * 1024 * 1024;

/** What the gateway sends to shards in a transaction on several. Each has other strings, which change no fact. */
const ownStatement =
  /^(BEGIN|COMMIT|SET LOCAL [\w.]+ = '[\w .:-]*'|(PREPARE TRANSACTION|COMMIT PREPARED) '[\w:]*'|SELECT quorate\.decide\('\w*', \d+, '\{[\w",-]*\}', '\w*'\))$/;

/** Two of those also come in a Parse, for which no patterns are kept, or in front of other queries. */
const withoutGuard = (text: string): string =>
  text.replace(/^(SET LOCAL quorate\.(?:branch|now) = )'[\w .:-]*'(?=;|$)/, "$1''");

export class Facts {
  readonly #safe = new WordSet();
  readonly #safeNames = new Set<string>();
  readonly #patterns = new Patterns();
  /** Insertion order is age: the oldest half goes when the cache is full. */
  #cache = new Map<string, StatementFacts>();
  #older = new Map<string, StatementFacts>();
  #bytes = 0;
  #parses = 0;
  #hits = 0;
  #quick = 0;
  #holdsFor: keyof typeof constants = "these";
  readonly #limits: ParserLimits | undefined;

  constructor(limits?: ParserLimits) {
    this.#limits = limits;
  }

  static async load(limits?: ParserLimits): Promise<Facts> {
    await loadParser();
    return new Facts(limits);
  }

  /** How many texts the lexer told, the cache, and the parser. */
  get counts(): { readonly quick: number; readonly hits: number; readonly parses: number } {
    return { quick: this.#quick, hits: this.#hits, parses: this.#parses };
  }

  get knowsFunctions(): boolean {
    return this.#safeNames.size > 0;
  }

  /** Names in pg_catalog, as the first server tells them. */
  addSafeFunctions(names: Iterable<string>): void {
    for (const name of names) {
      if (this.#safeNames.has(name)) {
        continue;
      }
      this.#safeNames.add(name);
      this.#safe.add(name);
    }
    this.#patterns.clear();
    this.#cache.clear();
    this.#older.clear();
    this.#bytes = 0;
  }

  /** The same as `of`, and the text's fingerprint. */
  query(bytes: Buffer, start: number, end: number): Known {
    const patterns = this.#patterns;
    const known = patterns.find(bytes, start, end);
    if (known !== undefined) {
      this.#hits++;
      return known;
    }
    this.#holdsFor = "these";
    const found = { facts: this.of(bytes, start, end), fingerprint: fingerprintOf(bytes, start, end) };
    if (patterns.constants <= constants[this.#holdsFor]) {
      patterns.keep(found);
    }
    return found;
  }

  /** The text in [start, end), without its terminating zero. */
  of(bytes: Buffer, start: number, end: number): StatementFacts {
    if (end - start > longestAnalysed) {
      return opaque;
    }
    const look = quickLook(bytes, start, end, this.#safe);
    if (look === "plain-read" || look === "plain-write") {
      this.#quick++;
      this.#holdsFor = "all";
      return look === "plain-read" ? plainRead : plainWrite;
    }
    const called = look === "unknown-call";
    if (called && end - start > longestShape) {
      return plainCall;
    }
    const shape = called ? shapeOf(bytes, start, end) : undefined;
    if (shape !== undefined) {
      this.#holdsFor = "all numbers"; // a string can be a statement that sets something
    }
    const key = shape === undefined ? withoutGuard(withoutIds(bytes.latin1Slice(start, end))) : `\0${shape}`;
    const known = this.#cache.get(key);
    if (known !== undefined) {
      this.#hits++;
      return known;
    }
    // The parser stops at a zero, but the key doesn't: other clients' texts would get the facts of a part.
    if (bytes.subarray(start, end).includes(0)) {
      this.#holdsFor = "these";
      return unparsed;
    }
    const facts =
      this.#older.get(key) ??
      factsIfTooLarge(bytes, start, end, this.#limits) ??
      this.#parse(bytes.utf8Slice(start, end));
    // A constant or a comment may be what kept it from being parsed, and the shape has neither.
    if (shape !== undefined && (facts === unparsed || (facts.pins & pins.opaque) !== 0)) {
      this.#holdsFor = "these";
      return facts;
    }
    this.#bytes += key.length + 200;
    if (this.#bytes > cacheBytes / 2) {
      this.#older = this.#cache;
      this.#cache = new Map();
      this.#bytes = key.length + 200;
    }
    this.#cache.set(key, facts);
    return facts;
  }

  #parse(text: string): StatementFacts {
    this.#parses++;
    if (/^[\s;]*$/.test(text)) {
      return plainWrite;
    }
    try {
      const analysed = analyse(statementsOf(text) as never, (name) => this.#safeNames.has(name));
      const tenantSettings = /set/i.test(text) ? tenantAssignmentsIn(text) : [];
      const facts = tenantSettings.length === 0 ? analysed : { ...analysed, tenantSettings };
      if (text.split(";").every((each) => ownStatement.test(each.trim()))) {
        this.#holdsFor = "all";
      }
      if (!facts.probe || !/set/i.test(text)) {
        return facts;
      }
      // A function's own definition changes nothing yet.
      const opaquePin = setsUnknownNames(text) && !/^\s*create\b/i.test(text) ? pins.opaque : 0;
      return { ...facts, pins: facts.pins | opaquePin, customNames: customNamesIn(text) };
    } catch {
      return unparsed;
    }
  }
}
