/** The names that release 0.2 exported from commands/ and format/. package.json leads their paths here. */
export { addSuspendAndResume as addSleep, addUpgrade, idleSeconds } from "../commands/cluster.ts";
export { groupByTask as groupByJob, otherCommands } from "../commands/help.ts";
export { addAccess, addMachines, addRevocationAndRecovery as addTrust } from "../commands/machines.ts";
export {
  clusterCommand as verb,
  commandGroup as group,
  jsonOption,
  localCommand as localVerb,
  localeOption,
  milliseconds,
  parseHostNames as hostNames,
  parseMajor,
  parseRate as rate,
  parseResourceManagerId,
  parseSetting as setting,
  positiveInteger,
  resourceManagerOption,
  throttleOption,
  waitOption,
  withAddressOptions as withAddress,
} from "../commands/options.ts";
export {
  actionFor as runs,
  type Formatter as ForPeople,
  type Options,
  performWith,
  run,
  runAndPrint as present,
  withArguments,
} from "../commands/run.ts";
export { exitNotRunning, showStatus } from "../commands/status.ts";
export { addImport, addWorkflows } from "../commands/workflows.ts";
export {
  printDecisions as printOpinions,
  printEvents,
  printPolicies,
  printSituations,
} from "../format/decisions.ts";
export { type Found, flushed as written, printJson, Terminal } from "../format/terminal.ts";
