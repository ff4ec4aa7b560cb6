/** Errors as answers. Clients match on PostgREST's codes and messages, so these are the same. */
import type { Answer, DatabaseError } from "./types.ts";

const statuses = {
  "42703": 400,
  PGRST100: 400,
  PGRST101: 405,
  PGRST102: 400,
  PGRST103: 416,
  PGRST105: 405,
  PGRST106: 406,
  PGRST107: 406,
  PGRST108: 400,
  PGRST111: 500,
  PGRST112: 500,
  PGRST114: 400,
  PGRST115: 400,
  PGRST116: 406,
  PGRST117: 405,
  PGRST118: 400,
  PGRST120: 400,
  PGRST121: 500,
  PGRST122: 400,
  PGRST123: 400,
  PGRST124: 400,
  PGRST125: 404,
  PGRST126: 404,
  PGRST127: 400,
  PGRST128: 400,
  PGRST200: 400,
  PGRST201: 300,
  PGRST202: 404,
  PGRST203: 300,
  PGRST204: 400,
  PGRST205: 404,
} as const;

/** By SQLSTATE or its class. The longer entry wins, and all others are 400. */
const statusOfState = new Map(
  Object.entries({
    400: "P0001",
    403: "0L 0P 28",
    404: "42883 42P01",
    405: "25006",
    409: "23503 23505",
    500: "09 21 25 2D 38 39 3B 40 53400 54 55 57 58 F0 HV P0 XX 42P17",
    503: "08 53 57P01",
  }).flatMap(([status, states]) => states.split(" ").map((state) => [state, Number(status)] as const)),
);

export const jsonType = "application/json; charset=utf-8";

export function errorAnswer(
  status: number,
  code: string,
  message: string,
  details: unknown = null,
  hint: unknown = null,
): Answer {
  const headers: Answer["headers"] = [
    ["Content-Type", jsonType],
    ["Proxy-Status", `PostgREST; error=${code.replace(/[^ -~]/g, "?")}`],
  ];
  return { status, headers, body: JSON.stringify({ code, details, hint, message }) };
}

/** Thrown inside this package only. Callers get its answer. */
export class Refusal extends Error {
  readonly answer: Answer;

  constructor(code: keyof typeof statuses, message: string, details?: unknown, hint?: string) {
    super(message);
    this.answer = errorAnswer(statuses[code], code, message, details, hint);
  }
}

export function answerOfRefusal(error: unknown): Answer {
  if (error instanceof Refusal) {
    return error.answer;
  }
  throw error;
}

export function jsonOrUndefined(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

export const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === "object" && value !== null && !Array.isArray(value);
export const isStatus = (value: unknown): value is number =>
  Number.isInteger(value) && Number(value) >= 200 && Number(value) <= 999;
const isHeaderText = (value: unknown): value is string =>
  typeof value === "string" && /^[\t -~\x80-\xff]*$/.test(value);
export const isHeader = (entry: [string, unknown]): entry is [string, string] =>
  /^[\w!#$%&'*+.^`|~-]+$/.test(entry[0]) && isHeaderText(entry[1]);

/** The database's headers replace ours of the same name. */
export function withHeaders(ours: Answer["headers"], theirs: Answer["headers"]): Answer["headers"] {
  const names = new Set(theirs.map(([name]) => name.toLowerCase()));
  return [...ours.filter(([name]) => !names.has(name.toLowerCase())), ...theirs];
}

/** `RAISE SQLSTATE 'PGRST'` has the body in its message, and the status and headers in its detail. */
function raisedAnswer({ message, detail }: DatabaseError): Answer {
  const invalid = (details: string, hint: string): Answer =>
    new Refusal("PGRST121", `Could not parse JSON in the "RAISE SQLSTATE 'PGRST'" error`, details, hint)
      .answer;
  const body = jsonOrUndefined(message);
  if (!isObject(body) || typeof body.code !== "string" || typeof body.message !== "string") {
    return invalid(
      `Invalid JSON value for MESSAGE: '${message}'`,
      "MESSAGE must be a JSON object with obligatory keys: 'code', 'message' and optional keys: 'details', 'hint'.",
    );
  }
  const head = jsonOrUndefined(detail ?? "");
  const headers = isObject(head) && isObject(head.headers) ? Object.entries(head.headers) : undefined;
  if (!isObject(head) || !isStatus(head.status) || !headers?.every(isHeader)) {
    return invalid(
      detail === undefined
        ? "DETAIL is missing in the RAISE statement"
        : `Invalid JSON value for DETAIL: '${detail}'`,
      "DETAIL must be a JSON object with obligatory keys: 'status', 'headers' and optional key: 'status_text'.",
    );
  }
  const answer = errorAnswer(head.status, body.code, body.message, body.details, body.hint);
  return {
    ...answer,
    headers: withHeaders(answer.headers, headers),
    ...(isHeaderText(head.status_text) && { statusText: head.status_text }),
  };
}

function statusOf({ code, message }: DatabaseError, authenticated: boolean): number {
  if (code === "42501") {
    return authenticated ? 403 : 401;
  }
  if (code === "22023" && /^role .* does not exist$/.test(message)) {
    return 401;
  }
  if (code === "21000" && message.endsWith("requires a WHERE clause")) {
    return 400;
  }
  if (code.startsWith("PT")) {
    return isStatus(Number(code.slice(2))) ? Number(code.slice(2)) : 500;
  }
  return statusOfState.get(code) ?? statusOfState.get(code.slice(0, 2)) ?? 400;
}

export function databaseErrorAnswer(error: DatabaseError, authenticated: boolean): Answer {
  if (error.code === "PGRST") {
    return raisedAnswer(error);
  }
  const answer = errorAnswer(
    statusOf(error, authenticated),
    error.code,
    error.message,
    error.detail,
    error.hint,
  );
  if (answer.status === 401) {
    answer.headers.push(["WWW-Authenticate", "Bearer"]);
  }
  return answer;
}
