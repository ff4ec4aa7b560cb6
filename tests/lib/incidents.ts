/** What the tests of `sessions`, `locks`, `vacuum` and `doctor` need to stage an incident and to look at it. */
import { poll } from "@quorate/common";
import { type Input, type Name, perform, type Result } from "@quorate/control/operations/index.ts";
import { quorate } from "@quorate/lab/clusters/cluster.ts";
import pg from "pg";
import type { Test } from "tap";

export type Connected = pg.Client & {
  /** Sends a statement that may wait. The promise has its SQLSTATE, or "ok". */
  begin(sql: string): Promise<string>;
};

/** The client is closed when the test ends, even if its statement still waits. */
export async function connect(test: Test, url: string, application: string): Promise<Connected> {
  const client = new pg.Client({ connectionString: url, application_name: application });
  client.on("error", () => undefined);
  await client.connect();
  test.teardown(() => client.end());
  const begin = (sql: string): Promise<string> =>
    client.query(sql).then(
      () => "ok",
      (error: { code?: string }) => error.code ?? "lost",
    );
  return Object.assign(client, { begin });
}

export function observerOf(dir: string) {
  const ask = <Of extends Name>(name: Of, input: Input<Of>): Promise<Result<Of>> =>
    perform(name, { dir }, input, { event: () => undefined });
  return {
    ask,
    /** The first result that meets the condition. On a busy machine, a node may miss one of the questions. */
    until<Of extends Name>(
      name: Of,
      input: Input<Of>,
      like: (result: Result<Of>) => unknown,
    ): Promise<Result<Of>> {
      let last: unknown;
      const look = async () => {
        const result = await ask(name, input);
        last = result;
        return Boolean(like(result)) && { result };
      };
      const limits = { timeoutMs: 90_000, intervalMs: 500, seen: () => JSON.stringify(last) };
      return poll(look, { what: `the expected result of ${name}`, ...limits }).then(({ result }) => result);
    },
    /** Runs the command line, and checks that only a command to copy is wider than a terminal. */
    async shown(test: Test, ...words: string[]) {
      let run = await quorate(...words, "--dir", dir);
      for (let more = 0; more < 5 && /incomplete/i.test(run.stdout); more++) {
        run = await quorate(...words, "--dir", dir);
      }
      test.comment(`$ quorate ${words.join(" ")}\n${run.stdout}${run.stderr}`);
      const wide = run.stdout.split("\n").filter((line) => line.length > 100 && !line.includes("--dir"));
      test.same(wide, [], `quorate ${words[0]} fits into 100 columns`);
      return run;
    },
  };
}
