/** What a statement's text says about the session: filled by analyse.ts, read by the sessions. */

import { nature } from "./nature.ts";
import type { Assignment } from "./tenant-settings.ts";

/** Reasons for keeping a client on its server connection, as bits. */
export const pins = {
  temp: 1,
  holdCursor: 2,
  advisoryLock: 4,
  listen: 8,
  prepared: 16,
  role: 32,
  sequence: 64,
  seed: 128,
  /** State in the memory of the process that nothing removes, such as a library, a replication origin or a dblink connection. */
  lasting: 256,
  opaque: 512,
  unknown: 2048,
  session: 4096,
  process: 8192,
  /** temp_buffers was set: once they are used, a process can't have more or less of them. */
  buffers: 16_384,
} as const;

const pinNames: readonly (readonly [number, string])[] = [
  [pins.temp, "temporary object"],
  [pins.holdCursor, "cursor with hold"],
  [pins.advisoryLock, "session advisory lock"],
  [pins.listen, "listen"],
  [pins.prepared, "prepare"],
  [pins.role, "role"],
  [pins.sequence, "currval or lastval"],
  [pins.seed, "setseed"],
  [pins.lasting, "state in the server process"],
  [pins.opaque, "statement that can't be analysed"],
  [pins.unknown, "session state unknown"],
  [pins.session, "session of its own"],
  [pins.process, "pg_backend_pid"],
  [pins.buffers, "temp_buffers"],
];

export function pinReasons(bits: number): string[] {
  return pinNames.filter(([bit]) => (bits & bit) !== 0).map(([, name]) => name);
}

/** Pins that looking at the server's state can confirm or lift. */
export const probedPins =
  pins.temp | pins.holdCursor | pins.advisoryLock | pins.listen | pins.prepared | pins.role | pins.unknown;

/** The effect of one statement of the text when it completes. */
export type Effect =
  | { readonly kind: "none" }
  /** A session setting; `value` null means back to its default. */
  | { readonly kind: "set"; readonly name: string; readonly value: string | null }
  | { readonly kind: "reset-all" }
  /** `start`: it is written START TRANSACTION, which is also its tag. */
  | { readonly kind: "begin"; readonly start?: true }
  /** `chain`: the next transaction begins at once. */
  | { readonly kind: "commit" | "rollback"; readonly chain?: true }
  | { readonly kind: "savepoint"; readonly name: string }
  | { readonly kind: "release"; readonly name: string }
  | { readonly kind: "rollback-to"; readonly name: string }
  | { readonly kind: "deallocate-all" }
  | { readonly kind: "discard-all" }
  | { readonly kind: "discard-sequences" };

export const noEffect: Effect = { kind: "none" };

/** Whether a transaction block is open after a statement that has succeeded. */
export function leavesBlockOpen(wasOpen: boolean, effect: Effect): boolean {
  if (effect.kind === "commit" || effect.kind === "rollback") {
    return wasOpen && effect.chain === true;
  }
  return wasOpen || effect.kind === "begin";
}

export type StatementFacts = {
  /** Nothing but reading: a follower may answer it. */
  readonly read: boolean;
  /** What can be left of it if it is cut short: one of `nature`. */
  readonly nature: number;
  /** Begins a transaction that only reads. */
  readonly readOnly: boolean;
  /** Nothing but effects that are known: settings, begin, commit. */
  readonly pure: boolean;
  /** The session's state has to be looked at when the transaction has ended. */
  readonly probe: boolean;
  /** Pins that start with this statement and can't be looked up on the server. */
  readonly pins: number;
  /** One per statement; null when none has an effect. */
  readonly effects: readonly Effect[] | null;
  /** Speaks of prepared statements by their names (PREPARE, EXECUTE, DEALLOCATE name, pg_prepared_statements). */
  readonly sqlPrepare: boolean;
  /** Changes, if only for the transaction, a setting that texts depend on (search_path, DateStyle …), or might. */
  readonly changesParsing: boolean;
  /** Settings of one's own making that the text may change inside a function or DO block. */
  readonly customNames?: readonly string[];
  /** The settings that name a tenant. Simple queries with other constants may share these facts, and must read their own. */
  readonly tenantSettings?: readonly Assignment[];
  /** COMMIT PREPARED or ROLLBACK PREPARED. */
  readonly finishesPrepared?: true;
  /** What sessions of a role or database begin with changes. */
  readonly changesDefaults: boolean;
  /** Calls pg_cancel_backend or pg_terminate_backend. */
  readonly signals: boolean;
  /** Looks at processes, and may name one by the number that its client was told. */
  readonly showsProcesses: boolean;
  /** Definitions change, so what is known of functions may be outdated. */
  readonly ddl: boolean;
};

export const plainRead: StatementFacts = {
  read: true,
  nature: nature.reads,
  readOnly: false,
  pure: false,
  probe: false,
  pins: 0,
  effects: null,
  sqlPrepare: false,
  changesParsing: false,
  ddl: false,
  signals: false,
  showsProcesses: false,
  changesDefaults: false,
};
export const plainWrite: StatementFacts = { ...plainRead, read: false, nature: nature.atomic };
/** For row statements that call users' own functions. */
export const plainCall: StatementFacts = { ...plainWrite, probe: true, changesParsing: true };
/** For text that the parser doesn't understand: the server will most likely refuse it; look afterwards. */
export const unparsed: StatementFacts = {
  ...plainWrite,
  nature: nature.commits,
  probe: true,
  changesParsing: true,
};
/** For text too long to be looked at. */
export const opaque: StatementFacts = { ...unparsed, pins: pins.opaque };
