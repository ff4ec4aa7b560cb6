/** What an application load consists of. The loads are listed in checked-loads.ts and other-loads.ts. */
import type { Random } from "@quorate/lab/random.ts";
import type pg from "pg";
import type { Expected, Found } from "./units.ts";

export type Turn = {
  readonly client: pg.Client;
  readonly random: Random;
  /** Counts the turns of this load over all runs. Objects have it in their names, so that no two turns collide. */
  readonly id: number;
  /** Leaves the session as it is for a time between these two, or until the run ends. */
  readonly linger: (leastMs: number, mostMs: number) => Promise<void>;
  /** Runs a statement on each follower that accepts a session. */
  readonly onFollowers: (statement: string) => Promise<void>;
  /** One of the latest faults has damaged a node's WAL. */
  readonly isWalDamaged: () => boolean;
  /** Of a checked load: says what must be found of this turn's unit from now on. */
  readonly expect: (expected: Expected) => void;
};

export type Load = {
  readonly name: string;
  /** The average pause between two turns. */
  readonly pauseMs: number;
  /** Each statement may run again in a later run. */
  readonly schema: readonly string[];
  /** SQLSTATEs that it may get even without a fault. */
  readonly mayFail?: readonly string[];
  /** Finishes or removes what an interrupted turn has left. It runs before each turn, and at the end. */
  readonly tidy?: (client: pg.Client) => Promise<void>;
  /** Throws if a result is wrong. */
  readonly turn: (turn: Turn) => Promise<void>;
  /** Of a load whose turns each write a unit that is checked. */
  readonly units?: {
    readonly find: (client: pg.Client) => Promise<Map<number, Found>>;
    readonly removeBelow: (client: pg.Client, id: number) => Promise<unknown>;
  };
};

/** The first column of each row. */
export async function column<Value = string>(client: pg.Client, text: string): Promise<Value[]> {
  return (await client.query<[Value]>({ text, rowMode: "array" })).rows.map(([value]) => value);
}

export async function mustHold(client: pg.Client, condition: string): Promise<void> {
  if ((await column<boolean>(client, `select ${condition}`))[0] !== true) {
    throw new Error(`a wrong result: this doesn't hold: ${condition}`);
  }
}

/** Runs the statements that a query returns. */
export async function runEach(client: pg.Client, query: string): Promise<void> {
  for (const statement of await column(client, query)) {
    await client.query(statement);
  }
}
