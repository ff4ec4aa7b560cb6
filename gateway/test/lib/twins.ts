/** A sharded database and a plain one, which get the same messages and must give the same answers. */
import type { Test } from "tap";
import { RawClient, readable, wire } from "./raw-client.ts";
import { startShards, type TestShards } from "./shards.ts";

/** A query, or messages that end with one Sync. */
export type Step = string | readonly Buffer[];

export const bound = (sql: string, ...values: (string | null)[]): Step => [
  wire.parse("", sql),
  wire.bind("", "", values),
  wire.describe("P", ""),
  wire.execute(""),
  wire.sync(),
];

export type Twins = TestShards & {
  /** `fails`: how many of the steps end in an error, so that a slip in one of them can't pass. */
  same(t: Test, steps: readonly Step[], fails?: number): Promise<void>;
  /** That of the sharded one, and that of the plain one. */
  answersTo(step: Step): Promise<string[][]>;
  /** These give the answer of only one of them. */
  sharded(step: Step): Promise<string[]>;
  plain(step: Step): Promise<string[]>;
  /** Only the sharded one gets it. Gives its errors. */
  errorsOf(step: Step): Promise<string>;
};

/** A step may copy 70 MB into both databases, on a busy machine. */
const answerMs = 120_000;

/** Types have other oids. A notice of progress depends on the speed of the host. */
async function answer(to: RawClient, step: Step): Promise<string[]> {
  to.send(...(typeof step === "string" ? [wire.query(step)] : step));
  return readable(await to.until(1, answerMs))
    .filter((each) => !/^N .*Mmoving the rows of .* so far/.test(each))
    .map((each) => each.replace(/:\d{5,}/g, ""));
}

const titleOf = (messages: readonly Buffer[]): string =>
  Buffer.concat(messages)
    .toString("latin1", 0, 300)
    .replace(/[^ -~]+/g, " ");

const isError = (line: string): boolean => line.startsWith("E");

export async function startTwins(
  t: Test,
  { asSuperuser = false, settings = [] as readonly string[] } = {},
): Promise<Twins> {
  const shards = await startShards(t, { shards: 3, settings });
  await (asSuperuser && Promise.all(shards.servers.map((server) => server.sql("alter role app superuser"))));
  const [home] = shards.servers;
  await home?.sql("create database plain owner app");
  const plain = await RawClient.login(`${home?.socketDirectory}/.s.PGSQL.5432`, {
    user: "app",
    database: "plain",
  });
  const sharded = await shards.raw();
  t.teardown(() => [plain, sharded].forEach((each) => void each.close()));
  return {
    ...shards,
    answersTo: (step) => Promise.all([answer(sharded, step), answer(plain, step)]),
    sharded: (step) => answer(sharded, step),
    plain: (step) => answer(plain, step),
    errorsOf: async (step) => (await answer(sharded, step)).filter(isError).join(),
    async same(t, steps, fails = 0) {
      const errors: string[] = [];
      for (const step of steps) {
        const [found, wanted] = await Promise.all([answer(sharded, step), answer(plain, step)]);
        t.same(found, wanted, typeof step === "string" ? step : titleOf(step));
        errors.push(...wanted.filter(isError));
      }
      t.equal(errors.length, fails, "errors", { errors });
    },
  };
}
