/** What goes into this package and what comes out: requests, statements, rows and answers. */

export type Request = {
  method: string;
  /** Path and query as they were sent, such as `/films?id=eq.1`. */
  url: string;
  /** Names are in lower case. Repeated headers are joined with a comma. */
  headers: Readonly<Record<string, string | undefined>>;
  body: Uint8Array;
};

export type Options = {
  /** The exposed schemas. The first is the default. */
  schemas: readonly string[];
  maxRows?: number | undefined;
  /** The database stops building an answer with more bytes, see `isTooLarge`. */
  answerBytes?: number | undefined;
  aggregates?: boolean | undefined;
  /** Whether clients may ask for `application/vnd.pgrst.plan`. */
  plans?: boolean | undefined;
  txEnd?: "commit" | "commit-allow-override" | "rollback" | "rollback-allow-override" | undefined;
  openApi?: "follow-privileges" | "ignore-privileges" | "disabled" | undefined;
  /** The name of a function that answers at `/`, in place of the OpenAPI document. */
  rootSpec?: string | undefined;
  /** Where clients reach the API, for the OpenAPI document. */
  publicUrl?: string | undefined;
  /** Whether the database has shards. Rows of a body then become `VALUES`, where a gateway finds their keys. */
  sharded?: boolean | undefined;
};

/** Parameters are sent as text, without types. */
export type Statement = { text: string; values: (string | null)[] };

/** The rows of one statement, in text format. */
export type Rows = readonly (readonly (string | null)[])[];

export type Answer = {
  status: number;
  statusText?: string;
  headers: [string, string][];
  body: string | Uint8Array;
};

export type DatabaseError = {
  code: string;
  message: string;
  detail?: string | undefined;
  hint?: string | undefined;
};

/** One transaction: begin, make the settings, run the statements in order, and end it. */
export type Work = {
  kind: "work";
  readOnly: boolean;
  /** What the called function asks for, such as `repeatable read`. */
  isolation: string | undefined;
  /** The request's schema, which leads `search_path`. */
  schema: string;
  /** Local settings besides those that describe the request: the time zone, and a function's own. */
  settings: [string, string][];
  statements: Statement[];
  /** `commit` and `rollback` may be sent with the statements. With `decide`, `finish()` says which. */
  end: "commit" | "rollback" | "decide";
  finish(results: readonly Rows[]): { answer: Answer; commit: boolean };
};

export type Plan = Work | { kind: "answer"; answer: Answer };
