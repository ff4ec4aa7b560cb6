// needs: postgres, alone
/** The same test with nothing beside it, so that its bounds on elapsed time are asserted. */
await import("./order.test.ts");
