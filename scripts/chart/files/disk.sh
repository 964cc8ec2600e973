# Prepares the directories that are its arguments. kubelet creates them on the system disk if their own is not mounted,
# and a server would take that for a new disk. They then lie deeper in their file system than a note on the node says.
set -eu
note=/notes/$(echo "$CHART_DATA_DIR" | cksum | cut -d' ' -f1)
for dir; do
  depth=$(findmnt -no FSROOT --mountpoint "$dir" | tail -n1 | tr -cd / | wc -c)
  if [ -s "$note" ] && [ "$depth" -gt "$(cat "$note")" ]; then
    echo "The disk of $CHART_DATA_DIR is not mounted on this node: mount it, and this pod starts by itself." \
      "If no disk belongs there any more, delete /var/lib/curve-nbd-notes on the node." >&2
    exit 1
  fi
  if [ ! -s "$note" ] || [ "$depth" != "$(cat "$note")" ]; then
    echo "$depth" >"$note"
    sync "$note"
  fi
  chown 65532:65532 "$dir"
done
