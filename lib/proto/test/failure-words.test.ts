import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import { freePort } from "@quorate/common";
import { test } from "tap";
import { connectSidecar } from "../src/client.ts";
import { inPlainWords } from "../src/failure-words.ts";

test("what gRPC really says becomes plain", async (t) => {
  const silent = createServer((socket) =>
    t.teardown(() => void socket.on("error", () => undefined).destroy()),
  );
  await once(silent.listen(0, "127.0.0.1"), "listening");
  const closed = connectSidecar(`127.0.0.1:${await freePort()}`);
  const hanging = connectSidecar(`127.0.0.1:${(silent.address() as AddressInfo).port}`);
  t.teardown(() => {
    for (const each of [closed, hanging, silent]) {
      each.close();
    }
  });
  t.match(await closed.getStatus({ deadlineMs: 60_000 }).catch((error: unknown) => error), {
    failure: "refused",
    reason: /^can't connect: the connection is refused \(ECONNREFUSED\)$/,
  });
  t.match(await hanging.getStatus({ deadlineMs: 200 }).catch((error: unknown) => error), {
    failure: "timeout",
    reason: /^no (answer|connection) within ([\d.]+ s|the time limit)$/,
  });
});

test("the cause stays, and so do a sidecar's own words", async (t) => {
  t.equal(
    inPlainWords("Deadline exceeded after 30.010s,metadata filters: 0.025s,LB pick: 0.001s"),
    "no answer within 30 s",
  );
  t.equal(
    inPlainWords("No connection established. Last error: Error: certificate has expired. Resolution note: "),
    "can't connect: certificate has expired",
  );
  t.equal(inPlainWords("the certificate of alice is revoked"), "the certificate of alice is revoked");
});
