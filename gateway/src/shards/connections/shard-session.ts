/**
 * The way of a sharded session to one shard: an ordinary session of that shard's pools, whose client is the gateway
 * itself. So pooling, pins, limits and changes of the leader are the same code as without shards.
 * A shard session has one request at a time, and each ends with ReadyForQuery.
 */

import type { ShardName } from "@quorate/sharding";
import { query, syncBytes } from "@quorate/wire/build.ts";
import { be, fe, txIdle, txOpen } from "@quorate/wire/codec.ts";
import { readRow } from "@quorate/wire/data-row.ts";
import { readErrorFields, severityAt, type WireError, wireError } from "@quorate/wire/errors.ts";
import {
  type CallNotice,
  noMoreQuestions,
  readFrequentNotice,
  readShardNotice,
  type ShardNotice,
  sharingAbilities,
} from "../../backend/extension-protocol.ts";
import type { Clients, SessionSpec } from "../../cluster/clients.ts";
import type { Session } from "../../session/session.ts";
import { type LeadingOrder, type Link, queueHighBytes, type Route } from "../../transport/transport.ts";
import { heardClock } from "./clock.ts";
import { MessageQueue } from "./message-queue.ts";
import { bindsUnnamed, changesRows, Failure, failure, forgetTables, runOf } from "./messages.ts";
import { type Answer, failAnyway, type Hear, type Options, type Pending, type Taker } from "./pending.ts";
import { misreading } from "./reading.ts";
import { detachedFrom, type ShardSessionOwner, type Wrapped } from "./shard-session-owner.ts";
import { endsOrWarns, messagesIn, Wait, withoutEnvelope } from "./waiting.ts";

export type { Answer, Hear, Taker };

/**
 * Whether a transaction wants one snapshot on all shards. In the order of `SharingMode` in
 * extension/src/sharding/transaction/stamps.c.
 */
const sharings = ["never", "if needed", "at once"] as const;

export type Row = readonly (string | null)[];

export { noMoreQuestions };

/** Such a question leaves nothing on other shards, see probes.ts. */
export const isProbe = (question: string): boolean => question.startsWith("probe ");

/**
 * Of an open transaction. `wish`: a SharingMode in extension/src/sharding/transaction/stamps.c. `hasAsked`: a function has had
 * a question.
 */
const nothingYet = () => ({ wrote: false, wish: 0, abilities: 0, hasAsked: false, notices: 0 });

/** The client has cancelled nothing, so it must not get the server's own error for the gateway's cancel request. */
export const lostAnswer = wireError(
  "ERROR",
  "40001",
  "the statement's shard could not be given the answer of the other shards",
  {
    detail: "Its leader may have changed, or a connection to it was lost.",
    hint: "Repeat the transaction.",
  },
);

const withoutHome =
  "Statistics views and system catalogs need this shard. To read those of another shard, first run SET quorate.shard = 'NAME'.";

const finishesPrepared = (bytes: Buffer): boolean =>
  bytes[0] === fe.query && bytes.toString("latin1", 5, 20) === "COMMIT PREPARED";

/** For each sharded session: the answers and notifications that it has got from all shards. */
const allAnswers = new WeakMap<ShardSessionOwner, { count: number }>();

export class ShardSession implements Link {
  readonly shard: ShardName;
  readonly whole: ShardSessionOwner;
  readonly #clients: Clients;
  readonly #queue = new MessageQueue();
  readonly #allAnswers: { count: number };
  #answers = 0;
  #session: Session | undefined;
  #pending: Pending | undefined;
  #status: number = txIdle;
  #state: "greeting" | "open" | "over" = "greeting";
  /** A FATAL error. */
  #words: Buffer | undefined;
  #full = false;
  /** While a function's question is being answered: the messages since the function has stopped waiting for that. */
  #asking: { readonly kept: Buffer[]; bytes: number; readonly fail: () => void } | undefined;
  readonly #waits: Wait[] = [];
  #transaction = nothingYet();
  /** The shards that have answered questions of its open transaction, see questions/confirmation.ts. */
  #consulted: Set<ShardName> | undefined;
  /** What its shard has said that its old snapshot lacks, until the other shards are checked for that. */
  #lacks: string | undefined;
  /** For the present request, and the server that has got it. A request that is repeated may go to a new leader. */
  #order: LeadingOrder | undefined;
  #orderedOn: object | undefined;
  #whenRoom: (() => void) | undefined;
  #told: Answer["told"];
  #unnamedBinds = 0;
  /** The last notice "begun" of its open transaction. */
  #begun: string | undefined;
  /** See `setLater`. */
  #unset: readonly string[] | undefined;
  /** See `putOff`. */
  #front: readonly Buffer[] | undefined;

  constructor(shard: ShardName, whole: ShardSessionOwner, clients: Clients) {
    this.shard = shard;
    this.whole = whole;
    this.#clients = clients;
    this.#allAnswers = allAnswers.get(whole) ?? { count: 0 };
    allAnswers.set(whole, this.#allAnswers);
  }

  get answersElsewhere(): number {
    return this.#allAnswers.count - this.#answers;
  }

  #countAnswer(): void {
    if (this.#state === "open") {
      this.#answers++;
      this.#allAnswers.count++;
    }
  }

  get session(): Session {
    return this.#session as Session;
  }

  get state(): "greeting" | "open" | "over" {
    return this.#state;
  }

  /** It has a request that the client may cancel. */
  get works(): boolean {
    return this.#pending !== undefined && this.#pending.firm !== true;
  }

  get isBusy(): boolean {
    return this.#pending !== undefined;
  }

  get isOnFollower(): boolean {
    return this.session.branch.server?.reader === true;
  }

  get route(): Route | undefined {
    return this.#pending?.route;
  }

  get settlesLosses(): boolean {
    return this.#pending?.settlesLosses === true;
  }

  get hasWrittenQuery(): boolean {
    return this.#pending?.isWrittenQuery === true;
  }

  /** The number of calls that its backend waits for. */
  get waits(): number {
    return this.#waits.length;
  }

  /** How many of its requests have replaced the server's unnamed portal. */
  get unnamedBinds(): number {
    return this.#unnamedBinds;
  }

  /** As in the answer to its last request. */
  get told(): Answer["told"] {
    return this.#told;
  }

  /** As in its last ReadyForQuery. */
  get status(): number {
    return this.#status;
  }

  /** A statement of its open transaction has changed rows, so that has an ID. False says nothing. */
  get wrote(): boolean {
    return this.#transaction.wrote;
  }

  /** Its client has got a notice from the present transaction, so that can't be begun again unseen. */
  get hasNoticed(): boolean {
    return this.#transaction.notices > 0;
  }

  /** How many notices the present transaction has had for the client. */
  get notices(): number {
    return this.#transaction.notices;
  }

  /** What its shard has said of the open transaction. Undefined also while a statement runs, which may change that. */
  get begun(): string | undefined {
    return this.#pending === undefined && this.#waits.length === 0 ? this.#begun : undefined;
  }

  /** Of its open transaction. */
  get sharing(): (typeof sharings)[number] {
    return sharings[this.#transaction.wish] ?? "never";
  }

  /** Its open transaction reaches a second shard only with a shared snapshot. */
  get hasOneSnapshot(): boolean {
    return this.#transaction.wish !== 0;
  }

  /** Its open transaction can share its snapshot with further shards after it has read. */
  get canShareLate(): boolean {
    return (this.#transaction.abilities & sharingAbilities.keepsSnapshot) !== 0;
  }

  /** Its open transaction is REPEATABLE READ, and can exclude what was committed after the first query on another shard. */
  get excludesLaterCommits(): boolean {
    return (this.#transaction.abilities & sharingAbilities.takesSince) !== 0;
  }

  /** Its open transaction is SERIALIZABLE, and its shard has the rules for several shards. */
  get checksReads(): boolean {
    return (this.#transaction.abilities & sharingAbilities.checksReads) !== 0;
  }

  /** What the client was told may be of another shard session, or older than what a trigger has set. */
  get misreading(): Failure | undefined {
    const { branch, settings } = this.session;
    return misreading((branch.server?.state.reported ?? settings.now).values);
  }

  /** CommandComplete in [start, end) has come. */
  completed(bytes: Buffer, start: number, end: number): void {
    this.#transaction.wrote ||= changesRows(bytes, start, end);
  }

  /** A BEGIN in front of its request has been answered. */
  noteBegun(): void {
    this.#status = txOpen;
  }

  #ready(status: number): void {
    this.#countAnswer();
    this.#status = status;
    this.#order = undefined;
    if (status === txIdle) {
      this.#transaction = nothingYet();
      this.#lacks = undefined;
      this.#consulted = undefined;
      this.#begun = undefined;
      this.dropPutOff();
    }
  }

  /** Its open transaction learns something from these shards, which needn't become members. */
  consults(shards: readonly ShardName[]): void {
    this.#consulted = new Set([...(this.#consulted ?? []), ...shards]);
  }

  hasConsulted(shard: ShardName): boolean {
    return this.#consulted?.has(shard) === true;
  }

  takeLacking(): string | undefined {
    const lacks = this.#lacks;
    this.#lacks = undefined;
    return lacks;
  }

  /** The next request may begin a transaction that writes, so its shard must know the session's earlier commits. */
  #mayWrite(): void {
    const begins = this.#status === txIdle && this.#waits.length === 0;
    this.#order = begins ? this.whole.earlierCommits?.orderFor(this.shard) : undefined;
    this.#orderedOn = undefined;
  }

  takeOrder(server: object): LeadingOrder | undefined {
    if (this.#order === undefined || this.#orderedOn === server) {
      return undefined;
    }
    this.#orderedOn = server;
    return this.#order;
  }

  #begin(options: Pending, action: () => void): Promise<Answer> {
    if (this.#pending !== undefined) {
      throw new Error(`a second request for shard ${this.shard}`);
    }
    return new Promise((resolve) => {
      this.#pending = { ...options, resolve };
      if (this.#state === "over" || this.#waits.at(-1)?.error !== undefined) {
        this.#lose();
      } else {
        this.turn(action);
      }
    });
  }

  turn(action: () => void): void {
    this.#clients.shared.options.transport.turn(action);
  }

  /** `hear` gets what a client gets after its login. `processId`: the number that the client was told. */
  open(spec: SessionSpec, hear?: Hear, processId?: number): Promise<Answer> {
    return this.#begin({ hear, firm: true }, () => {
      this.#session = this.#clients.begin(this, spec, undefined, processId);
    });
  }

  request(bytes: Buffer, options: Options = {}): Promise<Answer> {
    const error = bytes[0] === fe.query ? this.misreading : undefined;
    if (error !== undefined && bytes.subarray(5, bytes.indexOf(0, 5)).includes("\\")) {
      return Promise.resolve({ end: undefined, error });
    }
    const wrapped = this.whole.calls?.wrap(this, bytes, this.#waits.at(-1));
    const unset = this.#takeUnset();
    if (unset !== undefined) {
      if (options.isOwn === true && (wrapped ?? this.#front) === undefined) {
        return this.#send(
          query(`${unset.join("; ")}; ${bytes.toString("utf8", 5, bytes.length - 1)}`),
          options,
        );
      }
      this.#front = [...unset.map(runOf), ...(this.#front ?? [])];
    }
    if (this.#front === undefined) {
      return this.#send(bytes, options, wrapped);
    }
    // After an error in front of a simple query, the server would wait for a Sync.
    if (wrapped !== undefined || bytes[0] !== fe.parse) {
      return this.#sendWithFront(syncBytes, { firm: options.firm === true }).then((answer) =>
        answer.error === undefined ? this.request(bytes, options) : answer,
      );
    }
    return this.#sendWithFront(bytes, options);
  }

  /**
   * A statement of its open transaction whose answer nobody needs goes in front of its next request, which gets its error.
   * It is in the extended protocol, without a Sync.
   */
  putOff(statement: Buffer): void {
    this.#front = [...(this.#front ?? []), statement];
  }

  /** These SET LOCAL statements go with its next request, which gets their error. */
  setLater(statements: readonly string[]): void {
    this.#unset = [...(this.#unset ?? []), ...statements];
    this.#unnamedBinds++; // no request can reach that portal before they have replaced it
  }

  /** How many of those are left. */
  get setsLeft(): number {
    return this.#unset?.length ?? 0;
  }

  #takeUnset(): readonly string[] | undefined {
    const unset = this.#unset;
    this.#unset = undefined;
    return unset;
  }

  /** Runs what has been put off, and throws its error. */
  async catchUp(): Promise<void> {
    const error = this.#front && (await this.#sendWithFront(syncBytes, {})).error;
    if (error !== undefined) {
      throw error;
    }
  }

  /** The statement that has put something off is being rolled back. */
  dropPutOff(): void {
    this.#front = undefined;
    this.#unset = undefined;
  }

  #sendWithFront(bytes: Buffer, options: Options): Promise<Answer> {
    const statements = this.#front ?? [];
    this.#front = undefined;
    return this.#send(Buffer.concat([...statements, bytes]), { ...options, unheard: statements.length });
  }

  #send(bytes: Buffer, options: Pending, wrapped?: Wrapped): Promise<Answer> {
    this.#unnamedBinds += Number(wrapped !== undefined || bindsUnnamed(bytes));
    const kinds = { isWrapped: wrapped !== undefined, isWrittenQuery: bytes[0] === fe.query };
    const pending = this.#begin({ ...options, ...kinds }, () => {
      this.session.drained();
      if (wrapped?.deliver !== undefined) {
        return wrapped.deliver();
      }
      const copy = wrapped?.bytes ?? Buffer.from(bytes); // the session may write into what it is given
      void (finishesPrepared(bytes) || this.#mayWrite());
      this.session.data(copy, 0, copy.length);
    });
    return options.firm === true ? pending : this.whole.unlessDeadlocked(this, pending);
  }

  /**
   * The same for a shard session that is open and has no request, within a turn. The session may write into the bytes.
   * `before`: messages of the gateway's own. `onlyReads`: the request is a whole transaction that writes nothing.
   */
  pass(bytes: Buffer, start: number, end: number, taker: Taker, before?: Buffer, onlyReads = false): void {
    void (onlyReads || this.#mayWrite());
    this.#pending = { taker, firm: taker.firm, isFull: taker.isFull };
    this.session.drained();
    const unset = this.#takeUnset();
    if (unset !== undefined) {
      const front = Buffer.concat(unset.map(runOf));
      this.#pending.unheard = unset.length;
      this.session.data(front, 0, front.length);
    }
    void (before && this.session.data(before, 0, before.length));
    this.session.data(bytes, start, end);
  }

  /**
   * A query of the gateway's own. Throws its error. By its comment it passes extension/src/sharding/catalog/gate.c.
   */
  async ask(sql: string, firm = false): Promise<Row[]> {
    const rows: Row[] = [];
    const hear: Hear = (message) => void (message[0] === be.dataRow && rows.push(readRow(message, 0)));
    const text = sql.startsWith("SELECT") ? `${sql}\n/* gateway */` : sql;
    const { error } = await this.request(query(text), { hear, firm, isOwn: true });
    if (error !== undefined) {
      throw error;
    }
    return rows;
  }

  /** More of a request that is under way: the data of COPY. Ends when the shard takes more. */
  async feed(bytes: Buffer): Promise<void> {
    const isUnderWay = (): boolean => this.#pending !== undefined || this.#waits.length > 0;
    if (isUnderWay()) {
      this.turn(() => this.session.data(bytes, 0, bytes.length));
    }
    while (this.#full && isUnderWay()) {
      await new Promise<void>((resolve) => {
        this.#whenRoom = resolve;
      });
    }
  }

  /** Within a turn: there may be room for more of its answer. */
  readOn(): void {
    if (this.#pending?.isFull?.() !== true) {
      this.session.drained();
    }
  }

  cancel(done: () => void): void {
    if (this.#pending === undefined ? this.#waits.length === 0 : this.#pending.firm === true) {
      done();
    } else {
      this.#cancelRequest(done);
    }
  }

  /** The statement may fail on another shard first, and its client then goes on. So the next request must wait for this. */
  #cancelRequest(done: () => void): void {
    this.session.branch.server?.cancels.onlyForRequest();
    this.#clients.cancelSession(this.session, done);
  }

  /** Its request waits for an answer that won't come. Even a COMMIT has done nothing yet. */
  abandon(): void {
    const { server } = this.session.branch;
    if (this.#asking?.kept.length === 0 && server !== undefined && server.ledger.length > 0) {
      server.cancels.because(server.cancels.reason ?? lostAnswer);
      this.#clients.cancelSession(this.session, () => {});
    }
  }

  /** The same for a call. The request in which it was made fails with this error. */
  abandonCall(wait: Wait, error: Failure): void {
    const isUnderWay = this.#waits.includes(wait) || this.#pending === wait.interrupted;
    if (wait.error === undefined && isUnderWay && this.#state === "open") {
      failAnyway(wait.interrupted, error);
      this.#cancelRequest(() => {});
    }
  }

  /** Cancels its request, which then fails with this error. If that ends first, the next one waits for the cancel request. */
  interrupt(reason: WireError): void {
    const { branch } = this.session;
    if (this.works && branch.server !== undefined && branch.server.ledger.length > 0) {
      branch.server.cancels.because(reason);
      this.cancel(() => {});
    }
  }

  #finish(): void {
    const pending = this.#pending;
    this.#pending = undefined;
    this.#told = pending?.told;
    this.wake();
    pending?.ended?.();
    pending?.taker?.done(pending.error);
    pending?.resolve?.({ end: pending.end, error: pending.error, told: pending.told });
  }

  /** Something that is awaited may go on after this turn. */
  wake(): void {
    this.#clients.shared.options.transport.began();
    this.#whenRoom?.();
    this.#whenRoom = undefined;
  }

  #lose(): void {
    const wait = this.#waits.at(-1);
    const error =
      wait?.error ??
      (this.#words === undefined
        ? failure({ code: "08006", message: `the session on shard ${this.shard} has ended` })
        : this.#failure(this.#words).with({ S: "ERROR", V: "ERROR" }));
    wait?.leave(error);
    if (this.#pending !== undefined) {
      this.#pending.error = wait === undefined ? error : (this.#pending.error ?? error);
    }
    this.#finish();
  }

  /** Its session doesn't know that its cluster is one of several. */
  #failure(message: Buffer): Failure {
    const found = new Failure(message);
    const text = found.code === "57P03" ? found.field("M") : undefined;
    if (text === undefined) {
      return found;
    }
    const lacksHome = this.shard === this.whole.home && this.#session?.branch.pool.endpoint === undefined;
    const hint = lacksHome && { H: `${found.field("H") ?? ""} ${withoutHome}`.trim() };
    return found.with({ M: text.replace("the cluster", `shard ${this.shard}`), ...hint });
  }

  #answer(question: string): Promise<void> {
    this.#transaction.hasAsked = isProbe(question)
      ? this.#transaction.hasAsked
      : question !== noMoreQuestions;
    return this.#holdBack((failed) => this.whole.answerFunction(this, question, failed));
  }

  /** The shard's messages wait until this work is done. */
  async #holdBack(work: (failed: Promise<void>) => Promise<void>): Promise<void> {
    const { promise: failed, resolve: fail } = Promise.withResolvers<void>();
    const kept: Buffer[] = [];
    const asking = { kept, bytes: 0, fail };
    this.#asking = asking;
    this.wake();
    await Promise.resolve(); // not within this turn
    await work(failed);
    this.#asking = undefined;
    this.turn(() => {
      kept.forEach((message) => void this.#hear(message));
      void (asking.bytes > queueHighBytes && this.readOn());
    });
  }

  /** On another connection to its shard, which belongs to no session. Throws the error. */
  async askBeside(spec: SessionSpec, bytes: Buffer): Promise<void> {
    const shardSession = new ShardSession(this.shard, detachedFrom(this.whole), this.#clients);
    const error =
      (await shardSession.open(spec)).error ?? (await shardSession.request(bytes, { firm: true })).error;
    shardSession.turn(() => shardSession.close());
    if (error !== undefined) {
      throw error;
    }
  }

  #noteCall({ word, values: [first = "", ...rest], bytes }: CallNotice): void {
    const [wait, pending, { calls }] = [this.#waits.at(-1), this.#pending, this.whole];
    if (word === "call") {
      const next = new Wait(first, rest.join(" "), pending);
      this.#waits.push(next);
      this.#pending = undefined;
      this.wake();
      queueMicrotask(() => void calls?.answer(this, next, bytes, () => this.turn(() => this.#resume(next))));
    } else if (word === "answer" || word === "wait") {
      void (word === "wait" && wait?.invite([first, ...rest].join(" ")));
      [...messagesIn(bytes)].forEach((message) => void this.#take(message));
    } else if (word === "gone" && wait?.number === first) {
      wait.leave(new Failure(bytes));
      this.#lose();
    } else if (word === "undo" || word === "keep") {
      const fail = (error: unknown): void => failAnyway(pending, error);
      void this.#holdBack(async () => calls?.endBlock(this, first, word === "undo").catch(fail));
    } else {
      calls?.hear(this, word, [first, ...rest].join(" "), bytes);
    }
  }

  /** The request that has made the call goes on. Its transaction may be on several shards now. */
  #resume({ interrupted, kept }: Wait): void {
    this.#waits.pop();
    this.#pending = interrupted;
    if (interrupted !== undefined && interrupted.ended === undefined && interrupted.firm !== true) {
      const { promise, resolve } = Promise.withResolvers<Answer>();
      interrupted.ended = () => resolve({ end: undefined, error: undefined });
      void this.whole.unlessDeadlocked(this, promise);
    }
    kept.forEach((message) => void this.#hear(message));
    void (this.#state === "over" ? this.#lose() : this.readOn());
  }

  #note(notice: ShardNotice): void {
    if (notice.kind === "call") {
      this.#noteCall(notice);
    } else if (notice.kind === "question") {
      void this.#answer(notice.text);
    } else if (notice.kind === "report") {
      this.whole.reported(this, notice.text);
    } else if (notice.kind === "session") {
      this.whole.codeHasRun(this, notice.text);
    } else if (notice.kind === "sharing") {
      this.#transaction.wish = notice.mode;
      this.#transaction.abilities = notice.abilities ?? 0;
    } else if (notice.kind === "wrote") {
      this.whole.earlierCommits?.add(this.shard, notice.text);
    } else if (notice.kind === "begun") {
      this.#begun = notice.text === "" ? undefined : notice.text;
    } else if (notice.kind === "lacks") {
      this.#lacks = notice.text;
    } else if (notice.kind === "clock" && this.#pending !== undefined) {
      this.#pending.told = notice;
      heardClock(notice.clock);
    }
  }

  #hear(message: Buffer): void {
    const wait = this.#waits.at(-1);
    const type = message[0];
    const own = type === be.notice ? readShardNotice(readErrorFields(message, 0, message.length)) : undefined;
    if (
      type === be.readyForQuery &&
      message[5] === txIdle &&
      this.#transaction.hasAsked &&
      this.#asking === undefined
    ) {
      void this.#answer(noMoreQuestions);
    }
    this.#transaction.notices += Number(type === be.notice && own === undefined);
    // The function's own pieces may raise notices. If those had to wait, it would never take its answer.
    const isAside = type === be.notice && own?.kind !== "question" && own?.kind !== "call";
    if (this.#asking !== undefined && !(isAside && this.#asking.kept.length === 0)) {
      this.#asking.kept.push(message);
      this.#asking.bytes += message.length;
      this.wake();
      const hasFailed = type === be.error || (own?.kind === "call" && /^(gone|wait)$/.test(own.word));
      void (hasFailed && this.#asking.fail());
      return;
    }
    if (type === be.error && /[FP]/.test(String.fromCharCode(severityAt(message, 0)))) {
      this.#words = message;
    } else if (wait !== undefined && (wait.error !== undefined || type === be.error)) {
      // An error that no notice has announced is the pool's own: it has lost the server.
      wait.kept.push(message);
      wait.leave(wait.error ?? this.#failure(message));
      this.#lose();
    } else if (own !== undefined) {
      this.#note(own);
    } else if (type === be.notification) {
      this.#countAnswer();
      this.whole.client.send(message);
      this.whole.client.flush();
    } else if (this.#pending?.isWrapped !== true || endsOrWarns.includes(type)) {
      this.#take(message);
    }
  }

  /** A message of the answer to its request. */
  #take(received: Buffer): void {
    const pending = this.#pending;
    const type = received[0];
    if (pending === undefined) {
      return;
    }
    const message = pending.isWrapped === true ? withoutEnvelope(received) : received;
    if (type === be.readyForQuery) {
      this.#ready(message[5] as number);
      this.#state = "open";
      this.#finish();
    } else if (type === be.error) {
      pending.error ??= this.#failure(message);
    } else if (pending.unheard) {
      pending.unheard -= Number(type === be.commandComplete);
    } else if (pending.taker !== undefined) {
      if (pending.taker.skim(message, 0, message.length) === 0) {
        pending.taker.hear(message);
      }
    } else if (type === be.commandComplete || type === be.portalSuspended || type === be.emptyQuery) {
      pending.end = message;
      this.completed(message, 0, message.length);
    } else {
      if (type === be.rowDescription && this.shard !== this.whole.home) {
        forgetTables(message);
      }
      pending.hear?.(message);
    }
  }

  // --- for its session, to which it is the client's connection

  send(bytes: Uint8Array, start: number, end: number): void {
    const pending = this.#pending;
    let at = start;
    if (
      pending?.taker !== undefined &&
      !pending.unheard &&
      this.#queue.size === 0 &&
      this.#asking === undefined
    ) {
      at = this.#skim(pending.taker, bytes as Buffer, start, end);
      if (end - at === 6 && bytes[at] === be.readyForQuery && !this.#transaction.hasAsked) {
        this.#ready(bytes[at + 5] as number);
        this.#pending = undefined;
        pending.ended?.();
        pending.taker.done(pending.error);
        return;
      }
    }
    this.#queue.add(bytes, at, end);
    for (let next = this.#queue.take(); next !== undefined; next = this.#queue.take()) {
      this.#hear(next);
    }
  }

  /** Most writes tell of their commit and of what they have drawn. Those notices don't send the answer through the queue. */
  #skim(taker: Taker, bytes: Buffer, start: number, end: number): number {
    for (let at = taker.skim(bytes, start, end); ;) {
      const told = bytes[at] === be.notice ? readFrequentNotice(bytes, at, end) : undefined;
      if (told === undefined) {
        return at;
      }
      if (told.word === "drew") {
        this.whole.calls?.drew(this, told.text);
      } else if (told.word === "begun") {
        this.#begun = told.text;
      } else {
        this.whole.earlierCommits?.add(this.shard, told.text);
      }
      at = taker.skim(bytes, at + 1 + bytes.readInt32BE(at + 1), end);
    }
  }

  /** A slow client stops only the shard that answers it, and never a commit. */
  get queued(): number {
    if (this.#asking !== undefined && this.#asking.bytes > queueHighBytes) {
      return Number.POSITIVE_INFINITY;
    }
    const queued = this.#pending?.isFull?.() ? Number.POSITIVE_INFINITY : this.whole.client.link.queued;
    return this.#pending?.firm === true ? Math.min(queued, queueHighBytes) : queued;
  }

  get peer(): string {
    return this.whole.client.link.peer;
  }

  pause(): void {
    this.#full = true;
  }

  resume(): void {
    if (this.#full) {
      this.#full = false;
      this.wake();
    }
  }

  close(): void {
    const wasOpen = this.#state === "open";
    if (this.#state !== "over") {
      this.#end();
    }
    if (wasOpen) {
      this.whole.shardSessionEnded(this.#words);
    }
  }

  /** Its shard has been removed. The client's session needn't end if it has nothing there. */
  leaveIfIdle(): void {
    if (this.#state === "open" && this.#pending === undefined && this.session.branch.server === undefined) {
      this.#end();
    }
  }

  #end(): void {
    this.#state = "over";
    this.#status = txIdle;
    this.#lose();
    // Like a connection, it tells its owner later.
    queueMicrotask(() => this.turn(() => this.#session?.closed()));
  }

  destroy(): void {
    this.close();
  }

  detach(): undefined {
    return undefined;
  }
}
