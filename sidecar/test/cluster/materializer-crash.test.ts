// needs: postgres
import { createLogger, poll } from "@quorate/common";
import { makeCluster } from "@quorate/lab/servers/cluster.ts";
import type { NodeStatus } from "@quorate/proto";
import { test } from "tap";
import { Materializer } from "../../src/materializer/materializer.ts";

test("a materializer that dies is the problem of its workflows", async (t) => {
  const cluster = await makeCluster({ nodes: 1 });
  t.teardown(() => cluster.dispose());
  const server = cluster.node("n1");
  await server.start();
  await cluster.lead("n1", 2, "n1");
  await server.sql(`create extension quorate_workflows;
    select quorate.start_workflow(name, 'import', '', '{}') from unnest(array['runs', 'ended']) name;
    update quorate.workflow_records set state = 'complete' where name = 'ended'`);
  const materializer = new Materializer({
    // The process throws when it reads this.
    file: `${server.socketDirectory}/missing.json`,
    postgres: { socketDirectory: server.socketDirectory, port: 5432 },
    status: () => ({ node: "n1", state: "leader", postgres: "running" }) as NodeStatus,
    peers: () => [],
    wrote: undefined,
    logger: createLogger({ name: "sidecar", level: "silent" }),
  });
  t.teardown(() => materializer.end());
  materializer.noticed();
  const shown = async (): Promise<string | false> =>
    (await server.sql("select string_agg(name || ': ' || problem, '') from quorate.workflows"))[0]?.[0] ??
    false;
  const problems = await poll(shown, { what: "a problem", timeoutMs: 60_000 });
  materializer.end();
  t.match(problems, /^runs: the materializer has crashed on n1 at .*missing\.json/);
  t.notMatch(problems, /ended: /);
});
