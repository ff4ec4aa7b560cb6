/**
 * Clients that go on in another process: which of them can go, what goes with them, and how they are what they were
 * when they arrive. Their connections go as descriptors, so what a client sends meanwhile waits in its socket.
 */
import type { Secret } from "@quorate/wire/scram.ts";
import type { MovedBaseline } from "../backend/baseline.ts";
import type { Pool } from "../backend/pool.ts";
import { nothingReported, type Reported, settingsOf } from "../backend/settings.ts";
import { isOfOneTransaction, Statement } from "../backend/statements.ts";
import { leaving, open } from "./phase.ts";
import type { Session } from "./session.ts";

/** Between versions whose clients look different, only the ports are handed over. */
export const movingVersion = 1;

type MovedStatement = {
  /** Empty: the one without a name. */
  readonly name: string;
  readonly body: Buffer;
  readonly parseKey: string;
  /** What a server has said of it. */
  readonly rows: number | undefined;
  readonly types: Buffer | undefined;
};

export type MovedClient = {
  readonly database: string;
  readonly user: string;
  /** Its address, which a proxy may have told. */
  readonly peer: string;
  readonly keys: Secret | undefined;
  readonly identity: string | undefined;
  /** The new cluster of a major upgrade, if its gateway belonged to that. */
  readonly cluster?: string | undefined;
  /** The last in which a node has served it. Like `cluster`, it is added to what packUp() returns. */
  readonly term?: number;
  readonly readOnly: boolean;
  /** As it was told both. */
  readonly processId: number;
  readonly cancelKey: string;
  readonly startup: ReadonlyMap<string, string>;
  readonly settings: ReadonlyMap<string, string>;
  /** PEER(0.4): Its gateways send none. */
  readonly baseline?: MovedBaseline;
  readonly reported: ReadonlyMap<string, string>;
  readonly statements: readonly MovedStatement[];
  readonly seenLsn: bigint;
  readonly idleMs: number;
  /** What it has sent and nobody has handled. */
  readonly kept: Buffer;
};

/** Nothing is under way, and nothing of it is on a server. Whoever waits for the end of a PAUSE will wait elsewhere. */
export function rests(session: Session): boolean {
  const { phase, branch, input, request, transaction } = session;
  const isHeld = phase.kind === "waiting" && branch.from.gate.paused;
  const mayRest = isHeld || phase.kind === "open" || phase.kind === "leaving";
  if (!mayRest || !input.whole || session.unsynced || session.failure !== undefined || branch.own) {
    return false;
  }
  branch.yieldServer();
  const free = branch.server === undefined && branch.pinning.none;
  if (!free || request !== undefined || transaction !== undefined) {
    return false;
  }
  if (isHeld) {
    branch.from.forget(branch);
    branch.pool.host.turns.leave(branch);
    session.to(leaving);
  }
  return true;
}

export function packUp(session: Session, cancelKey: string, peer: string): MovedClient {
  const { branch, settings, activity, statements } = session;
  const { database, user, keys, identity } = branch.pool.account;
  const unnamed = statements.get("");
  const all = [...(unnamed === undefined ? [] : [["", unnamed] as const]), ...(statements.named ?? [])];
  return {
    database,
    user,
    peer,
    keys,
    identity,
    readOnly: session.readOnly,
    processId: session.processId,
    cancelKey,
    startup: settings.startup.values,
    settings: settings.now.values,
    baseline: session.baseline.moved,
    reported: settings.told.values,
    statements: all.map(([name, statement]) => packStatement(session, name, statement)),
    seenLsn: branch.seenLsn,
    idleMs: session.host.nowMs() - activity.idleSinceMs,
    kept: session.input.kept,
  };
}

/** Ids of roles, databases and types, and positions in the log, mean nothing in another cluster. */
export function arrivingIn(cluster: string | undefined, moved: MovedClient): MovedClient {
  if (moved.cluster === cluster) {
    return moved;
  }
  const statements = moved.statements.map((each) => ({ ...each, rows: undefined, types: undefined }));
  return { ...moved, identity: undefined, seenLsn: 0n, statements };
}

/** What it weighs, more or less. */
export function weightOf({ statements, kept }: MovedClient): number {
  return statements.reduce((sum, { body }) => sum + body.length, kept.length);
}

function packStatement(session: Session, name: string, statement: Statement): MovedStatement {
  const { body, parseKey, rows, types } = statement;
  // What was parsed in a transaction that had changed what texts mean is nobody else's.
  const own = isOfOneTransaction(parseKey) ? `of ${session.processId}: ${parseKey}` : parseKey;
  return { name, body, parseKey: own, rows, types };
}

/** A session that has just been made is that of this client. */
export function unpack(session: Session, pool: Pool, moved: MovedClient): void {
  const { host } = pool;
  const settings = settingsOf(moved.settings);
  session.setProcessId(moved.processId);
  session.settings.goOn(settings, reportedOf(moved.reported));
  session.branch.noteSeen(moved.seenLsn);
  session.branch.setPositionKnown(session.settings.level.kind !== "session"); // a leader answers here first
  session.activity.answered(host.nowMs() - moved.idleMs, false);
  pool.known.noteCustomNames([...settings.values.keys()].filter((name) => name.includes(".")));
  for (const { name, body, parseKey, rows, types } of moved.statements) {
    const text = host.statements.intern(body, 0, body.length, host.facts);
    session.statements.set(name, new Statement(text, name === "" ? undefined : parseKey, rows, types));
  }
  session.to(open);
}

export function reportedOf(values: ReadonlyMap<string, string>): Reported {
  let reported = nothingReported;
  for (const [name, value] of values) {
    reported = reported.with(name, value);
  }
  return reported;
}
