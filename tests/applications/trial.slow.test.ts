// needs: postgres, go
// timeout: 90 minutes
/** The trial of real applications, whose commands may take long. */
process.env["QUORATE_CLI_TIMEOUT_MS"] ??= "900000";
await import("./trial.ts");
