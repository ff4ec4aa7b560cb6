/** The names that release 0.2 exported from session/loss-rows.ts. */
export {
  lossRowOf,
  lossRows,
  lossTableMarkdown,
  lostAgain,
  type RequestState as Fate,
  type Loss,
  type LossRow,
  type Remedy,
} from "../../session/loss-rows.ts";
