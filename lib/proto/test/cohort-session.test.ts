import { createLogger } from "@quorate/common";
import { leaderStatus } from "@quorate/lab/samples/statuses.ts";
import t from "tap";
import { CohortSession } from "../src/coordination/cohort-session.ts";
import { type SidecarHandlers, startSidecarServer } from "../src/index.ts";

t.test("a command hears a leader whose statuses take more than a second", async (t) => {
  const watch: SidecarHandlers["watch"] = (_, { send, signal }) => {
    const slowly = setInterval(() => send(leaderStatus("n1")), 1_500);
    signal.addEventListener("abort", () => clearInterval(slowly));
  };
  const server = await startSidecarServer(
    { host: "127.0.0.1", port: 0, onError: (method) => t.fail(method) },
    { watch } as SidecarHandlers,
  );
  t.teardown(server.stop);
  const log = createLogger({ name: "test", level: "silent" });
  const session = new CohortSession({ addresses: [`127.0.0.1:${server.port}`], log });
  t.teardown(() => session.close());
  await session.hear((statuses) => statuses.length > 0);
  t.same(
    session.statuses().map(({ state }) => state),
    ["leader"],
  );
});
