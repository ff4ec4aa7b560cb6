/** The texts that the fast path knows, and what it does with each. One for each worker. */

import { isUtf8 } from "node:buffer";
import {
  fills,
  type Gathering,
  type NamedKey,
  namedKeyOf,
  outlineOf,
  type QuickPlan,
  quickPlan,
  route,
  type ShardPlan,
  Spans,
  type Template,
  templateOf,
} from "@quorate/sharding";
import { sameShort, wordsOf } from "@quorate/wire/buffer.ts";
import { commandComplete } from "@quorate/wire/build.ts";
import { rowShape } from "@quorate/wire/row-shape.ts";
import { longestHarmless } from "../../facts/parser.ts";
import { noTypes, oidsOf, parse } from "../connections/messages.ts";
import type { Guards } from "../connections/shard-sessions.ts";
import type { Entry } from "../transactions/transaction.ts";
import { guardsFor, notEverywhere, type Readers } from "../transactions/transactions.ts";
import { isFastKind, isWideRead } from "./duties.ts";
import type { Prepared } from "./statements.ts";
import {
  as,
  type Description,
  kindOf,
  mayCommit,
  type Parsed,
  type Planned,
  planned,
  type Scope,
  subjectOf,
  type Texts,
} from "./statements.ts";

/** A read that goes to the same several shards whatever its values are. */
export type WidePlan = {
  readonly statement: Parsed;
  readonly planned: Planned;
  readonly way: Gathering;
  readonly scope: Scope;
};

export type StatementFastPlan = {
  readonly kind: "statement";
  /** It says nothing if the plan is `wide`. */
  readonly plan: QuickPlan;
  readonly wide: WidePlan | undefined;
  /** Its one key, if that is written in its text and is no hole of a template. */
  readonly key: NamedKey | undefined;
  /** As JSON: those of a shard session outside of a transaction. */
  readonly guards: string;
  /** Those of a member. */
  readonly ofMember: Guards;
  /** They are those that a shard session joins a transaction with. */
  readonly usual: boolean;
  readonly runsCode: boolean;
  /** See `ShardPlan`. */
  readonly startsAway: boolean;
  /** It neither writes nor calls anything that might. */
  readonly onlyReads: boolean;
  readonly hasRivals: boolean;
  /** See relays.ts. */
  readonly subject: string;
  /** These two make it a `RunningStatement`. */
  readonly text: string;
  readonly mayCommit: boolean;
  readonly description: Description | undefined;
  readonly parameters: number;
  /** Of its rows; 0 in a simple query. */
  readonly shape: number;
};

export type FastPlan =
  | StatementFastPlan
  | { readonly kind: "begin"; readonly modes: readonly Entry[]; readonly tag: Buffer }
  | { readonly kind: "commit" }
  | { readonly kind: "none" };

const none: FastPlan = { kind: "none" };

/** A simple query with any constants, or the body of a Parse message. */
export type KnownText = {
  readonly text: string;
  readonly statement: Parsed;
  readonly template: Template | undefined;
  /** As the unnamed statement, and the types in it. */
  readonly parse: Buffer;
  readonly types: Buffer;
  readonly body: DataView;
  readonly fastPlans: WeakMap<Scope, FastPlan>;
  last: { readonly scope: Scope; readonly fastPlan: FastPlan } | undefined;
  /** What a session has sent after it. */
  next: KnownText | undefined;
};

const isControl = ({ node }: Parsed): boolean => kindOf(node) === "TransactionStmt";
const isWorthKnowing = (statement: Parsed): boolean =>
  isControl(statement) || isFastKind(kindOf(statement.node));

function controlOf({ node, text }: Parsed): FastPlan {
  const { kind, chain } = as(node, "TransactionStmt") ?? {};
  if (kind === "TRANS_STMT_BEGIN" || kind === "TRANS_STMT_START") {
    const tag = commandComplete(kind === "TRANS_STMT_BEGIN" ? "BEGIN" : "START TRANSACTION");
    return { kind: "begin", modes: [{ kind: "mode", sql: text }], tag };
  }
  return kind === "TRANS_STMT_COMMIT" && chain !== true ? { kind: "commit" } : none;
}

type PlanGuards = Pick<StatementFastPlan, "guards" | "ofMember" | "usual">;

/** Plans with equal guards have the same ones, which are compared quickest. */
const guardsOfMaps = new WeakMap<Scope["map"], Map<Readers, PlanGuards>>();

function planGuards({ map }: Scope, readers: Readers): PlanGuards {
  const known = guardsOfMaps.get(map) ?? new Map<Readers, PlanGuards>();
  const guards = guardsFor(map.version, readers);
  const found = known.get(readers) ?? {
    guards: JSON.stringify(guards),
    ofMember: { ...guards, ...notEverywhere },
    usual: JSON.stringify(guards) === JSON.stringify(guardsFor(map.version)),
  };
  guardsOfMaps.set(map, known.set(readers, found));
  return found;
}

const onlyReads = (plan: ShardPlan): boolean =>
  plan.kind === "one"
    ? onlyReads(plan.otherwise)
    : plan.kind === "gather" && plan.effect === "reads" && plan.writes === undefined;

/** Its plan, for these types of parameters. Undefined: no server has described it yet. */
function fastPlanOf({ template, types }: KnownText, statement: Parsed, scope: Scope): FastPlan | undefined {
  if (isControl(statement)) {
    return controlOf(statement);
  }
  const found = planned(statement, scope);
  const { fastPath, plan, readers, runsCode, descriptions, rivals, duties } = found;
  const isWide = isWideRead(kindOf(statement.node), plan, duties);
  if (!fastPath && !isWide) {
    return none;
  }
  const description = descriptions.get(types.toString("latin1"));
  if (template === undefined && description === undefined) {
    return undefined;
  }
  const oids = description && oidsOf(description.types);
  const quick = isWide ? { at: undefined, keys: [] } : quickPlan(plan, oids);
  if (quick === undefined) {
    return none;
  }
  return {
    kind: "statement",
    plan: quick,
    startsAway: plan.startsAway === true,
    wide: isWide ? { statement, planned: found, way: route(plan, []) as Gathering, scope } : undefined,
    key: namedKeyOf(plan, []),
    ...planGuards(scope, readers),
    runsCode,
    onlyReads: onlyReads(plan),
    hasRivals: rivals.length > 0,
    subject: subjectOf(statement.node),
    text: statement.text,
    mayCommit: mayCommit(statement.node),
    description,
    parameters: oids?.length ?? 0,
    shape: description === undefined ? 0 : rowShape(description.rows, 0, description.rows.length),
  };
}

const longestText = 16 * 1024;
/** Of all texts. When there are more, all are forgotten. */
const maxCharacters = 512 * 1024;
/** Of one outline. More are texts that differ in something else than constants. */
const maxTemplates = 8;
const nothing = Buffer.alloc(0);

export class FastPlanCache {
  /** Of the text or the Bind that was read last. */
  readonly values = new Spans();
  readonly #texts: Texts;
  /** By outlines. Null: no statement for the fast path. */
  readonly #queries = new Map<number, KnownText[] | null>();
  readonly #bodies = new Map<string, KnownText | null>();
  /** Outlines that have come once. Only the second time is worth the work. */
  readonly #seen = new Int32Array(4096);
  #characters = 0;

  constructor(texts: Texts) {
    this.#texts = texts;
  }

  /** The text in [start, end). Its constants are in `values` then. `guess`: what it may well be. */
  ofQuery(bytes: Buffer, start: number, end: number, guess: KnownText | undefined): KnownText | undefined {
    if (guess?.template !== undefined && fills(guess.template, bytes, start, end, this.values)) {
      return guess;
    }
    if (end - start > longestText) {
      return undefined;
    }
    const outline = outlineOf(bytes, start, end);
    const all = this.#queries.get(outline);
    for (const each of all ?? []) {
      if (fills(each.template as Template, bytes, start, end, this.values)) {
        return each;
      }
    }
    if (all === null || all?.length === maxTemplates || !this.#comesAgain(outline)) {
      return undefined;
    }
    const known = this.#learn(bytes.subarray(start, end), undefined);
    this.#queries.set(outline, known === undefined ? (all ?? null) : [...(all ?? []), known]);
    return known?.template && fills(known.template, bytes, start, end, this.values) ? known : undefined;
  }

  /** [start, end): what follows the name in Parse. A text with constants and no parameters gives a template. */
  ofBody(bytes: Buffer, start: number, end: number, guess: KnownText | undefined): KnownText | undefined {
    if (guess?.body.byteLength === end - start && end > start && sameShort(bytes, start, end, guess.body)) {
      return guess;
    }
    if (end - start > longestText) {
      return undefined;
    }
    const key = bytes.latin1Slice(start, end);
    let known = this.#bodies.get(key);
    if (known === undefined && key.endsWith("\0\0\0") && key.length <= longestHarmless) {
      const like = this.ofQuery(bytes, start, end - 3, guess);
      if (like !== undefined && like.template?.holes.length !== 0) {
        return like;
      }
    }
    if (known === undefined && this.#comesAgain(hashOf(key))) {
      const textEnd = key.indexOf("\0");
      const types = Buffer.from(bytes.subarray(start + textEnd + 1, end));
      const sound = textEnd >= 0 && types.length >= 2 && types.length === 2 + 4 * types.readUInt16BE();
      known = (sound ? this.#learn(bytes.subarray(start, start + textEnd), types) : undefined) ?? null;
      this.#keep(key, known);
    }
    return known ?? undefined;
  }

  /** What Parse makes of that. The text of a template is parsed only if the client uses it again. */
  preparedOf(known: KnownText, bytes: Buffer, start: number, end: number): Prepared {
    if (known.template === undefined) {
      return { text: known.text, statement: known.statement, types: known.types, shape: undefined, known };
    }
    const [texts, text] = [this.#texts, bytes.utf8Slice(start, end - 3)];
    return {
      text,
      get statement() {
        return texts.statementsNow(text)?.[0];
      },
      types: noTypes,
      shape: undefined,
    };
  }

  ofPrepared(prepared: Prepared): KnownText | undefined {
    const { text, statement, types } = prepared;
    if (prepared.known?.types === types) {
      return prepared.known;
    }
    if (statement === undefined || text.length > longestText || !isWorthKnowing(statement)) {
      return undefined;
    }
    const key = parse(text, types).latin1Slice(6);
    prepared.known = this.#bodies.get(key) ?? this.#keep(key, knownText(text, statement, types));
    prepared.types = prepared.known.types; // the same bytes
    return prepared.known;
  }

  /** `statement`: as the session has it. A description is kept with the tree that it was asked for. */
  fastPlan(known: KnownText, scope: Scope, statement = known.statement): FastPlan {
    if (known.last?.scope === scope) {
      return known.last.fastPlan;
    }
    const fastPlan =
      known.fastPlans.get(scope) ??
      fastPlanOf(known, statement, scope) ??
      fastPlanOf(known, this.#texts.statementsNow(known.text)?.[0] ?? statement, scope);
    if (fastPlan === undefined) {
      return none;
    }
    known.fastPlans.set(scope, fastPlan);
    known.last = { scope, fastPlan };
    return fastPlan;
  }

  #keep<Known extends KnownText | null>(key: string, known: Known): Known {
    this.#count(key.length);
    this.#bodies.set(key, known);
    return known;
  }

  #comesAgain(hash: number): boolean {
    const place = hash & (this.#seen.length - 1);
    const before = this.#seen[place];
    this.#seen[place] = hash;
    return before === hash;
  }

  #count(characters: number): void {
    this.#characters += characters + 50;
    if (this.#characters > maxCharacters) {
      // An idle session would keep all that have followed its last one.
      for (const known of [...this.#queries.values(), ...this.#bodies.values()].flat()) {
        if (known !== null) {
          known.next = undefined;
        }
      }
      this.#queries.clear();
      this.#bodies.clear();
      this.#characters = 0;
    }
  }

  /** `types`: undefined in a simple query. */
  #learn(bytes: Buffer, types: Buffer | undefined): KnownText | undefined {
    const text = bytes.toString();
    const readable = isUtf8(bytes) && !bytes.includes(0);
    const [statement, second] = (readable ? this.#texts.statementsNow(text) : undefined) ?? [];
    this.#count(types === undefined ? text.length : 0);
    if (statement === undefined || second !== undefined || !isWorthKnowing(statement)) {
      return undefined;
    }
    if (types !== undefined) {
      return knownText(text, statement, types);
    }
    const template = isControl(statement)
      ? { fixed: Uint8Array.from(bytes), holes: [], node: statement.node }
      : templateOf(bytes, statement.node);
    return (
      template &&
      knownText(text, { ...statement, node: template.node, plans: new WeakMap() }, nothing, template)
    );
  }
}

function knownText(text: string, statement: Parsed, types: Buffer, template?: Template): KnownText {
  const message = template === undefined ? parse(text, types) : nothing;
  return {
    text,
    statement,
    template,
    parse: message,
    types,
    body: wordsOf(message.subarray(6)),
    fastPlans: new WeakMap(),
    last: undefined,
    next: undefined,
  };
}

function hashOf(text: string): number {
  let hash = 0;
  for (let at = 0; at < text.length; at++) {
    hash = (Math.imul(hash, 31) + text.charCodeAt(at)) | 0;
  }
  return hash;
}
