// needs: nothing
/** Which access rule counts for whom. Without servers. */
import t from "tap";
import { readNetwork } from "../src/config/address.ts";
import { parseConfig } from "../src/config/config.ts";
import { AccessRules, ownNetworks, type Refusal } from "../src/entry/access-rules.ts";
import type { FinderOptions } from "../src/entry/line-finder.ts";
import type { Own, Visitor } from "../src/entry/lines.ts";

const own: Own = {
  samehost: [readNetwork("10.1.0.7")],
  samenet: [readNetwork("10.1.0.7/16"), readNetwork("fd00:1::7/64")],
};
const ann: Visitor = { user: "ann", database: "shop", host: "10.1.2.3", secure: false };

function verdict(access: readonly object[] | undefined, visitor: Partial<Visitor> = {}): string {
  const config = parseConfig({ server: { host: "127.0.0.1", port: 1 }, access });
  const rules = new AccessRules(config.access, { own: () => own } as FinderOptions); // nobody else is asked
  let refusal: Refusal | undefined;
  rules.judge({ ...ann, ...visitor }, (found) => (refusal = found));
  return refusal === undefined ? "in" : (/rule \d+/.exec(refusal.reason ?? "")?.[0] ?? "no rule");
}

const allow = (rule: object) => ({ ...rule, action: "allow" });
const reject = (rule: object) => ({ ...rule, action: "reject" });

t.test("the first rule that fits counts, and there must be one", async (t) => {
  t.equal(verdict(undefined), "in", "without rules everybody may");
  const rules = [reject({ address: "10.1.2.0/24" }), allow({ address: "10.0.0.0/8" })];
  t.equal(verdict(rules), "rule 1");
  t.equal(verdict(rules, { host: "10.1.3.3" }), "in");
  t.equal(verdict([...rules].reverse()), "in");
  t.equal(verdict(rules, { host: "192.0.2.1" }), "no rule");
  t.equal(verdict(rules, { host: "::ffff:10.1.3.3" }), "in", "IPv4 on a socket of IPv6");
});

t.test("each part of a rule, as in pg_hba.conf", async (t) => {
  const cases: [object, Partial<Visitor>, boolean][] = [
    [{ user: "bob" }, {}, false],
    [{ user: ["bob", "ann"] }, {}, true],
    [{ database: "other" }, {}, false],
    [{ database: "sameuser" }, {}, false],
    [{ database: "sameuser" }, { database: "ann" }, true],
    [{ database: "all" }, { database: undefined }, false],
    [{ database: "replication" }, { database: undefined }, true],
    [{ database: "replication" }, { database: "replication" }, false],
    [{ type: "hostssl" }, {}, false],
    [{ type: "hostssl" }, { secure: true }, true],
    [{ type: "hostnossl" }, { secure: true }, false],
    [{ address: "samenet" }, {}, true],
    [{ address: "samenet" }, { host: "10.2.0.1" }, false],
    [{ address: "samenet" }, { host: "fd00:1::9" }, true],
    [{ address: "samehost" }, {}, false],
    [{ address: ["samehost", "fd00::/8"] }, { host: "10.1.0.7" }, true],
  ];
  for (const [rule, visitor, fits] of cases) {
    t.equal(verdict([allow(rule)], visitor), fits ? "in" : "no rule", JSON.stringify([rule, visitor]));
  }
});

t.test("what can't be meant is a mistake in the configuration", async (t) => {
  for (const rule of [
    { user: "@file" },
    { user: "" },
    { user: "+" },
    { address: "10.0.0.300" },
    { address: "10.0.0.0/33" },
  ]) {
    t.throws(() => verdict([allow(rule)]), JSON.stringify(rule));
  }
});

t.test("this machine's own networks are known, and asked for now and then", async (t) => {
  let nowMs = 0;
  const networks = ownNetworks(() => nowMs);
  const first = networks();
  t.ok(first.samehost.some(({ address }) => address.join(".") === "127.0.0.1"));
  t.ok(first.samenet.some(({ address, bits }) => address.join(".") === "127.0.0.1" && bits === 8));
  t.equal(networks(), first);
  nowMs = 5_000;
  t.not(networks(), first);
});
