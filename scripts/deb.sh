#!/usr/bin/env bash
# Builds the Debian package, and prints its path. See package.sh for the variables.
#
#   scripts/deb.sh [DIRECTORY]      # bin
exec "$(dirname "$0")/package.sh" "${1:-bin}" deb
