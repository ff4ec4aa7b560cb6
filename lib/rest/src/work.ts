/** What reads, calls and writes share: one statement that returns one row, and the answer made from that row. */
import type { Context } from "./context.ts";
import {
  answerOfRefusal,
  isHeader,
  isObject,
  isStatus,
  jsonOrUndefined,
  Refusal,
  withHeaders,
} from "./errors.ts";
import { fromHex } from "./hex.ts";
import { type Body, isBinary, type Media } from "./media.ts";
import { appliedOf, type Preference } from "./preferences.ts";
import type { Routine } from "./schema.ts";
import type { Parameters } from "./sql.ts";
import type { Answer, Rows, Statement, Work } from "./types.ts";

export type Outcome = { status: number; headers: Answer["headers"]; hasBody: boolean; affected: number };

export type Job = {
  media: Media;
  parameters: Parameters;
  /** A `WITH` clause, or nothing. */
  prefix: string;
  /** The rows of the answer. */
  page: { sql: string; outputs: { name: string | undefined }[] };
  body: Body;
  /** Further expressions and statements, whose values go to `conclude()`. */
  extras: string[];
  further: Statement[];
  readOnly: boolean;
  called?: Routine | undefined;
  applies: Preference[];
  /** Whether `conclude()` may throw, so that the commit must wait for it. */
  mayRefuse: boolean;
  conclude(count: number, extras: (string | null)[], further: readonly Rows[]): Outcome;
};

/** A function's own setting of these comes too late, so the transaction gets them. */
const hoisted = ["statement_timeout", "plan_filter.statement_cost_limit"];
const isolations = ["read committed", "repeatable read", "serializable"];

function headersOf(setting: string): Answer["headers"] {
  const list = jsonOrUndefined(setting);
  const entries =
    Array.isArray(list) && list.every((each) => isObject(each) && Object.keys(each).length === 1)
      ? list.flatMap((each) => Object.entries(each))
      : undefined;
  if (!entries?.every(isHeader)) {
    throw new Refusal(
      "PGRST111",
      "response.headers guc must be a JSON array composed of objects with a single key and a string value",
    );
  }
  return entries;
}

function bodyOf({ media, page }: Job, text: string): Answer["body"] {
  if (media.kind === "csv") {
    return `${page.outputs.map(({ name = "" }) => (/[",\r\n]/.test(name) ? `"${name.replaceAll('"', '""')}"` : name)).join(",")}\n${text}`;
  }
  return isBinary(media) ? fromHex(text) : text;
}

export function contentHeaders(
  { options, namespace, request }: Context,
  contentType: string,
): Answer["headers"] {
  const isNegotiated =
    options.schemas.length > 1 || request.headers["accept-profile"] || request.headers["content-profile"];
  const profile: [string, string] = ["Content-Profile", namespace.name];
  return [["Content-Type", contentType], ...(isNegotiated && isHeader(profile) ? [profile] : [])];
}

function answerOf(context: Context, job: Job, [rows = [], ...further]: readonly Rows[]): Answer {
  const content = contentHeaders(context, job.media.contentType);
  if (job.media.explain !== undefined) {
    return { status: 200, headers: content, body: `${rows.map(([line]) => line).join("\n")}\n` };
  }
  const [count, body, ownHeaders, ownStatus, ...extras] = rows[0] ?? [];
  const { status, headers, hasBody, affected } = job.conclude(Number(count), extras, further);
  if (job.media.kind === "object" && (count !== "1" || affected > 1)) {
    throw new Refusal(
      "PGRST116",
      "Cannot coerce the result to a single JSON object",
      `The result contains ${count === "1" ? affected : count} rows`,
    );
  }
  if (
    job.applies.includes("max-affected") &&
    affected > Number(context.preferences["max-affected"] ?? Infinity)
  ) {
    throw new Refusal(
      "PGRST124",
      "Query result exceeds max-affected preference constraint",
      `The query affects ${affected} rows`,
    );
  }
  if (ownStatus && !isStatus(Number(ownStatus))) {
    throw new Refusal("PGRST112", "response.status guc must be a valid status code");
  }
  headers.push(...(hasBody ? content : []), ["Vary", "Accept, Prefer, Range"]);
  const applied = appliedOf(context.preferences, job.applies);
  if (applied !== "") {
    headers.push(["Preference-Applied", applied]);
  }
  return {
    status: ownStatus ? Number(ownStatus) : status,
    headers: ownHeaders ? withHeaders(headers, headersOf(ownHeaders)) : headers,
    body: hasBody ? bodyOf(job, body ?? "") : "",
  };
}

export function workOf(context: Context, job: Job): Work {
  const { preferences, options } = context;
  const columns = [
    "count(*)",
    job.body.sql,
    "current_setting('response.headers', true)",
    "current_setting('response.status', true)",
    ...job.extras,
  ];
  const page = `(${job.page.sql}) page`;
  const explain = job.media.explain === undefined ? "" : `EXPLAIN (${job.media.explain}) `;
  const text = `${explain}${job.prefix}SELECT ${columns.join(", ")} FROM ${job.body.over?.(page) ?? page}`;
  const own = (job.called?.settings ?? []).map((each): [string, string] => [
    each.slice(0, each.indexOf("=")),
    each.slice(each.indexOf("=") + 1),
  ]);
  const settings = own.filter(([name]) => hoisted.includes(name));
  if (preferences.timezone !== undefined) {
    settings.push(["timezone", preferences.timezone]);
  }
  const commit = (preferences.tx ?? options.txEnd ?? "commit").startsWith("commit");
  const mustWait =
    !job.readOnly &&
    (job.mayRefuse || job.media.kind === "object" || preferences["max-affected"] !== undefined);
  return {
    kind: "work",
    readOnly: job.readOnly,
    isolation: isolations.find((level) =>
      own.some(([name, value]) => name === "default_transaction_isolation" && value.toLowerCase() === level),
    ),
    schema: context.namespace.name,
    settings,
    statements: [{ text, values: job.parameters.values }, ...job.further],
    end: commit ? (mustWait ? "decide" : "commit") : "rollback",
    finish(results) {
      try {
        return { answer: answerOf(context, job, results), commit };
      } catch (error) {
        return { answer: answerOfRefusal(error), commit: false };
      }
    },
  };
}

export const contentRange = (first: number, count: number, total: number | undefined): [string, string] => [
  "Content-Range",
  `${count === 0 ? "*" : `${first}-${first + count - 1}`}/${total ?? "*"}`,
];
