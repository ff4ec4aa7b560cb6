/** The first release's modules whose names have moved. package.json leads their paths here. */

export { killLeftover, livePid } from "../pid-files.ts";
export {
  commandLine,
  descendants,
  isAlive,
  killTree,
  type ProcessFacts,
  processFacts,
  sendSignal,
  waitForExit,
} from "../processes.ts";
