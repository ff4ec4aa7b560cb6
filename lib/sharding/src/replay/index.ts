/** What `quorate shard replay` and the tests' judge may use. */
export * from "./answers.ts";
