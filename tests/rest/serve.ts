/** A real gateway in front of a judge's database. It logs in as `trusted`, which needs no password there. */
import type { TestPostgres } from "@quorate/lab/servers/plain.ts";
import { startRest } from "@quorate/lab/servers/rest.ts";

export async function serve(
  postgres: TestPostgres,
  database: string,
  settings: Record<string, unknown>,
): Promise<{ port: number; stop(): Promise<unknown> }> {
  const ends: (() => Promise<void>)[] = [];
  const stop = (): Promise<unknown> => {
    process.off("exit", stop);
    return Promise.all(ends.map((end) => end()));
  };
  process.on("exit", stop);
  const { url, gateway } = await startRest(
    { teardown: (end) => ends.push(end) },
    { server: { host: "127.0.0.1", port: postgres.port } },
    { database, user: "trusted", ...settings },
  );
  const first = await fetch(`${url}${settings.pathPrefix ?? ""}/nothing`);
  if (first.status === 503) {
    await stop();
    throw new Error(`the gateway doesn't serve: ${await first.text()}\n${gateway.lines.join("\n")}`);
  }
  return { port: Number(new URL(url).port), stop };
}
