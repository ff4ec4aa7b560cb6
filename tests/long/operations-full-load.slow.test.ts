// needs: postgres, alone
/** The same test under clients that never rest, and with all its steps. */
process.env["QUORATE_FULL_LOAD"] ??= "1";
process.env["QUORATE_EVERY_STEP"] ??= "1";
await import("./operations.slow.test.ts");
