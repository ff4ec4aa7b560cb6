/** check-trace.ts FILE LAST_FAULT_MS NODES…: checks the trace of a run with faults, and prints the verdict as JSON. */
import { readFile } from "node:fs/promises";
import { conform } from "./conformance.ts";
import { parseTrace } from "./trace.ts";

const [file = "", lastFaultMs, ...nodes] = process.argv.slice(2);
const events = parseTrace(await readFile(file, "utf8"));
const [verdict] = await conform([events], nodes, { lastFaultMs: Number(lastFaultMs) });
console.log(JSON.stringify(verdict));
