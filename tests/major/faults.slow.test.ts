// needs: postgres, other-majors, alone
// timeout: 60 minutes
/** A major upgrade with faults, whose commands may take long. */
process.env["QUORATE_CLI_TIMEOUT_MS"] ??= "900000";
await import("./faults.ts");
