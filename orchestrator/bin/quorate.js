#!/usr/bin/env node
// Where the first release had its launcher. It is no link, because npm packs none.
import "../../cli/bin/quorate.js";
