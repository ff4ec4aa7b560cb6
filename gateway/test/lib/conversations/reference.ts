/** A PostgreSQL without a gateway and without faults, on which conversations are replayed. */
import { startPostgres, type TestPostgres } from "@quorate/lab/servers/plain.ts";
import pg from "pg";
import { type Dialogue, type Exchange, errorOf } from "./dialogue.ts";
import { database, login } from "./login.ts";
import * as say from "./messages.ts";
import type { Replayed } from "./replay.ts";
import { readStored, type Sql, type Stored } from "./stored.ts";

export type Outcome = { readonly exchanges: ReadonlyMap<Replayed, Exchange>; readonly stored: Stored };

/** Ends whatever the conversation was in the middle of, and makes the session like a new one. */
const reset = [
  say.copyFail,
  say.describePortal("none"),
  say.sync,
  say.query("rollback"),
  say.query("discard all"),
];

export class Reference {
  readonly #postgres: TestPostgres;
  readonly #admin: pg.Pool;
  /** By their startup parameters. A new connection for each replay would cost more than all the rest. */
  readonly #idle = new Map<string, Dialogue[]>();
  readonly sql: Sql = async (text) => (await this.#admin.query({ text, rowMode: "array" })).rows;

  private constructor(postgres: TestPostgres) {
    this.#postgres = postgres;
    this.#admin = new pg.Pool({ host: "127.0.0.1", port: postgres.port, user: "postgres", database, max: 4 });
    this.#admin.on("error", () => {});
  }

  static async start(): Promise<Reference> {
    const postgres = await startPostgres({ max_connections: 400, max_prepared_transactions: 200 });
    await postgres.sql(`create database ${database}`);
    return new Reference(postgres);
  }

  /** Leaves no rows behind, so that the same conversation can be replayed in another way. */
  async replay(
    seed: number,
    parameters: Record<string, string>,
    steps: readonly (Replayed | string)[],
  ): Promise<Outcome> {
    const key = JSON.stringify(parameters);
    const idle = this.#idle.get(key) ?? [];
    this.#idle.set(key, idle);
    const dialogue = idle.pop() ?? (await login({ port: this.#postgres.port }, parameters));
    const exchanges = new Map<Replayed, Exchange>();
    let batch: Replayed[] = [];
    const send = async (more: readonly say.Message[]) => {
      const sent = dialogue.send([...batch.map(({ message }) => message), ...more]);
      for (const [at, each] of batch.entries()) {
        exchanges.set(each, sent[at] as Exchange);
      }
      batch = [];
      await dialogue.settle();
    };
    for (const step of steps) {
      if (typeof step === "string") {
        await send([]);
        await this.sql(step);
      } else {
        batch.push(step);
      }
    }
    await send(reset);
    if (dialogue.ending === undefined) {
      // DISCARD ALL doesn't make a custom setting unknown again.
      const [shown] = dialogue.send([say.query("show my.memory")]);
      await dialogue.settle();
      if (errorOf(shown as Exchange) === undefined) {
        dialogue.client.close();
      } else {
        idle.push(dialogue);
      }
    }
    return { exchanges, stored: await readStored(this.sql, seed, { removes: true }) };
  }

  async stop(): Promise<void> {
    await this.#admin.end();
    await this.#postgres.stop();
  }
}
