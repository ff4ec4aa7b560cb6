import { emptyRecord } from "@quorate/config/cluster-record.ts";
import { type Invitation, type JoinRequest, keyOf, machineOf } from "@quorate/config/joining.ts";
import { nodeId } from "@quorate/consensus";
import t from "tap";
import { admit, markNode, orchestrating } from "../../src/cluster/admission.ts";
import { SettingsOnTrial } from "../../src/cluster/cluster-settings.ts";
import type { Stored } from "../../src/cluster/record-store.ts";

const empty: Stored = { record: emptyRecord, invitations: [] };
const ports = { postgres: 1, grpc: 2, http: 3 };
const from = (host: string, more: Partial<JoinRequest> = {}): JoinRequest => ({
  token: "t",
  claim: host,
  host,
  ports,
  wish: {},
  dryRun: false,
  ...more,
});
const invited = ({ record }: Stored, more: Partial<Invitation> = {}): Stored => ({
  record,
  invitations: [{ key: keyOf("t"), expiresAtMs: 100, wish: {}, ...more }],
});
const inZones = (zones: string): Stored =>
  [...zones].reduce(
    (stored, zone, at) => admit(invited(stored), from(`m${at + 1}`, { wish: { zone } }), 0),
    empty,
  );

t.test("a token works for one machine, until it expires", async (test) => {
  test.throws(() => admit(invited(empty), from("m1"), 100), /older than an hour/);
  test.throws(
    () => admit(invited(empty), from("m1", { token: keyOf("t") }), 0),
    /wrong/,
    "what is stored is no token",
  );
  const joined = admit(invited(empty), from("m1"), 99);
  test.match(joined.record.nodes, [{ id: "n1", zone: "n1" }]);
  test.throws(() => admit(joined, from("m2"), 0), /used/);
  test.throws(() => admit(joined, from("m2", { claim: machineOf("m1") }), 0), /used/);
  test.same(admit(joined, from("m1"), 0), joined, "its answer was lost");
  test.throws(
    () => admit({ ...joined, record: markNode(joined.record, "n1", "gone") }, from("m1"), 0),
    /used/,
  );
});

t.test("no name and no address is given twice", async (test) => {
  const three = invited(inZones("abc"));
  test.throws(() => admit(three, from("m4", { wish: { id: nodeId("n2") } }), 0), /already a node n2/);
  test.throws(() => admit(three, from("m2", { claim: "empty disk" }), 0), /node replace n2/);
  const two = { ...three, record: markNode(three.record, "n3", "gone") };
  test.equal(admit(two, from("m4"), 0).record.nodes.at(-1)?.id, "n4");
});

t.test("a replacement takes the name and the zone, once", async (test) => {
  const replaces = machineOf("m2");
  const before = invited(inZones("abc"), { replaces });
  test.throws(() => admit(before, from("m4", { wish: { zone: "x" } }), 0), /leave out --zone/);
  test.throws(() => admit(before, from("m4"), 0, ["n1", "n2"]), /n2 is back on m2/);
  const after = admit(before, from("m4"), 0, ["n1", "n3"]);
  test.same(
    after.record.nodes.map(({ id, zone, host }) => `${id} ${zone} ${host}`),
    ["n1 a m1", "n2 b m4", "n3 c m3"],
  );
  test.throws(() => admit(invited(after, { replaces }), from("m5"), 0), /no longer part/);
});

t.test("an interrupted join doesn't use up a token for another node", async (test) => {
  const four = inZones("abcd");
  const again = (more: Partial<Invitation>) => () => admit(invited(four, more), from("m4"), 0);
  test.throws(again({ replaces: machineOf("m3") }), /already begun to join as n4/);
  test.throws(again({ wish: { observer: true } }), /already begun to join as n4/);
  test.same(again({ replaces: machineOf("m4") })().record, four.record, "control");
});

t.test("orchestrators are spread over the zones, and outlast a minority", async (test) => {
  const on = (zones: string) =>
    orchestrating(inZones(zones).record.nodes).map(({ id, turn }) => `${id}/${turn}`);
  test.same(on("aabbc"), ["n1/0", "n3/0", "n5/0"]);
  test.same(on("aaa"), ["n1/0", "n2/1", "n3/2"]);
  test.equal(on("abcabca").length, 4);
});

t.test("only settings on trial are left out, and only if Postgres refuses them", async (test) => {
  const [old, fresh] = [{ a: 1 }, { a: 2 }];
  const starts = (previousSettings: typeof old | null, ...exits: string[]) => {
    const trial = new SettingsOnTrial(() => ({ ...emptyRecord, settings: fresh, previousSettings }));
    return [null, ...exits].map((exit) => {
      trial.beforeStart(exit);
      return trial.current;
    });
  };
  test.same(starts(old, "exit code 1", "exit code 1"), [fresh, old, fresh]);
  test.same(starts(old, "killed by SIGKILL"), [fresh, fresh]);
  test.same(starts(null, "exit code 1"), [fresh, fresh]);
});
