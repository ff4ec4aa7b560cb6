/** One real server. The schema "whole" has all rows, and each shard is a schema that refuses the rows of others. */
import { startPostgres } from "@quorate/lab/servers/plain.ts";
import { parseSync } from "libpg-query";
import pg from "pg";
import type { Test } from "tap";
import {
  evenRanges,
  hashSql,
  type KeyType,
  type Parameter,
  type Statement,
  splitStatements,
} from "../../src/index.ts";
import "./map-text.ts";

export const shards = ["s1", "s2", "s3"];

export const statementsOf = (text: string): Statement[] => splitStatements(text, parseSync(text).stmts ?? []);
export const statementOf = (text: string): Statement => statementsOf(text)[0] as Statement;

export function isOn(schema: string, type: KeyType, key: string): string {
  const ranges = evenRanges(shards);
  const at = shards.indexOf(schema);
  return at < 0
    ? "true"
    : `${hashSql(type, key)} BETWEEN ${ranges[at]?.low} AND ${(ranges[at + 1]?.low ?? 2 ** 32) - 1}`;
}

/** `error`: its SQLSTATE. `copied`: the messages of COPY TO. */
export type Answer = { rows: string[][]; copied: Buffer[]; count: number; types: number[]; error?: string };

/** `parameters`: for the extended protocol. `data`: for COPY FROM. */
type Extras = {
  readonly parameters?: readonly Parameter[] | undefined;
  readonly data?: readonly Uint8Array[];
};

type Connection = pg.Connection & { sendCopyFromChunk(chunk: Buffer): void; endCopyFrom(): void };

function submit(
  connection: Connection,
  text: string,
  answer: Answer,
  parameters: Extras["parameters"],
): void {
  if (parameters === undefined) {
    connection.query(text);
    return;
  }
  connection.removeAllListeners("parameterDescription");
  connection.once("parameterDescription", ({ dataTypeIDs }) => answer.types.push(...dataTypeIDs));
  connection.parse({ name: "", text, types: parameters.map(({ typeOid }) => typeOid) as never }, true);
  connection.describe({ type: "S", name: "" }, true);
  connection.bind({ values: parameters.map(({ bytes }) => bytes && Buffer.from(bytes).toString()) }, true);
  connection.execute({}, true);
  connection.sync();
}

export async function startSchemas(
  test: Test,
): Promise<(schema: string, text: string, extras?: Extras) => Promise<Answer>> {
  const server = await startPostgres({ jit: "off", log_min_messages: "fatal" });
  test.teardown(() => server.stop());
  const clients = new Map<string, pg.Client>();
  for (const schema of ["whole", ...shards]) {
    const options = `-c search_path=${schema},public`;
    const client = new pg.Client({ host: server.socket, port: server.port, user: "postgres", options });
    await client.connect();
    client.on("error", () => undefined);
    await client.query(`CREATE SCHEMA ${schema}`);
    clients.set(schema, client);
  }
  return (schema, text, { parameters, data = [] } = {}) =>
    new Promise((resolve) => {
      const answer: Answer = { rows: [], copied: [], count: 0, types: [] };
      const query = {
        submit: (connection: pg.Connection) => submit(connection as Connection, text, answer, parameters),
        handleRowDescription: () => undefined,
        handleDataRow: ({ fields }: { fields: string[] }) => answer.rows.push(fields),
        handleCopyData: ({ chunk }: { chunk: Buffer }) => answer.copied.push(Buffer.from(chunk)),
        handleCopyInResponse(connection: Connection) {
          for (const chunk of data) {
            connection.sendCopyFromChunk(Buffer.from(chunk));
          }
          connection.endCopyFrom();
        },
        handleCommandComplete({ text: tag }: { text: string }) {
          answer.count = Number(tag.split(" ").at(-1));
        },
        handleError: ({ code }: { code: string }) => resolve({ ...answer, error: code }),
        handleReadyForQuery: () => resolve(answer),
      };
      clients.get(schema)?.query(query);
    });
}
