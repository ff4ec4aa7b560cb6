/**
 * Turns a recorded run into the steps that conformance.pml takes. It decides nothing about what is allowed. It only
 * proposes one explanation of the run, which the model accepts or refuses. Pure.
 *
 * The model has no messages under way, so the steps are sorted by the term that their node obeys. That keeps each
 * node's own order, and the order within a term. A message of an old term then arrives while its sender still leads.
 */
import { comparePlaces, type Place, type Position, Records } from "./records.ts";
import type { Event } from "./trace.ts";

export const stepKinds = [
  ...["FLUSH", "RECEIVE", "FETCH", "ACKNOWLEDGE", "COMMIT", "APPLY", "PAGE"],
  ...["PROMISE", "REPORT", "ELECT", "ELECT_LATE", "LATE_TERM", "CRASH", "SPOIL"],
] as const;

/** In the model's numbers. conformance.pml says what they mean for each kind. */
export type Step = Place & {
  readonly kind: (typeof stepKinds)[number];
  readonly node: number;
  readonly peer: number;
  readonly event: Event;
};

/** With the run's names and terms. `attempt` names the election for which a vote or a fetch is. */
type Draft = Place & {
  readonly kind: Step["kind"];
  readonly event: Event;
  readonly order: number;
  readonly peer?: string | undefined;
  readonly attempt?: string;
  readonly reported?: Place;
};

/** The part of a run that is checked, and what is known about it in advance. */
type Run = {
  readonly earlier: readonly Event[];
  readonly events: readonly Event[];
  readonly base: Event;
  readonly records: Records;
  readonly elections: ReadonlyMap<number, Event>;
};

/** The check begins with the last commit before the event "begin". */
function runOf(all: readonly Event[]): Run {
  const begin = all.findIndex(({ kind }) => kind === "begin");
  const base = all.slice(0, Math.max(begin, 0)).findLast(({ kind }) => kind === "commit");
  if (base === undefined) {
    throw new Error('the trace has no commit before an event "begin", so the nodes were not recorded');
  }
  const isBeyond = ({ kind, term, lsn, detail }: Event): boolean =>
    (kind === "report" ? Number(detail) : term) > base.term ||
    (kind !== "report" && term === base.term && lsn > base.lsn);
  // A server may be killed after the event "elect", and before its timeline exists.
  const used = new Set(
    all.map(({ kind, term, detail }) => (kind === "elect" ? Number(detail) : kind === "promise" ? 0 : term)),
  );
  const isUndone = ({ kind, term, node, line }: Event): boolean =>
    kind === "elect" &&
    !used.has(term) &&
    all.some((later) => later.line > line && later.node === node && later.kind === "start");
  // What is applied or in a page has no timeline of its own. If it is committed, it is on that of the newest election.
  let newest = base.term;
  const events = all
    .filter((event) => (event.line > base.line || isBeyond(event)) && !isUndone(event))
    .map((event) => {
      newest = Math.max(newest, event.kind === "elect" ? event.term : 0);
      return event.kind === "page" || event.kind === "apply" ? { ...event, term: newest } : event;
    });

  const padded = all.filter(({ kind }) => kind === "pad");
  const records = new Records(
    base,
    padded.map(({ term, lsn, detail }) => ({ term, lsn, end: Number(detail) })),
  );
  const begun = events.filter(({ kind }) => kind === "elect");
  for (const { term, lsn, detail } of begun) {
    records.addTimeline(term, { term: Number(detail), lsn });
  }
  for (const event of events) {
    if (event.kind === "page" || event.kind === "apply") {
      records.addEnd(event);
    } else {
      records.addFlushed(event);
    }
  }
  const elections = new Map([base, ...begun].reverse().map((event) => [event.term, event]));
  return { earlier: all.slice(0, base.line), events, base, records, elections };
}

/** One node's events, as drafts of steps. */
class NodeSteps {
  readonly drafts: Draft[] = [];
  readonly #run: Run;
  readonly #events: readonly Event[];
  /** The term that PostgreSQL obeys. A promise is stored a moment before that. */
  #term: number;
  #order: number;
  /** The coordinator of each stored promise. */
  readonly #promises = new Map<number, string>();
  #stored = 0;
  #storedAtStart = 0;
  #incarnation: string | undefined;
  #isSetBack = false;
  /** The end of the last segment that the test has damaged, until a start shows what the node still has. */
  #damagedLsn = 0;
  /** Its data were replaced, and nothing shows what it has now. */
  #isUnknown = false;
  #flushed: Place;
  /** While PostgreSQL is the one that began a term: how far it has flushed. */
  #own: Position | undefined;
  /** The next event "report" or "start". */
  #next: Event | undefined;

  constructor(run: Run, node: string) {
    this.#run = run;
    this.#events = run.events.filter((event) => event.node === node);
    this.#term = run.base.term;
    this.#order = run.base.term;
    this.#flushed = run.records.placeOf(run.base);
    this.#own = node === run.base.node ? run.base : undefined;
    this.#incarnation = run.earlier.findLast(
      (event) => event.node === node && event.kind === "start",
    )?.detail;
    const isStop = ({ kind }: Event): boolean => kind === "report" || kind === "start";
    this.#next = this.#events.find(isStop);
    for (const [at, event] of this.#events.entries()) {
      this.#translate(event, at);
      this.#next = isStop(event) ? this.#after(at, isStop) : this.#next;
    }
  }

  #after(at: number, fits: (event: Event) => boolean): Event | undefined {
    for (let each = at + 1; each < this.#events.length; each++) {
      const event = this.#events[each];
      if (event !== undefined && fits(event)) {
        return event;
      }
    }
    return undefined;
  }

  #add(kind: Step["kind"], event: Event, more: Partial<Draft> = {}): void {
    this.drafts.push({ kind, event, order: this.#order, term: 0, at: 0, ...more });
  }

  #translate(event: Event, at: number): void {
    const { records, elections } = this.#run;
    const { kind, term, lsn } = event;
    switch (kind) {
      case "begin":
      case "pad":
        return;
      case "spoil":
        this.#isSetBack = true;
        return;
      case "damage":
        this.#damagedLsn = lsn;
        return;
      case "start":
        this.#start(event, at);
        return;
      case "promise":
        this.#promises.set(term, event.detail);
        this.#stored = term;
        if (
          term < this.#term &&
          !this.#isSetBack &&
          !this.#isNew(this.#after(at, (e) => e.kind === "start"))
        ) {
          this.#add("PROMISE", event, { term });
        }
        return;
      case "report":
        this.#report(event);
        return;
      case "elect":
        this.#elect(event);
        return;
      case "follow":
        this.#own = undefined;
        this.#obey(event, Math.max(term, this.#storedAtStart));
        this.#order = Math.max(this.#order, term);
        return;
      case "flush":
      case "sync":
        // What a leader flushes beyond its next report is written too late to be committed.
        this.#own = event;
        if (kind === "flush") {
          this.#flush(event, {
            term,
            lsn: Math.min(lsn, this.#next?.kind === "report" ? this.#next.lsn : lsn),
          });
        }
        return;
      case "receive":
        this.#receive(event, event);
        return;
      case "acknowledge":
        this.#add("ACKNOWLEDGE", event, {
          ...records.placeOf(event),
          term,
          peer: elections.get(term)?.node,
        });
        return;
      case "commit":
        this.#add("COMMIT", event, records.placeOf(event));
        return;
      case "apply":
      case "page":
        if (!this.#isUnknown) {
          this.#add(kind === "page" ? "PAGE" : "APPLY", event, records.placeOf(event));
        }
        return;
      default:
        kind satisfies never;
    }
  }

  /** If the node already obeys a later term, it was elected before that, and only the term's record comes now. */
  #elect(event: Event): void {
    const { term } = event;
    const fork = this.#run.records.forkOf(term);
    if (term < this.#term) {
      this.#add("REPORT", event, { ...fork, order: term });
      this.#add("ELECT_LATE", event, { term, order: term });
      this.#add("LATE_TERM", event);
    } else {
      this.#own = event;
      this.#add("REPORT", event, fork);
      this.#add("ELECT", event, { term });
    }
  }

  #isNew(start: Event | undefined): boolean {
    return start !== undefined && start.detail !== this.#incarnation;
  }

  /** Without a stored promise, the model's node stays in its term. */
  #obey(event: Event, term: number, reported?: Place): void {
    if (term > this.#term && this.#promises.has(term)) {
      this.#term = term;
      this.#order = term;
      this.#add("PROMISE", event, { term, ...(reported && { reported, attempt: this.#attempt() }) });
    }
  }

  #attempt(): string {
    return `${this.#term} ${this.#promises.get(this.#term)}`;
  }

  #flush(event: Event, position: Position): void {
    this.#flushed = this.#run.records.placeOf(position);
    this.#add("FLUSH", event, this.#flushed);
  }

  #receive(event: Event, position: Position): void {
    this.#flushed = this.#run.records.placeOf(position);
    const leader = this.#run.elections.get(this.#term)?.node;
    if (leader === undefined || leader === event.node) {
      this.#add("FETCH", event, { ...this.#flushed, attempt: this.#attempt() });
    } else {
      this.#add("RECEIVE", event, { ...this.#flushed, peer: leader });
    }
  }

  #report(event: Event): void {
    const reported = this.#run.records.placeOf(event);
    if (this.#own?.term === event.term) {
      this.#flush(event, { term: event.term, lsn: Math.min(event.lsn, this.#own.lsn) });
    }
    this.#obey(event, Number(event.detail), reported);
    this.#add("REPORT", event, reported);
  }

  /**
   * WAL that was written and not flushed may survive a crash, and PostgreSQL syncs it when it starts. The node's next
   * report or acknowledgement shows how much that is, and the model flushes it before the crash.
   */
  #start(event: Event, at: number): void {
    const { records, elections } = this.#run;
    const isNew = this.#isNew(event);
    const telling = ["report", "acknowledge", "receive", "spoil", "damage"];
    const next = this.#after(at, ({ kind, detail }) =>
      kind === "start" ? detail !== event.detail : telling.includes(kind),
    );
    const isSilent = next?.lsn === 0 || next?.kind === "damage" || (next?.kind === "receive" && !isNew);
    const found = isSilent ? undefined : next;
    const place = found && records.placeOf(found);
    const mayLose = this.#isSetBack || (found !== undefined && found.lsn <= this.#damagedLsn);
    const hasLost = isNew || (mayLose && place !== undefined && comparePlaces(place, this.#flushed) < 0);
    if (found !== undefined && !hasLost) {
      if (this.#own?.term === place?.term) {
        this.#flush(event, found);
      } else {
        this.#receive(event, found);
      }
    }
    const election = elections.get(this.#term);
    if (election?.node === event.node && election.line < event.line) {
      this.#order = this.#term + 0.5;
    }
    this.#add(hasLost ? "SPOIL" : "CRASH", event, place);
    if (found !== undefined && hasLost) {
      if ((elections.get(this.#stored)?.line ?? event.line) < event.line) {
        this.#obey(event, this.#stored);
      }
      this.#receive(event, found);
    }
    this.#isUnknown = found === undefined && (hasLost || this.#isUnknown);
    if (found !== undefined) {
      this.#isSetBack = false;
      this.#damagedLsn = 0;
    }
    this.#incarnation = event.detail;
    this.#storedAtStart = this.#stored;
    this.#own = undefined;
  }
}

/**
 * A coordinator may not hear a report, or may leave it out. So each attempt gets the votes that came in time, and whose
 * log isn't newer than the one that its candidate has taken. The model decides whether those are enough. In time
 * means before the election, or before the first fetch of an attempt that has elected nobody.
 */
function countedVotes({ records, elections }: Run, drafts: readonly Draft[]): Map<string, Draft[]> {
  const newest = (votes: readonly Draft[]): Draft[] =>
    votes.toSorted((a, b) => comparePlaces(b.reported ?? b, a.reported ?? a));
  const attempts = Map.groupBy(
    drafts.filter(({ attempt }) => attempt !== undefined),
    ({ attempt = "" }) => attempt,
  );
  return new Map(
    [...attempts].map(([attempt, all]) => {
      const promises = all.filter(({ kind }) => kind === "PROMISE");
      const election = elections.get(promises[0]?.term ?? 0);
      const fetches = all.filter(({ kind, event }) => kind === "FETCH" && event.kind === "receive");
      const lastLine = (election ?? fetches[0]?.event)?.line ?? Number.POSITIVE_INFINITY;
      const votes = newest(promises.filter(({ event }) => event.line < lastLine));
      const fetched = fetches.at(-1);
      const taken = election
        ? records.forkOf(election.term)
        : votes.find(({ reported }) => reported && fetched && records.contains(reported, fetched))?.reported;
      const counts = ({ reported }: Draft): boolean =>
        !(taken && reported && comparePlaces(reported, taken) > 0);
      return [attempt, votes.filter(counts)];
    }),
  );
}

/** The first leader becomes node 0, and its term becomes term 1. */
export function stepsOf(events: readonly Event[], nodes: readonly string[]): Step[] {
  const run = runOf(events);
  const { base, records, elections } = run;
  const names = [...new Set([base.node, ...nodes])];
  const drafts = names
    .flatMap((node) => new NodeSteps(run, node).drafts)
    .sort((a, b) => a.order - b.order || a.event.line - b.event.line);
  const terms = [...new Set([base.term, ...drafts.map(({ term }) => term)])]
    .filter((term) => term >= base.term)
    .sort((a, b) => a - b);
  const termNumbers = new Map(terms.map((term, at) => [term, at + 1]));
  const votes = countedVotes(run, drafts);
  const attempts = new Map<string, number>();

  const peerOf = (draft: Draft): number => {
    const counted = votes.get(draft.attempt ?? "") ?? [];
    if (draft.kind === "PROMISE") {
      // The model's node can only promise to a coordinator, so all other promises go to one that elects nobody.
      const attempt = counted.includes(draft) ? `${draft.attempt}` : `${draft.term}`;
      attempts.set(attempt, attempts.get(attempt) ?? attempts.size);
      return attempts.get(attempt) ?? 0;
    }
    const source = counted.find(({ reported }) => reported && records.contains(reported, draft))?.event.node;
    const peer = draft.kind === "FETCH" ? (source ?? elections.get(draft.term)?.node) : draft.peer;
    return names.indexOf(peer ?? draft.event.node);
  };
  return drafts.map((draft) => {
    const { kind, event, at, term } = draft;
    const node = names.indexOf(event.node);
    return { kind, event, node, peer: peerOf(draft), term: termNumbers.get(term) ?? 0, at };
  });
}
