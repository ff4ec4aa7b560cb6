/** Lines that tell a person what goes on: `[ 83 s] PostgreSQL 18.6: compiling`. On stderr, so stdout stays clean. */

/** With `done`, a fraction, it may be called again and again for one stage. */
export type Progress = (stage: string, done?: number) => void;

type Output = { readonly isTTY?: boolean; write(text: string): unknown };

/** A log gets a line this often. A terminal has one line, which changes. */
const logIntervalMs = 45_000;

/** `npm start` has taken some steps in another process, and the clock goes on. */
const earlierMs = Number(process.env["QUORATE_SETUP_MS"] ?? 0);

/** Pure. The first seconds say too little. */
export function timeLeft(done: number, elapsedMs: number): string {
  const percent = `${Math.floor(Math.min(done, 0.99) * 100)} %`;
  if (done < 0.03 || elapsedMs < 10_000) {
    return percent;
  }
  const seconds = ((elapsedMs / done) * Math.max(0, 1 - done)) / 1000;
  return `${percent}, ${seconds < 55 ? "less than a minute" : `about ${Math.round(seconds / 60)} min`} left`;
}

export function terminalProgress(
  subject: string,
  output: Output = process.stderr,
  nowMs = () => performance.now(),
): Progress {
  let current = { stage: "", sinceMs: 0, saidMs: 0 };
  return (stage, done) => {
    const atMs = nowMs();
    const again = done !== undefined && stage === current.stage;
    if (again && !output.isTTY && atMs - current.saidMs < logIntervalMs) {
      return;
    }
    current = { stage, sinceMs: again ? current.sinceMs : atMs, saidMs: atMs };
    const rest = again ? `, ${timeLeft(done, atMs - current.sinceMs)}` : "";
    const line = `[${String(Math.round((atMs + earlierMs) / 1000)).padStart(4)} s] ${subject}: ${stage}${rest}\n`;
    // Up one line, and clear it.
    output.write(again && output.isTTY ? `\x1b[A\x1b[2K${line}` : line);
  };
}

export const silent: Progress = () => undefined;
