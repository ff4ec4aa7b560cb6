/** The scenario of all providers on machines that have joined with tokens. They are directories on loopback. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { test } from "tap";
import { LoopbackMachines } from "../lib/loopback-machines.ts";
import { commandsFor, sqlAtUrl } from "./lib/commands.ts";
import { eventually, playScenario } from "./lib/scenario.ts";

test("one shard", (t) =>
  playScenario(t, async () => {
    const on = await LoopbackMachines.start(t, 2, true);
    const run = commandsFor("--dir", on.file(1));
    return {
      shards: [],
      run,
      sql: await sqlAtUrl(run),
      addNodes: async () => on.join(3, 1, JSON.parse(await run("node", "add", "--json")).token),
      async restore() {
        const secret = path.join(on.root, "backup.json");
        await run("restore", "latest");
        writeFileSync(secret, await run("secret", "backup"));
        const place = `--address 127.0.0.1 --port ${on.port(4)} --no-start --single`;
        await on.done(4, `node init ${place} --from-backup ${secret}`);
        on.boot(4);
        return eventually("the copy's URL", () => sqlAtUrl(commandsFor("--dir", on.file(4))));
      },
    };
  }));
