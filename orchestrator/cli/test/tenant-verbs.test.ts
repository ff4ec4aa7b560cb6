import t from "tap";
import { whyNotForTenant } from "../src/commands/tenant-verbs.ts";

t.test("commands that would get past the register take no tenant", async (test) => {
  for (const words of ["node add", "node remove", "policy set", "cluster upgrade", "a later verb"]) {
    test.match(whyNotForTenant(words, "shop"), /is not for a fleet's database/);
  }
  test.equal(whyNotForTenant("cluster suspend", "shop"), undefined);
  test.match(whyNotForTenant("cluster suspend", "fleet"), /stays awake/);
});
