/** Data that was missing is there again: by itself, or because an operator puts it back. */
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createLogger, poll } from "@quorate/common";
import { nodePaths } from "@quorate/config/node-paths.ts";
import type { SidecarConfig } from "@quorate/config/sidecar-config.ts";
import t, { type Test } from "tap";
import { asideDirectories } from "../../src/aside.ts";
import { DataDirectory } from "../../src/data-directory.ts";
import { DataWatch } from "../../src/data-watch.ts";
import { type Life, LifeStore } from "../../src/life-store.ts";
import { Supervisor } from "../../src/supervisor.ts";

const logger = createLogger({ name: "test", level: "silent" });
const noop = (): void => undefined;
const limits = { timeoutMs: 30_000, intervalMs: 10 };

function node(test: Test) {
  const root = test.testdir({});
  const paths = nodePaths(root);
  const lives = new LifeStore({
    node: "n1",
    data: paths.data,
    promises: "these",
    owner: undefined,
    onError: noop,
  });
  const data = new DataDirectory({} as SidecarConfig, paths, undefined, lives);
  const exists = data.exists.bind(data);
  const supervisor = new Supervisor({
    startOptions: { binDir: root, arguments: [], paths, owner: undefined },
    configure: async () => undefined,
    hasData: exists,
    stopTimeoutMs: 1_000,
    watchIntervalMs: 1_000,
    logger,
    handlers: { changed: noop, attached: noop, status: noop, crashed: noop },
  });
  const seen = { looks: 0, found: 0 };
  data.exists = () => {
    seen.looks++;
    return exists();
  };
  const found = (): void => {
    seen.found++;
  };
  const watch = new DataWatch({
    directory: paths.data,
    data,
    lives,
    supervisor,
    found,
    changed: noop,
    logger,
  });
  test.teardown(() => watch.stop());
  const make = async (directory: string, life: boolean): Promise<Life> => {
    mkdirSync(directory);
    writeFileSync(join(directory, "PG_VERSION"), "18");
    return await lives.begin(directory, life);
  };
  return { data, paths, lives, supervisor, watch, seen, make };
}

t.test("data that comes back by itself is found", async (test) => {
  const { paths, watch, seen, make } = node(test);
  watch.start();
  await make(paths.data, true);
  await poll(() => seen.found === 1, { what: "it to be found", ...limits });
  test.pass();
});

t.test("what an operator puts back is his, and isn't found halfway", async (test) => {
  const { data, paths, supervisor, watch, seen, make } = node(test);
  await make(`${paths.data}.lost`, true);
  watch.start();
  await supervisor.changeData(
    () => true,
    "fast",
    async () => {
      await data.putBack();
      const before = seen.looks;
      await poll(() => seen.looks > before, { what: "somebody to look at it", ...limits });
    },
  );
  test.equal(supervisor.phase, "stopped");
  await supervisor.exclusively(async () => undefined);
  test.equal(seen.found, 0);
});

t.test(
  "data that is put back doesn't count before the rules say so, whenever this process ends",
  async (test) => {
    const { data, paths, lives, make } = node(test);
    const { incarnation } = await make(`${paths.data}.lost`, true);
    const write = lives.write.bind(lives);
    lives.write = async (directory, life) => {
      test.notOk(existsSync(paths.data), "it isn't back yet");
      await write(directory, life);
    };
    await data.putBack();
    test.same(await lives.read(paths.data), { incarnation, admitted: false });
    test.same(asideDirectories(paths.data), []);
  },
);
