import t from "tap";
import { parseConfig, servesShards, whileRunning } from "../src/config.ts";

const sidecars = [{ host: "127.0.0.1", grpcPort: 1 }];
const plain = parseConfig({ sidecars });
const alone = parseConfig({ sidecars, shards: [] });
const two = parseConfig({ sidecars, shards: [{ name: "s2", sidecars }] });

t.test("an empty list of shards serves sharded databases, and can grow while the gateway runs", async (t) => {
  t.same([plain, alone, two].map(servesShards), [false, true, true]);
  t.same(whileRunning(alone, two), { config: { ...two, ...whileRunning(two, two).config }, waiting: [] });
  t.same(whileRunning(two, alone).config.shards, []);
  for (const fresh of [alone, two]) {
    const { config, waiting } = whileRunning(plain, fresh);
    t.same([servesShards(config), waiting], [false, ["shards"]], "the first ones need another process");
  }
});
