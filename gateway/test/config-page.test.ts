// needs: nothing
/** "gateway.json" in docs/settings.md: its example has every setting with its default, and its table explains each. */
import { readFileSync } from "node:fs";
import { gatewayConfigSchema } from "@quorate/config/gateway-config.ts";
import { restConfigSchema } from "@quorate/config/rest-config.ts";
import { test } from "tap";
import { z } from "zod";
import { parseConfig } from "../src/config/config.ts";

type Node = {
  readonly properties?: Readonly<Record<string, Node>>;
  readonly items?: Node;
  readonly default?: unknown;
};

const sections = readFileSync(new URL("../../docs/settings.md", import.meta.url), "utf8").split(/^## /m);
const page = sections.find((section) => section.startsWith("gateway.json\n")) ?? "";
const guide = readFileSync(new URL("../../docs/gateway.md", import.meta.url), "utf8");
/** Some are only a part of the file. */
const examples = [...`${page}${guide}`.matchAll(/^```json\n(.*?)^```/gms)].map(([, text = ""]) =>
  JSON.parse(text.startsWith("{") ? text : `{${text}}`),
);
const alternatives = ["server.host", "server.port", "shards[].server.host", "shards[].server.port"];

/** Name and default of each setting, as `pool.size` and `overrides[].user`. */
function settingsOf({ properties, items, ...rest }: Node, at = ""): [string, unknown][] {
  if (properties !== undefined) {
    const under = at === "" ? "" : `${at}.`;
    return Object.entries(properties).flatMap(([name, node]) => settingsOf(node, `${under}${name}`));
  }
  return items?.properties === undefined ? [[at, rest.default]] : settingsOf(items, `${at}[]`);
}

function valueAt(value: unknown, name: string): unknown {
  return name
    .replaceAll("[]", ".0")
    .split(".")
    .reduce<unknown>((inner, key) => (inner as Record<string, unknown> | undefined)?.[key], value);
}

/** Old files may have it. */
const withoutEffect = "limits.waiting";
const settings = settingsOf(z.toJSONSchema(gatewayConfigSchema, { io: "input" }) as Node).filter(
  ([name]) => name !== withoutEffect && !/^(rest|fleet|logins)\./.test(name),
);

test("the example has every setting, with its default", async (t) => {
  t.ok(settings.length > 60);
  for (const [name, byDefault] of settings.filter(([each]) => !alternatives.includes(each))) {
    const shown = valueAt(examples[0], name);
    t.not(shown, undefined, name);
    if (byDefault !== undefined) {
      t.same(shown, byDefault, name);
    }
  }
});

test("the table explains every setting, and no other", async (t) => {
  const rows = page.split("\n").filter((line) => /^\| `[a-z]/i.test(line));
  const named = rows.flatMap((line) =>
    [...(line.split("|")[1] ?? "").matchAll(/`([^`]+)`/g)].map(([, name]) => name),
  );
  const ofTls = ["certFile", "keyFile", "required"];
  t.same(
    named.filter((name) => !ofTls.includes(name ?? "")).sort(),
    ["rest", "fleet", "logins", ...settings.map(([name]) => name)].sort(),
  );
});

for (const [file, schema] of [
  ["docs/rest.md", restConfigSchema],
  ["docs/security.md", gatewayConfigSchema.shape.logins.unwrap()],
  ["docs/fleet.md", gatewayConfigSchema.shape.fleet.unwrap()],
] as const) {
  test(`${file} has each of its settings, with the default`, async (t) => {
    const [, table = ""] = readFileSync(new URL(`../../${file}`, import.meta.url), "utf8").split(
      "## Settings",
    );
    t.same(
      [...table.matchAll(/^\| `([\w.]+)` \| (?:`(.+?)` )?\|/gm)].map(([, name, value]) => `${name} ${value}`),
      settingsOf(z.toJSONSchema(schema, { io: "input" }) as Node).map(([name, value]) => `${name} ${value}`),
    );
  });
}

test("a gateway accepts each example", async (t) => {
  t.ok(examples.length >= 4);
  for (const example of examples) {
    const server = "sidecars" in example ? {} : { server: { host: "127.0.0.1", port: 5432 } };
    t.ok(parseConfig({ ...server, ...example }));
  }
  t.throws(() => parseConfig({ ...examples[0], listens: {} }), /listens/, "control");
});
