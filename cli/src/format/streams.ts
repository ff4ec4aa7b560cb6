/** Logs, and the status while it is watched. On a screen the status is redrawn in place. Programs get a line of JSON each. */
import { jobWarnings, runningJobLines, workflowLines } from "@quorate/control/jobs/view.ts";
import type { Event } from "@quorate/control/report.ts";
import { formatShards, type ShardPicture, shardsStatus } from "@quorate/control/shards/view.ts";
import { formatPicture, pictureJson } from "@quorate/control/status/cluster-status.ts";
import { formatStoryLine, type StoryLine } from "@quorate/control/status/log-lines.ts";

const clearScreen = "\x1b[H\x1b[2J";

const lineJson = ({ timeMs, source, text, level = null }: StoryLine): string =>
  JSON.stringify({ at: new Date(timeMs).toISOString(), source, text, level });

const shardsJson = (shards: readonly ShardPicture[]): string => JSON.stringify(shardsStatus(shards));

export function streamPrinter(isJson: boolean): (event: Event) => void {
  let shown = "";
  return (event) => {
    // A footer comes only if a person watches.
    const json = isJson && !("footer" in event && event.footer !== "");
    const redraws = !json && process.stdout.isTTY;
    if (event.kind === "log") {
      console.log(json ? lineJson(event.line) : formatStoryLine(event.line));
    } else if (event.kind === "status") {
      const { picture, jobs, workflows, footer } = event;
      const lines = [...runningJobLines(jobs), ...workflowLines(workflows), ...jobWarnings(jobs)];
      const page = `${[formatPicture(picture), ...lines].join("\n")}\n`;
      if (redraws) {
        process.stdout.write(`${clearScreen}${page}${footer}`);
      } else {
        console.log(json ? pictureJson(picture, undefined, { jobs, workflows }) : page);
      }
    } else if (event.kind === "shards") {
      const page = json ? shardsJson(event.shards) : `${formatShards(event.shards)}\n`;
      // That a restore point gets older is no change, except on a screen.
      const ageless = event.shards.map((shard) => ({
        ...shard,
        restorePoint: shard.restorePoint && { ...shard.restorePoint, ageSeconds: 0 },
      }));
      const news = json ? shardsJson(ageless) : redraws ? page : formatShards(ageless, 0);
      if (news !== shown) {
        console.log(redraws ? `${clearScreen}${page}${event.footer}` : page);
      }
      shown = news;
    }
  };
}
