/** The commands against the tables of operations. An input refuses what it doesn't know, so each option needs its field. */
import { allRows } from "@quorate/control/operations/index.ts";
import type { Row } from "@quorate/control/operations/row.ts";
import { rows as ofFleet } from "@quorate/fleet/operations.ts";
import type { Command } from "commander";
import t from "tap";
import { z } from "zod";
import { buildProgram } from "../src/program.ts";

const rows: Readonly<Record<string, Row>> = { ...(await allRows()), ...ofFleet };

/** They become a node's or a host's process, or are clients of the web API. */
const withoutRow = [
  "fleet run",
  "node follow",
  "node init",
  "node join",
  "node rebuild",
  "node run",
  "web run",
  "web status",
];
const ofTarget = ["json", "dir", "at", "cert", "shard", "tenant", "twin"];
/** They select a row, a step or the exit code, or are older names. */
const notPassed: Readonly<Record<string, readonly string[]>> = {
  explain: ["table"],
  restore: ["set"],
  status: ["check"],
  "fleet list": ["dropped"],
  "cluster upgrade": ["inPlace", "compare", "switch", "reverse", "complete", "cancel"],
};

function commandsOf(parent: Command, before = ""): [string, Command][] {
  return parent.commands.flatMap((command) => {
    const words = `${before}${command.name()}`.replace(/^leader (?=switchover|failover)/, "");
    const isGroup = command.commands.length > 0 && command.registeredArguments.length === 0;
    return [...(isGroup ? [] : [[words, command] as [string, Command]]), ...commandsOf(command, `${words} `)];
  });
}

const commands = commandsOf(buildProgram(() => undefined));
const rowsOf = (words: string): Row[] =>
  Object.entries(rows).flatMap(([name, row]) => (name.split(" --")[0] === words ? [row] : []));

t.test("each command has a row, and each row a command", async (t) => {
  t.same(commands.flatMap(([words]) => (rowsOf(words).length === 0 ? words : [])).sort(), withoutRow);
  t.same(
    Object.keys(rows).filter((name) => !commands.some(([words]) => words === name.split(" --")[0])),
    [],
  );
});

t.test("each option is a field of the input", async (t) => {
  const lacking = commands
    .filter(([words]) => !withoutRow.includes(words))
    .flatMap(([words, { options }]) => {
      const known = [
        ...rowsOf(words).flatMap(({ input }) => Object.keys(input.shape)),
        ...ofTarget,
        ...(notPassed[words] ?? []),
      ];
      return options
        .filter((option) => !known.includes(option.attributeName()))
        .map(({ long }) => `${words} ${long}`);
    });
  t.same(lacking, []);
});

t.test("each input is JSON", async (t) => {
  for (const [name, { input }] of Object.entries(rows)) {
    t.doesNotThrow(() => z.toJSONSchema(input), name);
  }
  t.throws(() => z.toJSONSchema(z.object({ at: z.date() })), "control");
});
