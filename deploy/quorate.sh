#!/bin/sh
# /usr/bin/quorate. It becomes the program, so signals reach that directly.
root=/opt/quorate

# The same programs as in cli/bin/quorate.js.
case "${1:-}" in
  gateway) main=gateway/src/main.ts; shift ;;
  operator) main=operator/src/main.ts; shift ;;
  pod) main=operator/src/pod-main.ts; shift ;;
  orchestrator) main=orchestrator/src/orchestrator-main.ts; shift ;;
  sidecar) main=sidecar/src/main.ts; shift ;;
  worker) main=lib/control/src/worker-main.ts; shift ;;
  *) main=cli/src/main.ts ;;
esac

# Node runs the code in this cache. So it must not be in another user's home, which HOME may name after su or sudo.
if [ -z "${NODE_COMPILE_CACHE:-}" ] && [ -O "${HOME:-}" ] && [ ! -k "$HOME" ]; then
  export NODE_COMPILE_CACHE="$HOME/.cache/quorate/compiled"
fi

exec "$root/node_modules/node/bin/node" "$root/$main" "$@"
