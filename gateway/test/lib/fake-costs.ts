/**
 * The gateway's own code in a transaction, against fake shards in this process. It needs no server and sends nothing, so
 * it suits a profile: `node --cpu-prof gateway/test/lib/fake-costs.ts --only transfer`.
 */
import { median } from "@quorate/lab/statistics.ts";
import { Command } from "commander";
import { type FakeClient, startFakeShards } from "./fake-shards.ts";
import { wire } from "./raw-client.ts";

const given = new Command("fake-costs")
  .description("the gateway's own code in a transaction, against fake shards")
  .option("--rounds <count>", "rounds in turn", "7")
  .option("--transactions <count>", "in a round", "1000")
  .option("--only <pattern>", "only the cases whose titles match", "")
  .parse()
  .opts<Record<string, string>>();

type Statement = readonly [text: string, key?: number];

const [add, get] = ["UPDATE t SET n = n + 1 WHERE id = $1", "SELECT n FROM t WHERE id = $1"];
const loads: Readonly<Record<string, readonly Statement[]>> = {
  select: [[get, 1]],
  transaction: [["BEGIN"], [add, 1], [get, 1], [add, 1], ["COMMIT"]],
  transfer: [["BEGIN"], [add, 1], [add, 2], ["COMMIT"]],
};
const texts = [add, get, "BEGIN", "COMMIT"];

const modes: Readonly<Record<string, (statement: Statement) => Buffer>> = {
  simple: ([text, key]) => wire.query(text.replace("$1", String(key))),
  prepared: ([text, key]) =>
    Buffer.concat([
      wire.bind("", `p${texts.indexOf(text)}`, key === undefined ? [] : [String(key)]),
      wire.describe("P", ""),
      wire.execute(""),
      wire.sync(),
    ]),
};

const shards = await startFakeShards();
const sides = [await shards.login("sharded"), await shards.login("plain")];
for (const ask of sides) {
  await ask(...texts.map((text, at) => wire.parse(`p${at}`, text)), wire.sync());
}

/** For one transaction. */
async function measure(ask: FakeClient, requests: readonly Buffer[]): Promise<{ us: number; trips: number }> {
  const [count, { us }] = [Number(given["transactions"]), shards.transport.counts];
  let trips = 0;
  for (let each = 0; each < count; each++) {
    for (const request of requests) {
      await ask(request);
    }
    trips = shards.trips.splice(0).length;
  }
  return { us: (shards.transport.counts.us - us) / count, trips };
}

console.log(`${"sharded ÷ unsharded".padEnd(28)}${"µs".padEnd(20)}requests to servers`);
for (const [load, statements] of Object.entries(loads)) {
  for (const [mode, requestOf] of Object.entries(modes)) {
    const title = `${load}, ${mode}`;
    if (!new RegExp(given["only"] ?? "").test(title)) {
      continue;
    }
    const results = sides.map((): { us: number; trips: number }[] => []);
    for (let round = 0; round < Number(given["rounds"]); round++) {
      for (const [at, ask] of sides.entries()) {
        results[at]?.push(await measure(ask, statements.map(requestOf)));
      }
    }
    const times = results.map((all) => median(all.map((each) => each.us)).toFixed(1)).join(" ÷ ");
    console.log(
      `${title.padEnd(28)}${times.padEnd(20)}${results.map((all) => all.at(-1)?.trips).join(" ÷ ")}`,
    );
  }
}
shards.close();
