/** Makes a conversation from a seed: what a client sends, whatever the answers are, and the faults that it meets. */
import { Random } from "@quorate/lab/random.ts";
import type { Message } from "./messages.ts";
import * as say from "./messages.ts";
import * as vocabulary from "./vocabulary.ts";

export type Cut = {
  /** Whether the request is lost on its way to the server, or the answer on its way back. */
  readonly loses: "request" | "answer";
  /** The number of packets in that direction that still arrive. */
  readonly afterPackets: number;
  /** The fraction of the next packet that still arrives. */
  readonly fraction: number;
  /** With 2, the connection that the gateway uses next is cut too. */
  readonly times: number;
};

export type Fault = ({ readonly kind: "cut" } & Cut) | { readonly kind: "idle cut" | "exhausted pool" };

export type Step =
  /** The client sends these at once, and then waits for all answers that are due. */
  | { readonly kind: "send"; readonly messages: readonly Message[]; readonly fault?: Fault | undefined }
  /** Another client changes the schema, through another gateway. */
  | { readonly kind: "migrate"; readonly sql: string };

/** Conversations share one pool. One with faults of its own needs a pool that no other one uses meanwhile. */
export type PoolKind = "shared" | "cut" | "scarce";

export type Script = {
  readonly seed: number;
  readonly pool: PoolKind;
  readonly startup: Readonly<Record<string, string>>;
  readonly steps: readonly Step[];
};

/** A statement. Its values are sent as parameters, or written into the text. */
type Action = { readonly sql: string; readonly values?: readonly string[]; readonly copies?: string };

const startups = [...vocabulary.startups, { options: "-c role=other" }];
const statementNames = ["s1", "s2", "s3"];
const writes = [
  "insert into public.entries values ($1, $2)",
  "insert into public.entries values ($1, $2)",
  "insert into public.entries values ($1, $2) returning id",
  "select public.enter($1, $2)",
];
const ownRows = "select id, author from public.entries where conversation = $1 order by id";

const inlined = ({ sql, values = [] }: Action): string =>
  sql.replaceAll(/\$(\d)/g, (_, number: string) => `'${values[Number(number) - 1]}'`);

/** Chooses the statements. */
class Plot {
  readonly #random: Random;
  readonly #seed: string;
  readonly #extras: string[] = [...vocabulary.plain];
  readonly #prepares: boolean;
  #lastId = 0;

  constructor(random: Random, seed: number, prepares: boolean) {
    this.#random = random;
    this.#seed = String(seed);
    this.#prepares = prepares;
  }

  /** Each conversation has only some kinds of statements, or nearly all of them would be pinned. */
  opening(pool: PoolKind): Action[] {
    const random = this.#random;
    if (random.chance(0.4)) {
      this.#extras.push(...vocabulary.settings, ...vocabulary.resets, ...vocabulary.resets);
    }
    if (random.chance(0.06)) {
      this.#extras.push(...vocabulary.pinning, ...vocabulary.pinning);
    }
    if (!random.chance(pool === "cut" ? 0.25 : 0.05)) {
      return [];
    }
    this.#extras.push(...vocabulary.temporary);
    return [{ sql: "create temp table scratch (a int)" }];
  }

  #work(): Action {
    const random = this.#random;
    const id = String(++this.#lastId);
    const roll = random.below(100);
    if (roll < 50) {
      return { sql: random.pick(writes), values: [this.#seed, id] };
    }
    if (roll < 57) {
      const second = random.chance(0.15) ? "x" : `-${id}`;
      const copies = `${this.#seed}\t${id}\n${this.#seed}\t${second}\n`;
      return { sql: "copy public.entries (conversation, id) from stdin", copies };
    }
    if (roll < 59) {
      return { sql: `call public.twice(${this.#seed}, ${id})` };
    }
    if (roll < 61) {
      return { sql: "insert into public.doomed values ($1), ($1)", values: [this.#seed] };
    }
    if (roll < 70) {
      return { sql: ownRows, values: [this.#seed] };
    }
    return { sql: random.pick(roll < 73 ? vocabulary.controls : this.#extras) };
  }

  #works(most: number): Action[] {
    return Array.from({ length: this.#random.whole(1, most) }, () => this.#work());
  }

  /** A few statements by themselves, or a transaction block. */
  episode(): Action[] {
    const random = this.#random;
    if (random.chance(0.35)) {
      return this.#works(2);
    }
    const actions = [{ sql: random.chance(0.85) ? "begin" : "begin isolation level repeatable read" }];
    actions.push(...this.#works(3));
    if (random.chance(0.25)) {
      actions.push({ sql: "savepoint a" }, ...this.#works(2));
      actions.push({ sql: random.pick(["rollback to a", "rollback to a", "release a"]) }, this.#work());
    }
    if (random.chance(0.06)) {
      actions.push({ sql: random.pick(["commit and chain", "rollback and chain"]) }, this.#work());
    }
    if (this.#prepares && random.chance(0.08)) {
      const name = `'${this.#seed}.${++this.#lastId}'`;
      const verb = random.pick(["commit", "commit", "rollback"]);
      return [...actions, { sql: `prepare transaction ${name}` }, { sql: `${verb} prepared ${name}` }];
    }
    return [...actions, { sql: random.chance(0.85) ? "commit" : "rollback" }];
  }
}

/** Chooses the messages for the statements, and where the client waits. */
class Driver {
  readonly steps: Step[] = [];
  readonly #random: Random;
  readonly #extended: number;
  readonly #pipelines: number;
  /** What the client has tried to prepare. Since it ignores errors, the session may have something else. */
  readonly #parsed = new Map<string, string>();
  #batch: Message[] = [];
  #unsynced = false;

  constructor(random: Random) {
    this.#random = random;
    this.#extended = random.pick([0, 0.5, 0.5, 1, 1]);
    this.#pipelines = random.pick([0, 0.3, 0.6, 0.9]);
  }

  #add(...messages: readonly Message[]): void {
    this.#batch.push(...messages);
  }

  #sync(): void {
    if (this.#unsynced) {
      this.#add(say.sync);
      this.#unsynced = false;
    }
  }

  #wait(): void {
    if (this.#batch.length > 0) {
      this.steps.push({ kind: "send", messages: this.#batch });
      this.#batch = [];
    }
  }

  /** Ends the request, and waits for its answer. */
  finish(): void {
    this.#sync();
    this.#wait();
  }

  run(actions: readonly Action[]): void {
    const random = this.#random;
    const left = [...actions];
    const joins = (action: Action | undefined): action is Action =>
      action !== undefined && action.copies === undefined && !/^(do|call) |^$/.test(action.sql);
    for (let action = left.shift(); action !== undefined; action = left.shift()) {
      if (random.chance(this.#extended) && say.statementsOf(action.sql).length === 1) {
        this.#sendExtended(action);
      } else {
        const texts = [inlined(action)];
        while (joins(action) && joins(left[0]) && random.chance(0.2)) {
          texts.push(inlined(left.shift() as Action));
        }
        this.#sync();
        this.#add(say.query(texts.join("; ")));
        this.#copy(action);
      }
      this.#pause();
    }
  }

  #pause(): void {
    const random = this.#random;
    if (random.chance(this.#pipelines)) {
      if (random.chance(0.5)) {
        this.#sync();
      }
    } else if (this.#unsynced && random.chance(0.2)) {
      this.#add(say.flush);
      this.#wait();
    } else {
      this.finish();
    }
  }

  #copy({ copies }: Action): void {
    if (copies === undefined) {
      return;
    }
    if (this.#random.chance(0.7)) {
      // libpq sends a Sync here, which the server ignores if the COPY begins.
      this.#add(...(this.#unsynced ? [this.#random.pick([say.sync, say.flush])] : []));
      this.#wait();
    }
    this.#add(say.copyData(copies), this.#random.chance(0.9) ? say.copyDone : say.copyFail);
    this.#sync();
  }

  /** Prepares the statement unless it seems to be there, and returns its name. */
  #prepare(sql: string): string {
    const random = this.#random;
    const known = [...this.#parsed].find(([, text]) => text === sql)?.[0];
    if (known !== undefined && random.chance(0.75)) {
      return known;
    }
    const name = random.chance(0.5) ? "" : (known ?? random.pick(statementNames));
    if (name !== "" && this.#parsed.has(name) && random.chance(0.85)) {
      this.#add(say.closeStatement(name));
    }
    this.#parsed.set(name, sql);
    this.#add(say.parse(name, sql));
    if (random.chance(0.25)) {
      this.#add(say.describeStatement(name));
      if (random.chance(0.4)) {
        this.#add(random.pick([say.sync, say.flush]));
        this.#wait();
      }
    }
    return name;
  }

  #sendExtended(action: Action): void {
    const random = this.#random;
    const name = this.#prepare(action.sql);
    const portal = random.chance(0.15) ? "q" : "";
    this.#unsynced = true;
    this.#add(say.bind(portal, name, action.values));
    if (random.chance(0.4)) {
      this.#add(say.describePortal(portal));
    }
    if (action.sql.startsWith("select") && random.chance(portal === "" ? 0.1 : 0.7)) {
      this.#add(say.execute(portal, 1));
      this.#pause();
      this.#unsynced = true;
    }
    this.#add(say.execute(portal));
    this.#copy(action);
    if (portal !== "" && random.chance(0.8)) {
      this.#add(say.closePortal(portal));
      this.#unsynced = true;
    }
  }

  /** Shows what the session has been left with. */
  inspect(seed: number): void {
    this.finish();
    this.#add(say.query("rollback"));
    for (const name of this.#parsed.keys()) {
      this.#add(say.describeStatement(name), say.sync);
    }
    const state = "select current_user, current_setting('work_mem'), current_setting('search_path')";
    this.#add(say.query(`${state}; ${inlined({ sql: ownRows, values: [String(seed)] })}`));
    this.#wait();
  }

  /** Statements that were parsed before keep their types, so the client closes them, as after any migration. */
  migrate(sql: string): void {
    this.finish();
    this.#add(say.query("rollback"), ...statementNames.map(say.closeStatement), say.sync);
    this.#parsed.clear();
    this.#wait();
    this.steps.push({ kind: "migrate", sql });
  }
}

function faultOf(random: Random, pool: PoolKind): Fault | undefined {
  if (pool === "shared" || !random.chance(0.2)) {
    return undefined;
  }
  if (pool === "scarce") {
    return { kind: "exhausted pool" };
  }
  if (random.chance(0.15)) {
    return { kind: "idle cut" };
  }
  return {
    kind: "cut",
    loses: random.pick(["request", "answer"] as const),
    afterPackets: random.chance(0.8) ? 0 : 1,
    fraction: random.chance(0.6) ? 0 : random.fraction(),
    times: random.chance(0.9) ? 1 : 2,
  };
}

/** `table` has the one column `code`, and no other conversation uses it meanwhile. */
export function scriptOf(seed: number, table: string): Script {
  const random = Random.stream(seed, "conversation");
  const roll = random.below(100);
  const pool = roll < 20 ? "cut" : roll < 24 ? "scarce" : "shared";
  // A prepared transaction that stays behind would keep the migration waiting for its lock.
  const migrates = random.chance(pool === "cut" ? 0.06 : 0.01);
  const plot = new Plot(random, seed, !migrates);
  const driver = new Driver(random);
  if (migrates) {
    const code = { sql: `insert into public.${table} values ($1) returning code::text`, values: ["01067"] };
    for (const type of random.chance(0.75) ? ["int", "text"] : ["text", "int"]) {
      driver.migrate(`alter table ${table} alter code type ${type} using null`);
      driver.run([code, code, code]);
    }
  }
  driver.run(plot.opening(pool));
  for (let left = random.whole(1, 3); left > 0; left--) {
    driver.run(plot.episode());
  }
  driver.inspect(seed);
  const steps = driver.steps.map((step) =>
    step.kind === "send" ? { ...step, fault: faultOf(random, pool) } : step,
  );
  return { seed, pool, startup: random.pick(startups), steps };
}
