#!/usr/bin/env node
// Where releases 0.1 and 0.2 had their launcher. It is no link, because npm packs none.
import "../../../cli/bin/quorate.js";
