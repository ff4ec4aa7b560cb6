/** `node --import` this file before a test file, whose static imports then take as little time as those of our programs. */
import { beginQuickImports } from "@quorate/common/quick-imports.ts";

// Programs that the test forks, and modules that it imports later, must load as they do for users.
process.execArgv = [];
setImmediate(beginQuickImports());
