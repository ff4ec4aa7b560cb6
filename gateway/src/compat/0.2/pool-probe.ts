/** The names that release 0.2 exported from pool/probe.ts. */
export {
  aboutDatabaseSql,
  functionNamesSql,
  type ProbeResult,
  probeSql,
  readProbe,
  writersSql,
} from "../../backend/probe.ts";
export { customNamesIn, setsUnknownNames } from "../../facts/custom-names.ts";
