// needs: postgres
/** Reshards that copy only the rows that move, with faults and with tables that outgrow the pause. */
process.env["QUORATE_ALL_CARRIES"] ??= "1";
await import("./carry.slow.test.ts");
