/** Asks the server a question for as long as its view is open, and says how old and how complete the answer is. */
import type { Coverage } from "@quorate/control/insight/live-types.ts";
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { ApiError, type Client } from "../client.ts";
import { type Answer, freshMs, type Question } from "../insight.ts";
import { useIsWatched } from "./live.ts";
import { el, sentence, time, visible } from "./parts.ts";
import type { SignalRequest } from "./signal-dialog.ts";

/** What every view gets. */
export type ViewProps = {
  readonly client: Client;
  /** When this changes, the answers are asked for again at once. */
  readonly epoch: string;
  /** Absent if this login may only look. */
  readonly signal: ((request: SignalRequest) => void) | undefined;
};

export type Asked<Of extends Question> = {
  readonly answer?: Answer<Of> | undefined;
  readonly problem?: string;
};

const retryMs = 5_000;

/** Clients choose names and queries. A browser would hide their control characters, or obey those that reverse text. */
const withEscapes = <Value>(value: Value): Value =>
  JSON.parse(JSON.stringify(value), (_, each) => (typeof each === "string" ? visible(each) : each));

/** Without `parameters` nothing is asked. With `until` the answer is about the past, so it is asked for only once. */
export function useAnswer<Of extends Question>(
  { client, epoch }: ViewProps,
  question: Of,
  parameters: Readonly<Record<string, string>> | null = {},
): Asked<Of> {
  const query = parameters && String(new URLSearchParams(parameters));
  const [state, setState] = useState<Asked<Of> & { readonly query?: string }>({});
  const isWatched = useIsWatched();
  useEffect(() => {
    if (query === null || !isWatched) {
      return;
    }
    const over = new AbortController();
    let timer = 0;
    const ask = async (): Promise<void> => {
      try {
        const answer = withEscapes(await client.insight(question, query, over.signal));
        setState({ query, answer });
        timer = parameters?.["until"] === undefined ? setTimeout(ask, freshMs[question]) : 0;
      } catch (error) {
        if (!over.signal.aborted) {
          const problem = error instanceof ApiError ? error.message : "this page's server doesn't answer";
          setState((last) => ({ query, answer: last.query === query ? last.answer : undefined, problem }));
          timer = setTimeout(ask, retryMs);
        }
      }
    };
    void ask();
    return () => {
      over.abort();
      clearTimeout(timer);
    };
  }, [client, question, query, epoch, isWatched]);
  return state.query === query ? state : {};
}

export const incomplete = (lines: readonly string[]) =>
  lines.length > 0 &&
  el(
    ".note.warn",
    el("p", el("b", "This is incomplete.")),
    lines.map((line) => el("p", line)),
  );

/** What to say about an empty list. It may be empty only because somebody didn't answer. */
export const nothing = ({ gaps }: Coverage, text: string) =>
  el("p.muted", gaps.length === 0 ? `${text}.` : `${text}, as far as is known.`);

/** Draws an answer. An old or a partial one never looks like a fresh and whole one. */
export function answered<Of extends Question>(
  { answer, problem }: Asked<Of>,
  draw: (answer: Answer<Of>) => ComponentChildren,
) {
  const failure = problem !== undefined && el("p.note.bad", el("b", "No answer: "), sentence(problem));
  if (answer === undefined) {
    return failure || el("p.muted", "Asking the nodes.");
  }
  const { gaps, suspended }: Coverage = "suspended" in answer ? answer : { gaps: [], suspended: false };
  return [
    failure,
    incomplete(gaps.map(({ kind, name, reason }) => `The ${kind} ${name}: ${reason}`)),
    suspended
      ? el("p.note.unsure", "The cluster is suspended. This page doesn't wake it.")
      : el(failure ? ".stack.stale" : ".stack", draw(answer)),
    el("p.muted.small", "As of ", time(answer.answeredAt)),
  ];
}
