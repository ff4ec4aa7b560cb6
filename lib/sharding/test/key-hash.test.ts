/** Stored rows lie where these hashes have put them. The numbers are from release 0.1. */
import t from "tap";
import { hashBytes, hashInteger, keyHashFormat } from "../src/key-hash.ts";

t.test("the hash of keys changes only together with its format", async (t) => {
  t.equal(keyHashFormat, 1);
  t.same([0n, 1n, -1n, 2n ** 40n].map(hashInteger), [3269675994, 1389764869, 3126839112, 1343277239]);
  t.same(
    ["", "a", "größe", "0123456789abcdef0123456789"].map((text) => hashBytes(Buffer.from(text))),
    [2967682315, 2733785336, 3105146723, 3214693805],
  );
});
