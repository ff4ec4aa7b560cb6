import { once } from "node:events";
import fs from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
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
  t.equal(await refuses({ state: "leader", minFreeBytes: 0 }), false, "it has another value than the files");
  t.equal(await refuses(null), true, "while it is down, the files tell what it would do");
});

for (const [lacking, none, few] of [
  ["inode", { ffree: 0 }, { ffree: 64 }],
  ["block", { bavail: 0 }, { bavail: 1_000 }],
] as const) {
  t.test(
    `without a free ${lacking} a node asks for no checkpoint, because that would end Postgres`,
    async (t) => {
      const dir = await fs.mkdtemp(`${tmpdir()}/space-`);
      let [left, looks, sessions]: [object, number, number] = [none, 0, 0];
      const { statfs } = fs;
      const disk = { type: 0, bsize: 4_096, blocks: 1e6, bfree: 9e5, bavail: 9e5, files: 1e5, ffree: 9e4 };
      Object.assign(fs, { statfs: async () => ({ ...disk, ...left }) });
      syncBuiltinESMExports();
      const postgres = createServer((socket) => {
        sessions += 1;
        socket.destroy();
      });
      await once(postgres.listen(`${dir}/.s.PGSQL.1`), "listening");
      const node = {
        control: { state: "follower", minFreeBytes: 2 ** 26 },
        tuning: { usualWalKeepBytes: async () => 0 },
        watchers: { publish: () => undefined },
        loadSettings: async () => undefined,
        status: () => {
          looks += 1;
          return { node: "n1", postgres: "running", consistent: true, flushedLsn: null };
        },
      };
      const logger = createLogger({ name: "test", file: `${dir}/log` });
      const options = {
        paths: { ...nodePaths(dir), run: dir },
        config: { dir, ports: { postgres: 1 } },
        logger,
      };
      const monitor = new DiskSpaceMonitor(...([node, options] as unknown as Arguments));
      t.teardown(async () => {
        monitor.stop();
        postgres.close();
        Object.assign(fs, { statfs });
        syncBuiltinESMExports();
        await fs.rm(dir, { recursive: true });
      });
      monitor.start();
      await poll(() => looks >= 3, { what: "three looks at the disk", timeoutMs: 120_000 });
      t.equal(sessions, 0);
      left = few;
      await t.resolves(poll(() => sessions > 0, { what: "a checkpoint", timeoutMs: 120_000 }));
    },
  );
}
