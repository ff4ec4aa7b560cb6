import type { Job } from "@quorate/web/api.ts";
import t from "tap";
import { mergeJobs } from "../src/job-list.ts";

const job = (id: string, more: Partial<Job>): Job => ({
  id,
  by: "",
  command: "",
  startedAt: id,
  state: "running",
  lines: [],
  ...more,
});

t.test("the page shows each job once, whoever began it, and whoever runs it now", async (t) => {
  const stored = [job("2", { step: "n2" }), job("1", { state: "done" })];
  const shown = (own: Partial<Job>) =>
    mergeJobs([job("3", { state: "done" }), job("2", { lines: ["a"], ...own })], stored).map(
      ({ id, state, lines }) => `${id} ${state} ${lines}`,
    );
  t.same(shown({ state: "failed" }), ["3 done ", "2 failed a", "1 done "]);
  t.same(shown({ state: "failed", hasLostWorker: true }), ["3 done ", "2 running a", "1 done "]);
});
