// Load this with `node --import` to make a program see macOS: the platform is darwin, /proc and /sys don't exist, and
// only the programs in QUORATE_TEST_PROGRAMS can be started. Starting another one ends the process, so no caller can hide it.
import childProcess from "node:child_process";
import fs from "node:fs";
import { syncBuiltinESMExports } from "node:module";
import path from "node:path";

Object.defineProperty(process, "platform", { value: "darwin" });

const hidden = (file) => (/^\/(proc|sys)(\/|$)/.test(String(file)) ? `/nonexistent${file}` : file);
for (const functions of [fs, fs.promises]) {
  for (const name of Object.keys(functions)) {
    if (/^(access|exists|l?stat|open|opendir|readFile|readdir|readlink|writeFile)(Sync)?$/.test(name)) {
      const original = functions[name];
      functions[name] = (file, ...rest) => original(hidden(file), ...rest);
    }
  }
}

const programs = process.env.QUORATE_TEST_PROGRAMS.split(",");
for (const name of ["spawn", "spawnSync", "execFile", "execFileSync"]) {
  const original = childProcess[name];
  childProcess[name] = (command, ...rest) => {
    if (!programs.includes(path.basename(command))) {
      fs.writeSync(2, `macOS may have no ${command}\n`);
      process.exit(99);
    }
    return original(command, ...rest);
  };
}
syncBuiltinESMExports();
