// needs: postgres
// timeout: 45 minutes
/** The scenario of all providers on machines that have joined with tokens. They are directories on loopback. */
import { writeFileSync } from "node:fs";
import path from "node:path";
import { freePortRange } from "@quorate/common";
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
        t.match(await on.run(4, `node init ${place} --no-backup --from-backup ${secret}`), {
          code: 0,
          stderr: /MAY LACK THE NEWEST COMMITS.*"quorate restore latest"/,
        });
        on.boot(4);
        return eventually("the copy's URL", () => sqlAtUrl(commandsFor("--dir", on.file(4))));
      },
    };
  }));

test("two shards", (t) =>
  playScenario(t, async () => {
    const on = await LoopbackMachines.start(t, 2, true);
    const run = commandsFor("--dir", on.file(1));
    const json = async (...words: string[]) => JSON.parse(await run(...words, "--json"));
    const { tokens } = await json("shard", "add", "--accept-limits");
    await on.join(3, 1, tokens[0]);
    await on.join(4, 1, tokens[1]);
    t.match(await json("shard", "add"), { shard: "s2", joined: true });
    await run("database", "shard", "app");
    return {
      shards: ["main", "s2"],
      run,
      sql: await sqlAtUrl(run),
      async addNodes() {
        await on.join(5, 1, (await json("node", "add", "--shard", "main")).token);
        await on.join(6, 3, (await json("node", "add", "--shard", "s2")).token);
      },
      async restore() {
        const [secret, dir] = [path.join(on.root, "backup.json"), path.join(on.root, "copy")];
        writeFileSync(secret, await run("secret", "backup"));
        const place = ["--into", dir, "--nodes", "1", "--base-port", String(await freePortRange(2))];
        const restored = await commandsFor()(
          "restore",
          "latest",
          "--from-backup",
          secret,
          ...place,
          "--json",
        );
        t.match(JSON.parse(restored), { mayLackCommits: /only the archive/ });
        const inCopy = commandsFor("--dir", dir);
        t.teardown(() => inCopy("down"));
        await inCopy("up", "--detach");
        return sqlAtUrl(inCopy);
      },
    };
  }));
