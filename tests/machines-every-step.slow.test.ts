// needs: postgres
// timeout: 60 minutes
/** Every step of the manual's three machines. */
process.env["QUORATE_EVERY_STEP"] ??= "1";
await import("./machines.slow.test.ts");
