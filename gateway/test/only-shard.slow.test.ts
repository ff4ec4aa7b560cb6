// needs: postgres
import { nodeId } from "@quorate/consensus";
import t from "tap";
import { parseConfig, servesShards, whileRunning, withAnnounced } from "../src/config/config.ts";

const sidecars = [{ host: "127.0.0.1", grpcPort: 1 }];
const plain = parseConfig({ sidecars });
const alone = parseConfig({ sidecars, shards: [] });
const two = parseConfig({ sidecars, shards: [{ name: "s2", sidecars }] });

t.test("an empty list of shards serves sharded databases, and can grow while the gateway runs", async (t) => {
  t.same([plain, alone, two].map(servesShards), [false, true, true]);
  t.same(whileRunning(alone, two), { config: { ...two, ...whileRunning(two, two).config }, waiting: [] });
  t.same(whileRunning(two, alone).config.shards, []);
  for (const fresh of [alone, two]) {
    t.match(whileRunning(plain, fresh), { config: { shards: fresh.shards }, waiting: { length: 0 } });
    const { config, waiting } = whileRunning(fresh, plain);
    t.same([servesShards(config), waiting], [true, ["shards"]], "only a restart ends that");
  }
});

t.test("the shards that home names are added to those of the file", async (t) => {
  const named = ["s2", "s3"].map((name) => ({
    name,
    sidecars: [{ id: nodeId("n"), host: name, grpcPort: 2 }],
  }));
  t.equal(withAnnounced(plain, undefined), plain);
  t.same(withAnnounced(plain, []), alone);
  t.same(withAnnounced(two, named).shards, [
    { name: "s2", sidecars },
    { name: "s3", sidecars: [{ host: "s3", grpcPort: 2 }] },
  ]);
});
