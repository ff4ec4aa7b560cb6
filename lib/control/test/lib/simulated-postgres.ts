/** Leads a command's sessions, and its runs of pg_dump and psql, to the simulated shard that has their port. */
import assert from "node:assert/strict";
import type { ChildProcess, SpawnOptions } from "node:child_process";
import { EventEmitter } from "node:events";
import { PassThrough } from "node:stream";
import { text } from "node:stream/consumers";
import pg from "pg";
import { type Catalog, type Database, resolveAll } from "./simulated-catalog.ts";
import type { SimulatedShard } from "./simulated-shard.ts";
import { execute, type Row, SqlSession } from "./simulated-sql.ts";

type Query = {
  readonly text: string;
  readonly values?: readonly unknown[];
  readonly rowMode?: "array";
  /** Only COPY FROM has these two. */
  handleCopyInResponse?(): void;
  callback?(): void;
};

export class SimulatedPostgres {
  readonly #shards: () => readonly SimulatedShard[];
  readonly #changed: () => void;
  readonly #sessions = new WeakMap<pg.Client, SqlSession>();
  readonly #real = Object.getOwnPropertyDescriptors(pg.Client.prototype);
  /** The database as the last COPY TO has seen it. */
  #copied: Database | undefined;

  constructor(shards: () => readonly SimulatedShard[], changed: () => void) {
    this.#shards = shards;
    this.#changed = changed;
    const postgres = this;
    Object.assign(pg.Client.prototype, {
      async connect(this: pg.Client) {
        postgres.#sessions.set(this, postgres.#open(this.port, this.database));
        // A COPY takes the place of this listener for a while.
        this.connection.stream.on("data", () => undefined);
      },
      async query(this: pg.Client, query: string | Query, values: readonly unknown[] = []) {
        return postgres.#answer(this, typeof query === "string" ? { text: query, values } : query);
      },
      end: async () => undefined,
    });
  }

  get #catalogs(): Catalog[] {
    return this.#shards().map(({ shared }) => shared.catalog);
  }

  stop(): void {
    Object.defineProperties(pg.Client.prototype, this.#real);
  }

  /** Lets the resolvers finish what is in doubt. */
  resolve(): void {
    resolveAll(this.#catalogs);
  }

  /** A section of a dump is its own name, and psql adds what it reads to the database's definitions. */
  startProgram(name: string, args: readonly string[], options: SpawnOptions): ChildProcess {
    const session = this.#open(Number(options.env?.["PGPORT"]), options.env?.["PGDATABASE"]);
    const [stdin, stdout, stderr] = [new PassThrough(), new PassThrough(), new PassThrough()];
    const child = Object.assign(new EventEmitter(), { stdin, stdout, stderr });
    stdout.on("end", () => child.emit("close", 0, null));
    void text(stdin).then((script) => {
      // The roles go to the database postgres, and are not simulated.
      if (name === "psql" && session.name !== "postgres") {
        session.write({ definitions: [...session.database.definitions, script] });
        this.#changed();
      }
      stdout.end(args.find((each) => each.startsWith("--section="))?.split("=")[1] ?? "");
    });
    return child as unknown as ChildProcess;
  }

  #open(port: number, database = "postgres"): SqlSession {
    const shard = this.#shards().find(({ leader }) => leader?.pgPort === port);
    assert.ok(shard, `a leader has the port ${port}`);
    return new SqlSession(shard.shared.catalog, database, () => this.#catalogs);
  }

  #answer(client: pg.Client, query: Query): { rows: readonly (Row | unknown[])[] } {
    const session = this.#sessions.get(client);
    assert.ok(session, "the client is connected");
    const [, table, direction] = /^copy (\S+) (to|from) std/.exec(query.text) ?? [];
    if (table !== undefined) {
      if (direction === "to") {
        this.#copied = session.database;
      } else {
        this.#copyIn(client, session, table, query);
      }
      return { rows: [] };
    }
    const before = JSON.stringify(session.catalog);
    const statements = query.text.split(/;(?=(?:[^']*'[^']*')*[^']*$)/).map((each) => each.trim());
    const isImplicit = session.changes === undefined && statements.length > 1 && statements[0] !== "begin";
    const run = (statement: string) => execute(session, statement, query.values ?? []);
    if (isImplicit) {
      run("begin");
    }
    const rows = statements.filter(Boolean).map(run).at(-1) ?? [];
    if (isImplicit) {
      run("commit");
    }
    if (JSON.stringify(session.catalog) !== before) {
      this.#changed();
    }
    return { rows: query.rowMode === "array" ? rows.map(Object.values) : rows };
  }

  #copyIn(client: pg.Client, session: SqlSession, table: string, query: Query): void {
    const endCopyFrom = (): void => {
      const { map = {}, references = 0 } = this.#copied ?? {};
      if (table === "quorate.shards") {
        session.write({ map });
      } else if (!table.startsWith("quorate.")) {
        session.write({ references: session.database.references + references });
      }
      query.callback?.();
    };
    Object.assign(client.connection, { endCopyFrom });
    query.handleCopyInResponse?.();
  }
}
