/** The API's client, for the page and for the command line. */
import type { Action, Job, Preview, Topics } from "./api.ts";
import type { Answer, Question, Signal } from "./insight.ts";

export class ApiError extends Error {
  readonly code: string;

  constructor({ code, message }: { code: string; message: string }) {
    super(message);
    this.code = code;
  }
}

const askTimeoutMs = 100_000;
/** The server speaks every second. */
const silenceMs = 15_000;

/** Of a link, or the token itself. */
export const tokenIn = (text: string): string | undefined =>
  /(?:^|#login=)([\w.@-]+)$/.exec(text.trim())?.[1];

export class Client {
  readonly #origin: string;
  readonly #token: string;

  constructor(origin: string, token: string) {
    this.#origin = origin;
    this.#token = token;
  }

  async #ask(path: string, body?: object, signal = AbortSignal.timeout(askTimeoutMs)): Promise<Response> {
    const response = await fetch(`${this.#origin}/api/v1/${path}`, {
      headers: { authorization: `Bearer ${this.#token}`, "content-type": "application/json" },
      signal,
      ...(body && { method: "POST", body: JSON.stringify(body) }),
    });
    if (!response.ok) {
      throw new ApiError((await response.json()) as ApiError);
    }
    return response;
  }

  async get<Name extends keyof Topics>(topic: Name): Promise<Topics[Name]> {
    return (await (await this.#ask(topic)).json()) as Topics[Name];
  }

  /** `query` is the part of a URL after the question mark. */
  async insight<Of extends Question>(question: Of, query: string, signal: AbortSignal): Promise<Answer<Of>> {
    const limited = AbortSignal.any([signal, AbortSignal.timeout(askTimeoutMs)]);
    return (await (await this.#ask(`insight/${question}?${query}`, undefined, limited)).json()) as Answer<Of>;
  }

  async signal(signal: Signal, id: string): Promise<void> {
    await (await this.#ask(`sessions/${signal}`, { id })).json();
  }

  async preview(action: Action): Promise<Preview> {
    return (await (await this.#ask("previews", { action })).json()) as Preview;
  }

  async run(action: Action, { fingerprint }: Pick<Preview, "fingerprint">): Promise<Job> {
    return (await (await this.#ask("jobs", { action, fingerprint })).json()) as Job;
  }

  /** The server-sent events. An EventSource could carry the token only in its URL. */
  async *stream(signal?: AbortSignal): AsyncGenerator<Partial<Topics>> {
    const over = new AbortController();
    const end = (): void => over.abort();
    let silent = setTimeout(end, silenceMs);
    signal?.addEventListener("abort", end);
    try {
      const { body } = await this.#ask("stream", undefined, over.signal);
      const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
      let rest = "";
      for (let part = await reader?.read(); part?.done === false; part = await reader?.read()) {
        clearTimeout(silent);
        silent = setTimeout(end, silenceMs);
        const events = (rest + part.value).split("\n\n");
        rest = events.pop() ?? "";
        for (const event of events) {
          const [, name, data = ""] = /^event: (\w+)\ndata: (.*)$/s.exec(event) ?? [];
          if (name !== undefined) {
            yield { [name]: JSON.parse(data) };
          }
        }
      }
    } finally {
      signal?.removeEventListener("abort", end);
      clearTimeout(silent);
      end();
    }
  }
}
