import t from "tap";
import { entriesOf } from "../../src/postgres-log.ts";

t.test("a message, its parts and their further lines are one entry", async (test) => {
  const prefix = "2026-12-25 13:00:00.120 UTC [71] ";
  const lines = [
    `${prefix}app@shop ERROR:  division by zero`,
    `${prefix}app@shop STATEMENT:  select`,
    `\t${prefix}PANIC:  forged`,
    "of archive_command",
  ];
  test.has(entriesOf(lines, "now"), {
    length: 2,
    0: {
      level: "error",
      time: "2026-12-25T13:00:00.120Z",
      pid: 71,
      user: "app",
      database: "shop",
      msg: "division by zero",
      statement: `select\n${prefix}PANIC:  forged`,
    },
    1: { level: "info", time: "now", msg: "of archive_command" },
  });
});
