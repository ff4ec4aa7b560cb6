/**
 * A small world for decision 0070: gateways lose connections and leaders, and ask what their requests have committed. A
 * new leader keeps any part of the uncommitted log, and reuses the transaction ids of the rest. An old leader may go on
 * running without knowing that it has been replaced.
 */
import { Random } from "@quorate/lab/random.ts";

export const receiptBugs = [
  /** The gateway asks for the status of the transaction's id. */
  "status-by-id",
  /** A receipt counts without its commit record. */
  "receipt-is-commit",
  /** The process of the lost connection isn't ended. */
  "process-goes-on",
  /** The search doesn't wait for the quorum to commit a record at its end. */
  "no-barrier",
  /** The search begins at the position that is committed when the connection is lost. */
  "position-at-loss",
] as const;

export type ReceiptBug = (typeof receiptBugs)[number];

type LogRecord = {
  readonly kind: "write" | "receipt" | "commit" | "barrier";
  readonly id: number;
  readonly request: number;
};

type Leader = { readonly log: LogRecord[]; committed: number; nextId: number };

type Request = {
  readonly number: number;
  readonly leader: Leader;
  /** The records that its process has yet to write. */
  toWrite: LogRecord["kind"][];
  id: number;
  from: number;
  isLost: boolean;
  /** The server that is being asked, and the end of its search. */
  asked?: { readonly leader: Leader; readonly to: number } | undefined;
  told?: boolean;
};

const steps = 80;

class World {
  readonly #random: Random;
  readonly #bug: ReceiptBug | undefined;
  /** Only the last one can commit. */
  readonly #leaders: Leader[] = [{ log: [], committed: 0, nextId: 1 }];
  readonly requests: Request[] = [];

  constructor(seed: number, bug: ReceiptBug | undefined) {
    this.#random = new Random(seed);
    this.#bug = bug;
  }

  get leader(): Leader {
    return this.#leaders.at(-1) as Leader;
  }

  /** A gateway may not have heard of the last election. */
  #believedLeader(): Leader {
    return this.#random.pick(this.#leaders.slice(-2));
  }

  step(): void {
    const open = this.requests.filter(({ told, toWrite }) => told === undefined || toWrite.length > 0);
    const draw = this.#random.fraction();
    if (open.length === 0 || draw < 0.1) {
      this.#send();
    } else if (draw < 0.15) {
      this.#elect();
    } else if (draw < 0.35) {
      this.leader.committed = this.#random.whole(this.leader.committed, this.leader.log.length);
    } else if (draw < 0.7) {
      this.#execute(this.#random.pick(open));
    } else {
      this.#doubt(this.#random.pick(open));
    }
  }

  #send(): void {
    const leader = this.#believedLeader();
    // A check at the commit may fail after the receipt has been written.
    const toWrite = (["write", "receipt", "commit"] as const).slice(0, this.#random.chance(0.8) ? 3 : 2);
    this.requests.push({
      number: this.requests.length,
      leader,
      toWrite,
      id: 0,
      from: leader.committed,
      isLost: false,
    });
  }

  #elect(): void {
    const old = this.leader;
    const log = old.log.slice(0, this.#random.whole(old.committed, old.log.length));
    this.#leaders.push({ log, committed: log.length, nextId: Math.max(0, ...log.map(({ id }) => id)) + 1 });
  }

  #execute(request: Request): void {
    const kind = request.toWrite.shift();
    if (kind !== undefined) {
      request.id ||= request.leader.nextId++;
      request.leader.log.push({ kind, id: request.id, request: request.number });
    }
  }

  #doubt(request: Request): void {
    if (!request.isLost) {
      request.isLost = true;
      request.from = this.#bug === "position-at-loss" ? request.leader.committed : request.from;
    } else if (request.told === undefined && (request.asked === undefined || this.#random.chance(0.1))) {
      this.#ask(request, this.#believedLeader());
    } else if (request.told === undefined && request.asked !== undefined) {
      const { leader, to } = request.asked;
      if (leader.committed >= to || this.#bug === "no-barrier") {
        request.told = this.#search(request, leader.log.slice(request.from, to));
      }
    }
  }

  #ask(request: Request, leader: Leader): void {
    if (leader === request.leader && this.#bug !== "process-goes-on") {
      request.toWrite = [];
    }
    request.asked = { leader, to: leader.log.push({ kind: "barrier", id: 0, request: -1 }) };
  }

  #search({ number, id: ownId }: Request, records: readonly LogRecord[]): boolean {
    const receipt = records.find(({ kind, request }) => kind === "receipt" && request === number);
    const wanted = this.#bug === "status-by-id" ? ownId : receipt?.id;
    return this.#bug === "receipt-is-commit"
      ? receipt !== undefined
      : records.some(({ kind, id }) => kind === "commit" && id === wanted);
  }
}

/** Returns how many clients were told each outcome, and how many of those answers differ from the last leader's log. */
export function runReceipts(
  seed: number,
  bug?: ReceiptBug,
): { committed: number; rolledBack: number; wrong: number } {
  const world = new World(seed, bug);
  for (let step = 0; step < steps; step++) {
    world.step();
  }
  const commits = new Set(
    world.leader.log.filter(({ kind }) => kind === "commit").map(({ request }) => request),
  );
  const answered = world.requests.filter(({ told }) => told !== undefined);
  return {
    committed: answered.filter(({ told }) => told).length,
    rolledBack: answered.filter(({ told }) => !told).length,
    wrong: answered.filter(({ told, number }) => told !== commits.has(number)).length,
  };
}
