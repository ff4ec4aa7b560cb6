// needs: postgres
/** Tables that follow a parent or have null keys are moved back and resharded under writes. */
process.env["QUORATE_ALL_FOLLOWERS"] ??= "1";
await import("./followers.slow.test.ts");
