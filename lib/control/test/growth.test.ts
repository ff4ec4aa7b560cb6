/**
 * The scenarios of automatic growth in testdata/growth/. A line with ">" changes the facts, and the next line is the
 * decision. `World.change` lists the changes. QUORATE_REWRITE=1 writes the present decisions into the files.
 */
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { parseDuration, parseSize } from "@quorate/common";
import { defaultGrowthSettings, emptyGrowthMemory, type GrowthSettings } from "@quorate/config/growth.ts";
import { evenRanges } from "@quorate/sharding/map.ts";
import { spanOf } from "@quorate/sharding/ranges.ts";
import type { Weights } from "@quorate/sharding/weights.ts";
import t from "tap";
import type { Facts, ShardFacts } from "../src/growth/decide/facts.ts";
import { nextGrowth, withoutFacts } from "../src/growth/decide/next.ts";

type Fields = Partial<Record<string, string>>;

class World {
  #settings: GrowthSettings = {
    ...defaultGrowthSettings,
    mode: "on",
    maxSizeBytes: 100 * 2 ** 30,
    forSeconds: 0,
  };
  #memory = emptyGrowthMemory;
  #facts: Omit<Facts, "shards"> = {
    nowMs: 0,
    hasUnfinishedShard: false,
    supplier: "controller",
    workflow: undefined,
    hindrance: undefined,
  };
  readonly #shards = new Map<string, Fields>();

  change(text: string): void {
    const [first = "", ...words] = text.split(" ");
    const fields: Fields = Object.fromEntries(words.map((word) => word.split("=")));
    const { nowMs } = this.#facts;
    if (first === "settings") {
      Object.assign(this.#settings, JSON.parse(words.join(" ")));
    } else if (first === "facts") {
      Object.assign(this.#facts, JSON.parse(words.join(" ")));
    } else if (first === "after") {
      this.#facts = { ...this.#facts, nowMs: nowMs + (parseDuration(words.join("")) as number) };
    } else if (first === "workflow") {
      const { id = "1", compared = null, asked, answered } = fields;
      const kind = asked ?? answered;
      const order =
        kind === undefined
          ? null
          : {
              kind,
              atMs: nowMs,
              isAnswered: asked === undefined,
              isDone: asked === undefined && !("failed" in fields),
            };
      const workflow = {
        id,
        summary: "(summary)",
        state: words[0],
        compared,
        hasProblem: "problem" in fields,
        isWaiting: "waiting" in fields,
        isReversed: "reversed" in fields,
        order,
      };
      Object.assign(this.#facts, { workflow });
    } else if (first !== "unreachable") {
      this.#shards.set(first, { ...this.#shards.get(first), ...fields });
    }
  }

  /** Shards with a size share the hashes. `keys` has the weights of keys that are evenly spaced in that range. */
  #shardFacts(): ShardFacts[] {
    const ranges = evenRanges([...this.#shards].flatMap(([name, { size }]) => (size ? name : [])));
    return [...this.#shards].map(([name, fields]) => {
      const { size = "0B", load = 0, keyless = 0, keys = "1,1,1,1", free = "1TB", backups = "some" } = fields;
      const { low = 0, high = 0 } = spanOf(ranges, name) ?? {};
      const weights = keys.split(",").map(Number);
      const spread = (total: number, more = 0): Weights => ({
        total: total + more,
        keys: weights.map((weight, at) => ({
          hash: Math.floor(low + ((at + 0.5) * (high - low)) / weights.length),
          weight: (total * weight) / weights.reduce((one, other) => one + other),
          ...(!("nulls" in fields && at === 0) && { key: { text: String(at + 1), type: "integer" } }),
        })),
      });
      return {
        name,
        parts: [
          {
            database: "app",
            ranges,
            size: spread(parseSize(size) as number),
            load: spread(Number(load), Number(keyless)),
          },
        ],
        freeBytes: parseSize(free) as number,
        backups: backups.replace("-", " ") as ShardFacts["backups"],
        isReserved: "reserved" in fields,
      };
    });
  }

  happen(line: string): string[] {
    for (const each of line.split("; ")) {
      this.change(each);
    }
    const { report, memory, action, mayRest } = line.includes("unreachable")
      ? withoutFacts("s1 has no leader", this.#memory, this.#facts.nowMs)
      : nextGrowth({ ...this.#facts, shards: this.#shardFacts() }, this.#settings, this.#memory);
    this.#memory = memory;
    return [
      `${report.state}: ${report.text}`,
      ...(mayRest === (report.state === "idle") ? [] : [mayRest ? "  may be suspended" : "  stays awake"]),
      ...(memory.wantedShards ? [`  wants ${memory.wantedShards} shards`] : []),
      ...(action ? [`  does: ${action.kind === "start" ? JSON.stringify(action.change) : action.kind}`] : []),
    ];
  }
}

function played(scenario: string): string {
  const world = new World();
  const given = scenario.split("\n").filter((line) => /^[#>] /.test(line));
  return given
    .flatMap((line) => [line, ...(line.startsWith(">") ? world.happen(line.slice(2)) : [])])
    .join("\n");
}

const directory = path.join(import.meta.dirname, "../testdata/growth");

for (const name of readdirSync(directory)) {
  t.test(name, async (t) => {
    const scenarios = readFileSync(path.join(directory, name), "utf8").trim().split("\n\n");
    for (const scenario of scenarios) {
      t.equal(played(scenario), scenario, scenario.split("\n")[0]?.slice(2) ?? "");
    }
    if (process.env["QUORATE_REWRITE"]) {
      writeFileSync(path.join(directory, name), `${scenarios.map(played).join("\n\n")}\n`);
    }
  });
}
