import { firstTopology, withShard } from "@quorate/config/topology.ts";
import t from "tap";
import { scrapeTargets } from "../src/scrape-targets.ts";

const ports = { postgres: 5434, grpc: 5435, http: 5436 };
const node = (id: string, host: string) => ({ id, host, ports, zone: "a", region: "r", machine: id });

t.test("a cluster lists its nodes under its name", async (t) => {
  const nodes = [node("n1", "10.0.1.1"), node("n2", "fd00::2")];
  t.same(scrapeTargets({ cluster: "main", ports }, { nodes }, []), [
    { targets: ["10.0.1.1:5436", "[fd00::2]:5436"], labels: { cluster: "main" } },
  ]);
});

t.test("every shard gives the same labels, and each has its own", async (t) => {
  const topology = withShard(firstTopology("main", []), "s2");
  const home = { targets: ["a:5436"], labels: { cluster: "main" } };
  const second = { targets: ["b:5436"], labels: { cluster: "main-s2" } };
  const askedAt = (cluster: string, own: string, name: string, host: string) =>
    scrapeTargets({ cluster, ports }, { nodes: [node("x", own)], topology }, [
      { name, sidecars: [{ id: "y", host, grpcPort: 5435 }] },
    ]);
  t.same(askedAt("main", "a", "s2", "b"), [home, second]);
  t.same(askedAt("s2", "b", "main", "a"), [second, home]);
});
