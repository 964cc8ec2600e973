set -eu
# Servers write renewals and revocations beside their certificates, so they work on a copy of the Secret.
if [ -d /secret ] && [ ! -d "$CURVE_TLS_DIR" ]; then
  install -d -m 0700 "$CURVE_TLS_DIR.new"
  install -m 0600 /secret/* "$CURVE_TLS_DIR.new"
  sync "$CURVE_TLS_DIR.new"/*
  mv "$CURVE_TLS_DIR.new" "$CURVE_TLS_DIR"
fi
