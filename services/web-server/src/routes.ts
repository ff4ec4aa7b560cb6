/** The paths of docs/api.md, and what each role gets there. */
import type { EventEmitter } from "node:events";
import type { IncomingMessage, RequestListener, ServerResponse } from "node:http";
import { json } from "node:stream/consumers";
import { type Logger, poll, QuorateError, redactText } from "@quorate/common";
import { builtInPolicies } from "@quorate/consensus";
import type { Login } from "@quorate/control/access/web-token.ts";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { withoutValues } from "@quorate/control/jobs/view.ts";
import type { Job, Topics } from "@quorate/web/api.ts";
import { pageFiles } from "@quorate/web/files.ts";
import { requestSchema, verbsOf } from "./actions.ts";
import type { Guard } from "./guard.ts";
import { type Insight, questions } from "./insight.ts";
import { mergeJobs } from "./job-list.ts";
import type { Jobs } from "./jobs.ts";

export type Parts = {
  readonly server: string;
  readonly whyNodesAreFixed?: string | undefined;
  readonly guard: Guard;
  readonly look: () => Partial<Topics>;
  readonly jobs: Pick<Jobs, "all" | "preview" | "start">;
  readonly insight: Pick<Insight, "answer" | "signal">;
  /** Emits "change". */
  readonly news: EventEmitter;
  readonly log: Logger;
};

export const topics = ["session", "overview", "details", "stories", "jobs"] as const;
const maxStreams = 48;
const maxStreamsOfName = 16;
const maxUnsentBytes = 1 << 20;
const beatMs = 1_000;

const everyAnswer = new Map([
  ["cache-control", "no-store"],
  [
    "content-security-policy",
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
  ],
  ["cross-origin-opener-policy", "same-origin"],
  ["cross-origin-resource-policy", "same-origin"],
  ["referrer-policy", "no-referrer"],
  ["x-content-type-options", "nosniff"],
]);

const statuses: Readonly<Record<string, number>> = {
  bad_option: 400,
  unknown_node: 400,
  wrong_shard: 400,
  web_login: 401,
  web_forbidden: 403,
  web_not_found: 404,
  no_session: 404,
  refused: 409,
  web_outdated: 409,
  web_busy: 429,
};

const texts = new WeakMap<object, string>();

/** Messages of other programs may quote a connection string. What viewers share is written only once. */
function textOf(value: object): string {
  const text =
    texts.get(value) ??
    (Array.isArray(value)
      ? `[${value.map(textOf).join()}]`
      : JSON.stringify(value, (_, each: unknown) =>
          typeof each === "string" && /=|:\/\/|'/.test(each) ? redactText(each) : each,
        ));
  texts.set(value, text);
  return text;
}

function send(response: ServerResponse, status: number, value: object): void {
  response
    .writeHead(status, {
      "content-type": "application/json",
      ...(status === 401 && { "www-authenticate": "Bearer" }),
    })
    .end(`${textOf(value)}\n`);
}

function topicsFor(
  { name, role, expiresAtMs }: Login,
  { server, whyNodesAreFixed, look, jobs }: Parts,
): Partial<Topics> {
  const seen = look();
  const shown = (job: Job): Job => (role === "look" ? { ...job, command: withoutValues(job.command) } : job);
  const policies = builtInPolicies.map((policy) => ({ name: policy.name, summary: policy.summary }));
  return {
    session: {
      name,
      role,
      expiresAt: new Date(expiresAtMs).toISOString(),
      server,
      verbs: verbsOf(role, whyNodesAreFixed !== undefined),
      policies,
    },
    ...seen,
    ...(role === "look" &&
      seen.stories && { stories: seen.stories.filter(({ isForOperators }) => !isForOperators) }),
    ...(role === "look" &&
      seen.details && {
        details: seen.details.map((each) => ({
          ...each,
          ...(each.jobs && { jobs: each.jobs.map(shown) }),
          workflows: each.workflows?.map((workflow) => ({ ...workflow, lines: [] })) ?? null,
        })),
      }),
    ...(seen.details && {
      jobs: mergeJobs(
        jobs.all,
        seen.details.flatMap((each) => each.jobs ?? []),
      ).map((job) => (role === "operate" && job.by === name ? job : { ...shown(job), lines: [] })),
    }),
  };
}

function stream(response: ServerResponse, login: Login, parts: Parts, open: Set<Login>): void {
  if (
    open.size >= maxStreams ||
    [...open].filter(({ name }) => name === login.name).length >= maxStreamsOfName
  ) {
    throw cliErrors.error("web_busy", "too many pages are open here: close some, or use another node");
  }
  const sent = new Map<string, string>();
  const write = (text: string): void => {
    if (response.writableLength > maxUnsentBytes) {
      response.destroy();
    } else if (!response.writableEnded) {
      response.write(text);
    }
  };
  const tell = (): void => {
    for (const [name, value] of Object.entries(topicsFor(login, parts))) {
      const text = textOf(value);
      if (sent.get(name) !== text) {
        sent.set(name, text);
        write(`event: ${name}\ndata: ${text}\n\n`);
      }
    }
  };
  const beat = setInterval(() => {
    parts.guard(response.req.headers.authorization, "read").catch(() => response.end());
    tell();
  }, beatMs);
  open.add(login);
  parts.news.on("change", tell);
  response.once("close", () => {
    clearInterval(beat);
    open.delete(login);
    parts.news.off("change", tell);
  });
  response.writeHead(200, { "content-type": "text/event-stream", "x-accel-buffering": "no" });
  tell();
}

/** Only an operator's login may post. */
function bodyOf(request: IncomingMessage, { role }: Login): Promise<unknown> {
  if (role !== "operate") {
    throw cliErrors.error(
      "web_forbidden",
      'this login may only look: make another with "quorate web login NAME --role operate"',
    );
  }
  return json(request).catch(() => Promise.reject(bad("the body is no JSON: see docs/api.md")));
}

async function wishOf(request: IncomingMessage, login: Login, whyNodesAreFixed: string | undefined) {
  const parsed = requestSchema.safeParse(await bodyOf(request, login));
  if (!parsed.success) {
    throw bad(
      parsed.error.issues
        .map(({ path, message }) => `${path.at(-1)?.toString() ?? "body"}: ${message}`)
        .join("; "),
    );
  }
  if (!verbsOf(login.role, whyNodesAreFixed !== undefined).includes(parsed.data.action.verb)) {
    throw cliErrors.error("web_forbidden", whyNodesAreFixed ?? "this login may only look");
  }
  return parsed.data;
}

async function api(route: string, response: ServerResponse, parts: Parts, open: Set<Login>): Promise<void> {
  const request = response.req;
  const { authorization, "sec-fetch-site": site = "none" } = request.headers;
  if (site !== "none" && site !== "same-origin") {
    throw cliErrors.error("web_forbidden", "pages of other sites may not use this API");
  }
  const login = await parts.guard(authorization, request.method === "GET" ? "read" : "change");
  const topic = topics.find((name) => route === `GET /api/v1/${name}`);
  if (request.socket.destroyed) {
    return;
  }
  if (topic !== undefined) {
    return send(
      response,
      200,
      await poll(() => topicsFor(login, parts)[topic], {
        what: "the nodes to answer",
        timeoutMs: 30_000,
        intervalMs: 100,
      }),
    );
  }
  const question = questions.find((name) => route === `GET /api/v1/insight/${name}`);
  if (question !== undefined) {
    const parameters = Object.fromEntries(new URL(request.url ?? "", "http://localhost").searchParams);
    return send(response, 200, await parts.insight.answer(question, parameters, login.role));
  }
  switch (route) {
    case "POST /api/v1/sessions/cancel":
      return send(
        response,
        200,
        await parts.insight.signal("cancel", await bodyOf(request, login), login.name),
      );
    case "POST /api/v1/sessions/end":
      return send(response, 200, await parts.insight.signal("end", await bodyOf(request, login), login.name));
    case "GET /api/v1/stream":
      return stream(response, login, parts, open);
    case "POST /api/v1/previews":
      return send(
        response,
        200,
        await parts.jobs.preview((await wishOf(request, login, parts.whyNodesAreFixed)).action),
      );
    case "POST /api/v1/jobs": {
      const { action, fingerprint } = await wishOf(request, login, parts.whyNodesAreFixed);
      if (fingerprint === undefined) {
        throw bad("the fingerprint is missing: get it from POST /api/v1/previews");
      }
      return send(response, 202, await parts.jobs.start(action, fingerprint, login.name));
    }
    default:
      throw cliErrors.error("web_not_found", `there is no ${route}: see docs/api.md`);
  }
}

export function routes(parts: Parts): RequestListener {
  const files = pageFiles();
  const open = new Set<Login>();
  parts.news.setMaxListeners(maxStreams);
  return ({ method, url = "" }, response) => {
    const [path = ""] = url.split("?", 1);
    const file = method === "GET" || method === "HEAD" ? files.get(path) : undefined;
    response.setHeaders(everyAnswer);
    if (file !== undefined) {
      response.writeHead(200, { "content-type": file.type }).end(file.body);
      return;
    }
    api(`${method} ${path}`, response, parts, open).catch((error: unknown) => {
      if (response.headersSent) {
        response.destroy();
      } else if (error instanceof QuorateError) {
        send(response, statuses[error.code] ?? 503, { code: error.code, message: error.message });
      } else {
        parts.log.warn({ err: error }, "a request to the web page failed");
        send(response, 503, {
          code: "web_unavailable",
          message: 'the request has failed: see "quorate logs"',
        });
      }
    });
  };
}
