/** The names that release 0.2 exported from feed/chore.ts. */
export { BackgroundTask as Chore } from "../../feed/background-task.ts";
