import { loadSync, type ServiceDefinition } from "@grpc/proto-loader";
import t from "tap";
import { loadService, protoFile } from "../src/services.ts";

const theirs = loadSync(protoFile, { longs: Number, defaults: true, arrays: true });

/** Fields that a message lacks are left out of it. */
const sample = { node: "n1", term: 7, ruleset: { version: 2 ** 52 + 1, text: "é" }, events: ["a", "b"] };

for (const name of ["Sidecar", "Management", "Shards"]) {
  t.test(`${name} has the calls and the bytes that gRPC's own loader gives it`, async (test) => {
    const ours = loadService(name).service;
    const expected = theirs[`quorate.v1.${name}`] as ServiceDefinition;
    test.strictSame(Object.keys(ours), Object.keys(expected));
    for (const [call, method] of Object.entries(expected)) {
      for (const key of ["path", "originalName", "requestStream", "responseStream"] as const) {
        test.equal(ours[call]?.[key], method[key]);
      }
      for (const side of ["request", "response"] as const) {
        const bytes = method[`${side}Serialize`](sample);
        test.strictSame(ours[call]?.[`${side}Serialize`](sample), bytes);
        test.strictSame(ours[call]?.[`${side}Deserialize`](bytes), method[`${side}Deserialize`](bytes));
      }
    }
  });
}

t.test("a text that was cut inside a character doesn't make its message unreadable", async (test) => {
  const { GetStatus: call } = loadService("Sidecar").service;
  const bytes = call?.responseSerialize({ ...sample, node: "n😀".slice(0, 2) }) as Buffer;
  test.match(call?.responseDeserialize(bytes), { node: /^n\ufffd/, term: 7 });
});
