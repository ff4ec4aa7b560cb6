/** A real gateway in front of a judge's database. */
import type { TestPostgres } from "@quorate/lab/servers/plain.ts";
import { startRest } from "@quorate/lab/servers/rest.ts";

export async function serve(
  postgres: TestPostgres,
  database: string,
  settings: object,
): Promise<{ port: number; stop(): Promise<unknown> }> {
  const ends: (() => Promise<void>)[] = [];
  const { url } = await startRest(
    { teardown: (end) => ends.push(end) },
    { server: { host: "127.0.0.1", port: postgres.port } },
    { database, ...settings },
  );
  return { port: Number(new URL(url).port), stop: () => Promise.all(ends.map((end) => end())) };
}
