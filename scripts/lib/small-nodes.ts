/** Several clusters run at once. So every node that this process starts gets the smallest sizes, on any machine. */
process.env["QUORATE_NODE_MEMORY"] ??= "256MB";
process.env["QUORATE_NODE_CORES"] ??= "1";
process.env["QUORATE_NODE_DISK"] ??= "8GB";
