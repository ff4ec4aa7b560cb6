/** Routes a request to a table, a function or the OpenAPI document. */
import { noFunction, planCall } from "./call.ts";
import type { Context } from "./context.ts";
import { answerOfRefusal, Refusal } from "./errors.ts";
import { nearest } from "./nearest.ts";
import { planOpenApi } from "./openapi.ts";
import { parsePreferences } from "./preferences.ts";
import { parseQuery } from "./query.ts";
import { planRead } from "./read.ts";
import { emptyNamespace, type Schema, writesOf } from "./schema.ts";
import { qualified } from "./sql.ts";
import type { Options, Plan, Request } from "./types.ts";
import { isWrite, planWrite } from "./write.ts";

const badPath = (): Refusal => new Refusal("PGRST125", "Invalid path specified in request URL");
const badMethod = (method: string): Refusal => new Refusal("PGRST117", `Unsupported HTTP method: ${method}`);

function allow(...methods: (string | false)[]): Plan {
  return {
    kind: "answer",
    answer: {
      status: 200,
      headers: [["Allow", ["OPTIONS", ...methods].filter(Boolean).join(",")]],
      body: "",
    },
  };
}

function planTable(context: Context, name: string): Plan {
  const {
    namespace,
    request: { method },
  } = context;
  const table = namespace.tables.get(name);
  if (table === undefined) {
    const meant = nearest(name, namespace.tables.keys(), 0.75);
    throw new Refusal(
      "PGRST205",
      `Could not find the table '${namespace.name}.${name}' in the schema cache`,
      null,
      meant && `Perhaps you meant the table '${namespace.name}.${meant}'`,
    );
  }
  if (context.isRead) {
    return planRead(context, table, (alias) => `${qualified(table)} ${alias}`);
  }
  if (isWrite(method)) {
    return planWrite(context, method, table);
  }
  if (method !== "OPTIONS") {
    throw badMethod(method);
  }
  const can = writesOf(table);
  return allow(
    "GET,HEAD",
    can.insert && "POST",
    can.insert && can.update && table.primaryKey.length > 0 && "PUT",
    can.update && "PATCH",
    can.delete && "DELETE",
  );
}

function planFunction(context: Context, name: string): Plan {
  const { method } = context.request;
  if (context.isRead || method === "POST") {
    return planCall(context, name);
  }
  if (method !== "OPTIONS") {
    throw new Refusal("PGRST101", `Cannot use the ${method} method on RPC`);
  }
  const routines = context.namespace.routines.get(name);
  if (routines === undefined) {
    throw noFunction(context.namespace, name, { named: new Map() });
  }
  return allow(routines.some((each) => !each.isVolatile) && "GET,HEAD", "POST");
}

function segmentsOf(path: string): string[] {
  try {
    return path.split("/").filter(Boolean).map(decodeURIComponent);
  } catch {
    throw badPath();
  }
}

function route(request: Request, schema: Schema, options: Options): Plan {
  const { method, url, headers } = request;
  const mark = url.includes("?") ? url.indexOf("?") : url.length;
  const [first, second, third] = segmentsOf(url.slice(0, mark));
  if (third !== undefined || (second !== undefined && first !== "rpc")) {
    throw badPath();
  }
  const profile = headers[isWrite(method) ? "content-profile" : "accept-profile"] ?? options.schemas[0] ?? "";
  if (!options.schemas.includes(profile)) {
    throw new Refusal(
      "PGRST106",
      `Invalid schema: ${profile}`,
      null,
      `Only the following schemas are exposed: ${options.schemas.join(", ")}`,
    );
  }
  const context: Context = {
    request,
    schema,
    options,
    isRead: method === "GET" || method === "HEAD",
    namespace: schema.namespaces.get(profile) ?? emptyNamespace(profile),
    query: parseQuery(url.slice(mark), second !== undefined && method !== "POST"),
    preferences: parsePreferences(headers.prefer, options),
  };
  if (first !== undefined) {
    return second === undefined ? planTable(context, first) : planFunction(context, second);
  }
  if (context.isRead) {
    return options.rootSpec === undefined || options.openApi === "disabled"
      ? planOpenApi(context)
      : planCall(context, options.rootSpec);
  }
  if (method !== "OPTIONS") {
    throw badMethod(method);
  }
  return allow("GET,HEAD");
}

/** A bad request gets a ready answer. */
export function plan(request: Request, schema: Schema, options: Options): Plan {
  try {
    return route(request, schema, options);
  } catch (error) {
    return { kind: "answer", answer: answerOfRefusal(error) };
  }
}
