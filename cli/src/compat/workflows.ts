/** The workflows/records.ts of c1ecebb3, whose names other modules have, too. package.json leads their paths here. */
import "./output.ts";

export {
  type Answered,
  allWorkflows,
  askHome,
  askLeader,
  beginWorkflow,
  chooseWorkflow,
  type Difference,
  findWorkflow,
  hasEnded,
  lookAt,
  type StartOptions,
  setThrottle,
  type Workflow,
} from "../../../lib/control/src/workflows/records.ts";
