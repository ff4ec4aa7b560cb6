/** The names that release 0.2 exported from budget/room.ts. */
export { ConnectionBudget as Room, type BudgetOptions as RoomOptions } from "../../budget/connection-budget.ts";
