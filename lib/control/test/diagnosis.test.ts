import { join } from "node:path";
import { newAuthority, operatorCredential } from "@quorate/common";
import t from "tap";
import { whyNotAccepted } from "../src/access/certificate-diagnosis.ts";

t.test("an operator's certificate that has expired is named as that", async (t) => {
  const text = await operatorCredential(await newAuthority("main"), "alice", 30);
  const file = join(t.testdir({ "alice.pem": text }), "alice.pem");
  t.equal(await whyNotAccepted(file, [], []), undefined, "control");
  const laterMs = Date.now() + 31 * 86_400_000;
  t.capture(Date, "now", () => laterMs);
  t.match(await whyNotAccepted(file, [], []), /of alice in .* has expired.*quorate certs operator/);
});
