// Installs the system packages that a build of PostgreSQL needs. If it can't, it prints the reason and exits with 1.
import { installSystemPackages } from "./system.js";

await installSystemPackages({}).catch((error) => {
  process.stdout.write(error.message);
  process.exitCode = 1;
});
