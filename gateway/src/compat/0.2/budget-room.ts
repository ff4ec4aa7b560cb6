/** The names that release 0.2 exported from budget/room.ts. */
export {
  type BudgetOptions as RoomOptions,
  ConnectionBudget as Room,
} from "../../budget/connection-budget.ts";
