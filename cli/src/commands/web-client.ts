/** quorate web status | run: the command line as a client of the API. */
import { sleep } from "@quorate/common";
import { bad, cliErrors } from "@quorate/control/error-codes.ts";
import { say } from "@quorate/control/report.ts";
import { formatTable } from "@quorate/control/status/cluster-status.ts";
import type { Action, Overview } from "@quorate/web/api.ts";
import { Client, tokenIn } from "@quorate/web/client.ts";
import { verdictOf } from "@quorate/web/verdict.ts";

type Options = { link: string; json?: boolean; watch?: boolean; dryRun?: boolean; shard?: string };

const pollIntervalMs = 500;
/** An orchestrator of a local cluster restarts when nodes come and go. */
const maxMisses = 60;

async function connect(link: string): Promise<{ client: Client; overview: Overview }> {
  const origin = URL.parse(link)?.origin;
  const token = tokenIn(link);
  if (origin === undefined || token === undefined) {
    throw bad(
      'this is not a login link for the web page: use a whole link as "quorate web login NAME" prints it',
    );
  }
  const client = new Client(origin, token);
  const overview = await client.get("overview").catch((error: Error) => {
    throw error.cause instanceof Error
      ? cliErrors.error(
          "web_unavailable",
          `${origin}: ${error.cause.message}. Try another node. For https, set NODE_EXTRA_CA_CERTS to the cluster's authority`,
        )
      : error;
  });
  return { client, overview };
}

function formatOverview({ shards }: Overview): string {
  const { title, text } = verdictOf(shards);
  const rows = shards.flatMap(({ name, nodes }) =>
    nodes.map(({ id, zone, role, note }) => [name, id, zone, role, note]),
  );
  return [
    `${title}. ${text}`,
    ...shards.flatMap(({ alarms }) => alarms),
    ...formatTable([["CLUSTER", "NODE", "ZONE", "ROLE", "NOTE"], ...rows]),
  ].join("\n");
}

export async function status({ link, json, watch }: Options): Promise<void> {
  const { client, overview: first } = await connect(link);
  const format: (overview: Overview) => string = json === true ? JSON.stringify : formatOverview;
  let shown = format(first);
  console.log(shown);
  if (watch === true) {
    for await (const { overview } of client.stream()) {
      if (overview !== undefined && format(overview) !== shown) {
        shown = format(overview);
        console.log(shown);
      }
    }
    throw cliErrors.error("web_unavailable", "the server has ended the stream: run the command again");
  }
}

export async function run(verb: Action["verb"], what: string | undefined, options: Options): Promise<object> {
  const { client, overview } = await connect(options.link);
  const names = overview.shards.map(({ name }) => name);
  if (options.shard === undefined && names.length > 1) {
    throw cliErrors.error("wrong_shard", `add --shard with one of ${names.join(", ")}`);
  }
  const field = verb === "add" ? "zone" : verb === "policy" ? "policy" : "node";
  if (what === undefined && verb !== "restart") {
    throw bad(`the ${field} is missing: write "quorate web run ${verb} ${field.toUpperCase()}"`);
  }
  const action = { verb, shard: options.shard ?? names[0], [field]: what } as Action; // the server checks it
  const preview = await client.preview(action);
  say([...preview.steps.map((step, at) => `${at + 1}. ${step}`), ...preview.warnings].join("\n"));
  if (options.dryRun === true) {
    return preview;
  }
  let job = await client.run(action, preview);
  for (let misses = 0; job.state === "running"; await sleep(pollIntervalMs)) {
    const next = (await client.get("jobs").catch(() => [])).find(({ id }) => id === job.id);
    misses = next === undefined ? misses + 1 : 0;
    if (misses > maxMisses) {
      throw cliErrors.error(
        "web_unavailable",
        'the server no longer answers, but the action may still be running: see "quorate events"',
      );
    }
    next?.lines.slice(job.lines.length).forEach(say);
    job = next ?? job;
  }
  if (job.state === "failed") {
    throw cliErrors.error("refused", `"${job.command}" has failed`);
  }
  return job;
}
