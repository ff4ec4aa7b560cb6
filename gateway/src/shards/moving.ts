/**
 * Clients of sharded databases that go on in another process. They leave between transactions, as those of
 * ../session/moving.ts do. Their shard sessions stay behind, and the next process makes new ones.
 */

import { closeSync } from "node:fs";
import { serialize } from "node:v8";
import type { ShardName } from "@quorate/sharding";
import { type Reported, settingsOf } from "../backend/settings.ts";
import type { Clients, MovedShardedClient, SessionSpec } from "../cluster/clients.ts";
import { hasTls, maxAtOnce, maxBytesAtOnce, maxTries, type Pass } from "../cluster/departures.ts";
import { reportedOf, rests } from "../session/moving.ts";
import type { Session } from "../session/session.ts";
import type { Relays } from "../transport/relays.ts";
import { deadLink, type LinkOwner, type WholeSession } from "../transport/transport.ts";
import type { EarlierCommit, EarlierCommits } from "./connections/earlier-commits.ts";
import { failure } from "./connections/messages.ts";
import type { UnfinishedPart } from "./connections/unfinished.ts";
import type { Context } from "./execution/context.ts";
import type { Prepared } from "./routing/statements.ts";

export type MovedWhole = Omit<MovedShardedClient, "prepared"> & {
  readonly prepared: readonly (Omit<Prepared, "statement" | "known"> & { readonly name: string })[];
  readonly aim: ShardName | undefined;
  /** Statements that make its role. */
  readonly role: string | undefined;
  /** It reads on followers what it has written. */
  readonly readsOwn: boolean;
  readonly unfinished: readonly UnfinishedPart[];
  readonly earlierCommits: readonly EarlierCommit[];
};

/** A sharded session, as far as it moves. */
export type MovableSession = LinkOwner &
  WholeSession & {
    readonly context: Context;
    /** As at its login. */
    readonly spec: SessionSpec;
    readonly told: Reported;
    readonly earlierCommits: EarlierCommits;
  };

/** Its next message waits until it has gone, or stays. */
type Departure = {
  readonly over: PromiseWithResolvers<void>;
  state: "settling" | "ready" | "under way";
  tries: number;
};
type Leaving = { readonly session: MovableSession; readonly fd: number; readonly moved: MovedWhole };

/** During a PAUSE the next process could not ask for the map. */
function isFree({
  rests: isAtRest,
  spec,
  context: { client, shardSessions, portals, pool },
}: MovableSession): boolean {
  const isLoose = ({ session }: (typeof shardSessions.all)[number]): boolean =>
    session.phase.kind === "looking" || rests(session);
  return (
    isAtRest &&
    spec.replicates === undefined &&
    !client.gone &&
    !pool.gate.paused &&
    portals.size === 0 &&
    shardSessions.all.every((shardSession) => shardSession.state === "open" && isLoose(shardSession))
  );
}

export class ShardedDepartures {
  readonly #clients: Clients;
  readonly #pass: Pass;
  readonly #relays: Relays;
  readonly #departures = new Map<MovableSession, Departure>();
  readonly #staying = new WeakSet<MovableSession>();
  /** Those that this round has yet to look at. */
  #ahead: Iterable<Session>;
  #over = false;

  /** `clients`: of home. */
  constructor(clients: Clients, pass: Pass, relays: Relays) {
    this.#clients = clients;
    this.#pass = pass;
    this.#relays = relays;
    this.#ahead = clients.values();
  }

  /** Begins another round, as in ../cluster/departures.ts. */
  lookAgain(): void {
    this.#ahead = this.#clients.values();
  }

  /** Ends when the session has gone, or may go on here. Undefined: it can't go now. */
  offer(session: MovableSession): Promise<void> | undefined {
    const known = this.#departures.get(session);
    if (known !== undefined || this.#over || this.#staying.has(session) || !isFree(session)) {
      return known?.over.promise;
    }
    const departure: Departure = { over: Promise.withResolvers(), state: "settling", tries: 0 };
    this.#departures.set(session, departure);
    session.context.shardSessions.settle().then(
      () => {
        departure.state = "ready";
      },
      () => this.#stay(session),
    );
    return departure.over.promise;
  }

  /** Returns how many have gone. */
  async send(): Promise<number> {
    const { workerId, transport } = this.#clients.shared.options;
    const leaving: Leaving[] = [];
    transport.turn(() => this.#collect(leaving));
    if (leaving.length === 0) {
      return 0;
    }
    const clients = serialize(leaving.map(({ moved }) => moved));
    const taken = await this.#pass({ worker: workerId, fds: leaving.map(({ fd }) => fd), clients });
    this.#over = taken === undefined;
    transport.turn(() => {
      for (const [at, each] of leaving.entries()) {
        this.#settle(each, taken === undefined || taken[at] === true);
      }
    });
    return leaving.length;
  }

  #collect(leaving: Leaving[]): void {
    let bytes = 0;
    for (const [session, departure] of this.#departures) {
      if (leaving.length === maxAtOnce || bytes > maxBytesAtOnce) {
        break;
      }
      if (departure.state !== "ready") {
        continue;
      }
      if (this.#over || !isFree(session)) {
        this.#goOn(session);
        continue;
      }
      const { client } = session.context;
      const { link } = client;
      const { peer } = link;
      const fd = hasTls(link) ? this.#relays.detach(link) : link.detach();
      if (fd !== undefined) {
        departure.state = "under way";
        client.setLink(deadLink);
        const moved = packUp(session, this.#clients, peer);
        leaving.push({ session, fd, moved });
        bytes += moved.prepared.reduce((sum, { text }) => sum + text.length, moved.kept.length);
      } else if (++departure.tries > maxTries) {
        this.#stay(session);
      }
    }
    // Only a parcel's worth is made ready at a time, so that whoever begins a request doesn't wait behind all idle clients.
    const enough = this.#departures.size + maxAtOnce;
    for (const { link, phase } of this.#ahead) {
      if (link.whole !== undefined && phase.kind !== "greeting") {
        void this.offer(link.whole as MovableSession);
      }
      if (this.#departures.size >= enough) {
        return;
      }
    }
  }

  #goOn(session: MovableSession): void {
    this.#clients.shared.options.transport.began();
    this.#departures.get(session)?.over.resolve();
    this.#departures.delete(session);
  }

  #stay(session: MovableSession): void {
    this.#staying.add(session);
    this.#goOn(session);
  }

  /** If nobody knows, the client may have been heard there: it must not wait here for an answer. */
  #settle({ session, fd, moved }: Leaving, taken: boolean): void {
    const { client } = session.context;
    if (taken) {
      closeSync(fd);
    }
    const stays =
      !taken &&
      this.#clients.shared.options.transport.adopt(fd, (link) => {
        link.speaksFor(moved.peer);
        client.setLink(link);
        return session;
      });
    if (!stays) {
      client.close();
    }
    this.#stay(session);
  }

  /** Nobody leaves any more. */
  end(): void {
    this.#over = true;
    for (const session of this.#departures.keys()) {
      this.#goOn(session);
    }
  }
}

function packUp(
  { context, spec, told, earlierCommits }: MovableSession,
  clients: Clients,
  peer: string,
): MovedWhole {
  const { client, shardSessions, names, pool, prepared } = context;
  const { database, user, keys, identity } = pool.account;
  const { session: home } =
    shardSessions.all.find(({ shard }) => shard === shardSessions.home) ?? shardSessions.last;
  return {
    database,
    user,
    peer,
    keys,
    identity,
    term: clients.term,
    readOnly: spec.readOnly,
    processId: home.processId,
    cancelKey: clients.cancelKeyOf(home),
    startup: spec.settings.values,
    settings: shardSessions.settings.values,
    baseline: home.baseline.moved,
    reported: told.values,
    prepared: [...prepared].map(([name, { statement: _, known: __, ...rest }]) => ({ name, ...rest })),
    aim: names.aim,
    role: shardSessions.identity,
    readsOwn: told.readLevel.kind === "session",
    unfinished: shardSessions.unfinished.all,
    earlierCommits: earlierCommits.all,
    kept: client.unread,
    cluster: clients.shared.config.upgrade?.systemIdentifier,
  };
}

export function specOf({
  database,
  user,
  readOnly,
  startup,
  processId,
  cancelKey,
  readsOwn,
}: MovedWhole): SessionSpec {
  const settings = settingsOf(startup);
  return {
    database,
    user,
    readOnly,
    settings,
    own: false,
    minorVersion: 0,
    moved: { processId, cancelKey, readsOwn },
  };
}

/**
 * A session whose shard session at home has just been opened is that of this client. Returns what the client has been
 * told.
 */
export async function unpack(
  {
    shardSessions,
    names,
    transactions,
    texts,
    prepared,
  }: Pick<Context, "shardSessions" | "transactions" | "names" | "texts" | "prepared">,
  moved: MovedWhole,
): Promise<Reported> {
  shardSessions.goOn(settingsOf(moved.settings), moved.role);
  for (const part of moved.unfinished) {
    shardSessions.unfinished.add(part);
  }
  names.aimAt(moved.aim ?? "", false);
  for (const { name, ...statement } of moved.prepared) {
    const parsed = await texts.statementsOf(statement.text);
    if (parsed === undefined) {
      const message = "the new gateway process can't read a prepared statement of this session";
      throw failure({ code: "57P01", message, hint: "Connect again." });
    }
    prepared.set(name, { ...statement, statement: parsed[0] });
  }
  // A server says what it reports with these settings.
  await (await transactions.outside(shardSessions.home)).ask("SELECT", true);
  return reportedOf(moved.reported);
}
