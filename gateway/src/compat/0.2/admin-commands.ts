/** The names that release 0.2 exported from admin/commands.ts. */
export { answerCommand, runCommand } from "../../admin/commands.ts";
export type { Answered, Cell, Refused, Table } from "../../stats/table.ts";
