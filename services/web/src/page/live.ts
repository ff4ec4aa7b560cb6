/** The stream as state. It connects again by itself, and knows when its picture is stale. */
import { useEffect, useState } from "preact/hooks";
import type { Topics } from "../api.ts";
import { ApiError, type Client } from "../client.ts";

export type Live = Partial<Topics> & {
  /** Why the picture can't be trusted. */
  readonly lost?: string | undefined;
};

const staleMs = 3_000;
const retryMs = 1_000;
/** A browser has only six connections to one address, and a forgotten tab must cost nothing. */
const hiddenMs = 5_000;

export function useIsWatched(): boolean {
  const [isWatched, set] = useState(true);
  useEffect(() => {
    let timer = 0;
    const look = (): void => {
      clearTimeout(timer);
      timer = setTimeout(() => set(!document.hidden), document.hidden ? hiddenMs : 0);
    };
    look();
    document.addEventListener("visibilitychange", look);
    return () => document.removeEventListener("visibilitychange", look);
  }, []);
  return isWatched;
}

export const paused = "The page paused while it was hidden. It is catching up.";

async function follow(
  client: Client,
  signal: AbortSignal,
  set: (news: Live) => void,
  refused: (why: string) => void,
) {
  let stale = 0;
  while (!signal.aborted) {
    let lost = "This page's server is gone, or out of reach.";
    try {
      for await (const news of client.stream(signal)) {
        if (news.overview !== undefined) {
          clearTimeout(stale);
          stale = setTimeout(() => set({ lost: "This page's server has fallen silent." }), staleMs);
          set({ lost: undefined });
        }
        set(news);
      }
    } catch (error) {
      if (error instanceof ApiError && error.code === "web_login") {
        return refused(error.message);
      }
      lost = error instanceof ApiError ? `${error.message}.` : lost;
    }
    clearTimeout(stale);
    set({ lost: signal.aborted ? paused : lost });
    await new Promise((resolve) => setTimeout(resolve, retryMs));
  }
}

export function useLive(client: Client, refused: (why: string) => void): Live {
  const [live, setLive] = useState<Live>({});
  const isWatched = useIsWatched();
  useEffect(() => {
    const over = new AbortController();
    if (isWatched) {
      void follow(client, over.signal, (news) => setLive((before) => ({ ...before, ...news })), refused);
    }
    return () => over.abort();
  }, [client, isWatched, refused]);
  return live;
}
