/** What the judges share: one HTTP exchange, the loading of SQL, and the form of a result. */
import http from "node:http";
import path from "node:path";
import { run } from "@quorate/common";
import type { TestPostgres } from "@quorate/lab/servers/plain.ts";

export type Sent = { method: string; url: string; headers: [string, string][]; body: string | Buffer };
export type Got = { status: number; headers: NodeJS.Dict<string[]>; body: Buffer };

/** One test, example or pair. `skipped` means that the judge could not ask. */
export type Result = { id: string; outcome: "passed" | "failed" | "skipped"; note: string };
export const resultOf = (id: string, faults: string[]): Result => ({
  id,
  outcome: faults.length === 0 ? "passed" : "failed",
  note: faults.join("; "),
});

export function send(port: number, { method, url, headers, body }: Sent): Promise<Got> {
  const all = [["Host", "localhost"], ["Content-Length", String(Buffer.byteLength(body))], ...headers].flat();
  const target = url.replace(/^\/?/, "/").replace(/[^!-~]|#/gu, encodeURIComponent);
  return new Promise((resolve, reject) => {
    http
      .request(
        { host: "127.0.0.1", port, method, path: target, headers: all, signal: AbortSignal.timeout(30_000) },
        (answer) => {
          answer.toArray().then(
            (chunks) =>
              resolve({
                status: answer.statusCode ?? 0,
                headers: answer.headersDistinct,
                body: Buffer.concat(chunks),
              }),
            reject,
          );
        },
      )
      .on("error", reject)
      .end(body);
  });
}

export function jsonOrText(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return text;
  }
}

export async function load(postgres: TestPostgres, database: string, files: string[]): Promise<void> {
  const variables = ["ON_ERROR_STOP=1", `DBNAME=${database}`, "PGUSER=trusted"].flatMap((each) => [
    "-v",
    each,
  ]);
  await run(
    path.join(postgres.build.bin, "psql"),
    [
      "-Xq",
      "-h",
      postgres.socket,
      "-p",
      String(postgres.port),
      "-U",
      "postgres",
      ...variables,
      ...files.flatMap((file) => ["-f", file]),
      database,
    ],
    { cwd: path.dirname(files[0] ?? ""), timeoutMs: 300_000 },
  );
}
