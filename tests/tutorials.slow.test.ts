// needs: postgres
/** Types the tutorials, and compares what their commands print with what the pages show. */
import { test } from "tap";
import { localStage, machinesStage } from "./lib/stages.ts";
import { follow } from "./lib/terminals.ts";

test("survive a failover", async (t) => follow(t, "docs/tutorials/failover.md", await localStage(t)));

test("go to production on three machines", async (t) => follow(t, "docs/start.md", await machinesStage(t)));

test("shard an application", async (t) => follow(t, "docs/tutorials/sharding.md", await localStage(t)));
