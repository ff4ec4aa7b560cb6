import { createLogger, poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import { refusesWrites } from "@quorate/proto";
import t from "tap";
import { minFreeSetting } from "../../src/disk/limits.ts";
import { DiskSpaceMonitor } from "../../src/disk/space-monitor.ts";

type Arguments = ConstructorParameters<typeof DiskSpaceMonitor>;

t.test("a node says that writes are refused only if its Postgres refuses them", async (t) => {
  const dir = t.testdir();
  const moreThanAnyDisk = 2 ** 50;
  const refuses = async (control: Arguments[0]["control"]): Promise<boolean> => {
    const node = {
      control,
      tuning: {
        configured: async () => ({ [minFreeSetting]: moreThanAnyDisk / 2 ** 20 }),
        usualWalKeepBytes: async () => 0,
      },
      watchers: { publish: () => undefined },
      status: () => ({ node: "n1", state: control?.state, flushedLsn: null }),
    };
    const logger = createLogger({ name: "test", file: `${dir}/log` });
    const options = { paths: nodePaths(dir), config: { dir }, logger };
    const monitor = new DiskSpaceMonitor(...([node, options] as unknown as Arguments));
    monitor.start();
    const report = await poll(() => monitor.report, { what: "a report", timeoutMs: 120_000 });
    monitor.stop();
    return refusesWrites(report);
  };
  t.equal(await refuses({ state: "leader", minFreeBytes: moreThanAnyDisk }), true);
  t.equal(await refuses({ state: "leader" }), false, "it is of an earlier release");
  t.equal(await refuses({ state: "leader", minFreeBytes: 0 }), false, "it has another value than the files");
  t.equal(await refuses(null), true, "while it is down, the files tell what it would do");
});
