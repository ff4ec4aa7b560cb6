/** A file that only Postgres may read. It may do so at any time, also while the disk is full. */
import { chmodSync, chownSync, renameSync, writeFileSync } from "node:fs";
import { hasText, type PostgresOwner } from "@quorate/common";

export function putPrivateFile(file: string, text: string, owner: PostgresOwner): void {
  const own = (name: string): void => {
    chmodSync(name, 0o600);
    if (owner !== undefined) {
      chownSync(name, owner.uid, owner.gid);
    }
  };
  if (hasText(file, text)) {
    own(file);
    return;
  }
  const fresh = `${file}.new`;
  writeFileSync(fresh, text, { mode: 0o600 });
  own(fresh);
  renameSync(fresh, file);
}
