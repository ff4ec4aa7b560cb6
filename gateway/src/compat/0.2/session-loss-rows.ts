/** The names that release 0.2 exported from session/loss-rows.ts. */
export {
  type Loss,
  type LossRow,
  lossRowOf,
  lossRows,
  lossTableMarkdown,
  lostAgain,
  type Remedy,
  type RequestState as Fate,
} from "../../session/loss-rows.ts";
