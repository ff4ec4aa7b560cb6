#!/bin/sh
# The image's HEALTHCHECK: 0 for a working leader or a streaming follower. openssl starts much faster than Node.
# The certificate isn't verified: the request stays on this machine and holds no secret.
port=$((${QUORATE_PORT:-5432} + 4))
# A node that listens on "localhost" may have either address.
for address in "127.0.0.1:$port" "[::1]:$port"; do
  answer=$(printf 'GET /ready HTTP/1.0\r\nHost: %s\r\n\r\n' "$address" |
    timeout 8 openssl s_client -quiet -no-CAfile -no-CApath -no-CAstore -connect "$address" 2>/dev/null)
  [ -z "$answer" ] || break
done
echo "${answer:-no answer from 127.0.0.1:$port or [::1]:$port}"
case "$answer" in
  "HTTP/1."?" 200 "*) exit 0 ;;
  *) exit 1 ;;
esac
