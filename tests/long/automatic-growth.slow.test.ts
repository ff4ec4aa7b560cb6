// needs: postgres
// timeout: 30 minutes
/** The story of bench/growth-story.ts. QUORATE_GROWTH_NODES sets the nodes of each shard, which are three by default. */
import { test } from "tap";
import { figuresOf, growthStory } from "../../bench/growth-story.ts";

test("a database grows unattended from one shard to four", { timeout: 30 * 60_000 }, async (t) => {
  const say = (line: string): void => t.comment(`[${(performance.now() / 1_000).toFixed(0)} s] ${line}`);
  const story = await growthStory(t, {
    nodes: Number(process.env["QUORATE_GROWTH_NODES"] ?? 3),
    megabytes: 8,
    maxPause: "10s",
    say,
  });
  t.comment([story.status, ...figuresOf(story)].join("\n"));
  const { rows, rowsByShard, copiedRows } = story;
  t.same([story.lost, story.duplicates], [0, 0], "each acknowledged row is there once");
  t.same(story.errors, [], "clients and migrations get no errors beyond those of the kills");
  t.equal(rowsByShard.filter((count) => count > 0.2 * rows).length, 4, "four shards share the rows evenly");
  t.ok(copiedRows <= 1.5 * rows, "at most 1.5 times the final size was copied");
  t.ok(copiedRows >= story.rowsAtLastSplit / 2, "control: the count includes the rows that had to move");
  t.match(story.status, /automatic growth: no shard exceeds a limit/);
});
