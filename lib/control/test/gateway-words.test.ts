import t from "tap";
import { differencesOf } from "../src/settings/gateway-section.ts";
import { withWords } from "../src/settings/gateway-words.ts";

const present = { gateway: { pool: { size: 20, waitMs: 1 }, limits: { clients: 5 } }, names: ["a"] };

t.test("words change only what they name", async (t) => {
  const value = {
    "gateway.pool.size": "50",
    "gateway.proxyfrom": '["10.0.5.0/28"]',
    "gateway.transport": "net",
  };
  const wanted = withWords(present, { value, unset: ["gateway.limits.clients"] });
  t.same(differencesOf("gateway", present.gateway, wanted.gateway), [
    { key: "gateway.limits.clients", old: 5, new: undefined },
    { key: "gateway.pool.size", old: 20, new: 50 },
    { key: "gateway.proxyFrom", old: undefined, new: ["10.0.5.0/28"] },
    { key: "gateway.transport", old: undefined, new: "net" },
  ]);
  t.equal(wanted.names, undefined);
  t.same(withWords(present, { value: { names: "b, c" }, unset: [] }).names, ["b", "c"]);
  t.same(withWords(present, { value: {}, unset: ["names"] }).names, []);
});

t.test("a wrong name or text is refused", async (t) => {
  const set = (name: string, text: string) => () =>
    withWords(present, { value: { [name]: text }, unset: [] });
  t.throws(set("gateway.pool.sise", "1"), /no setting gateway.pool.sise/);
  t.throws(set("gateway.listen", "{}"), /no setting/);
  t.throws(set("gateway.access", "[{"), /gateway.access is not valid JSON/);
  t.throws(set("gateway.access", '[{"user": "a", "user": "b"}]'), /repeats a key/);
});
