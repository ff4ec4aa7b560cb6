/** The names that release 0.2 exported from feed/keeper.ts. */
export { ProgressSaver as Keeper } from "../../feed/progress-saver.ts";
