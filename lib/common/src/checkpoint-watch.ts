/** The checkpoint with which a large Postgres stops may take minutes. Whoever limits a stop asks whether it advances. */
import { readFileSync } from "node:fs";
import { descendants } from "./processes.ts";

/** Less may be lines of the log. */
const minBytes = 64 * 1024;

/** Undefined: it is no checkpointer, has ended, or belongs to another user. */
function checkpointer(pid: number): { readonly bytes: number; readonly stops: boolean } | undefined {
  const read = (file: string): string => readFileSync(`/proc/${pid}/${file}`, "latin1");
  try {
    if (!/^postgres: .*\bcheckpointer\b/.test(read("cmdline"))) {
      return undefined;
    }
    const bytes = Number(/^wchar: (\d+)/m.exec(read("io"))?.[1] ?? 0);
    return { bytes, stops: /^stopping/m.test(read("cwd/postmaster.pid")) };
  } catch {
    return undefined;
  }
}

/** The function says whether a Postgres at or below this process stops, and has written pages since the last look. */
export function watchCheckpoint(ancestor: number): () => boolean {
  const look = () => new Map(descendants(ancestor).map(({ pid }) => [pid, checkpointer(pid)]));
  let last = look();
  return () => {
    const before = last;
    last = look();
    return [...last].some(
      ([pid, now]) => now?.stops && now.bytes >= (before.get(pid)?.bytes ?? 0) + minBytes,
    );
  };
}
